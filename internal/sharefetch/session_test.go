package sharefetch

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stelelog/stele/internal/shard"
)

func openSession(m *Manager, connection uint64, member string) (turn, error) {
	return m.begin(&Request{
		Group: "g", Member: member, Connection: connection,
		OnDisconnect: func(func()) func() bool { return func() bool { return true } },
	}, true)
}

func TestOneConnectionCannotTakeAllSessionsOrLoads(t *testing.T) {
	t.Parallel()
	m := New(Options{MaxSessions: 2 * maxConnectionSessions})
	defer m.Close()
	for i := range 2 * maxConnectionSessions {
		_, err := openSession(m, 1, fmt.Sprint(i))
		if errors.Is(err, ErrSessionLimitReached) != (i >= maxConnectionSessions) {
			t.Fatalf("session %d: %v", i, err)
		}
	}
	if _, err := openSession(m, 1, "0"); err != nil {
		t.Error("reopening:", err)
	}
	other, err := openSession(m, 2, "other")
	if err != nil {
		t.Fatal("another connection:", err)
	}
	if m.end(other.session); len(m.connections) != 1 {
		t.Error("a connection without sessions is still tracked")
	}
	if m.charge(1, usage{loading: maxConnectionLoading}); m.mayLoad(1) || !m.mayLoad(2) {
		t.Error("loads are not limited per connection")
	}
}

func TestASessionCanBeReopenedWhileTheMemoryIsFull(t *testing.T) {
	t.Parallel()
	memory := &shard.Memory{Max: 2 * sessionSize}
	m := New(Options{MaxSessions: 10, Memory: memory})
	defer m.Close()
	for connection := range uint64(3) {
		if _, err := openSession(m, connection, "a"); err != nil || memory.Bytes() != sessionSize+1 {
			t.Fatal(memory.Bytes(), err)
		}
	}
}
