package sharepartition

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/test/harness"
)

func openSession(m *Manager, connection uint64, member string) (turn, error) {
	return m.begin(&Request{
		Group: "g", Member: member, Connection: connection,
		OnDisconnect: func(func()) func() bool { return func() bool { return true } },
	}, true)
}

func TestOneConnectionCannotTakeAllSessionsOrLoads(t *testing.T) {
	t.Parallel()
	m := New(Options{MaxSessions: atMost(2 * maxConnectionSessions)})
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
	memory := &timeline.Memory{Max: 2 * sessionSize}
	m := New(Options{MaxSessions: atMost(10), Memory: memory})
	defer m.Close()
	for connection := range uint64(3) {
		if _, err := openSession(m, connection, "a"); err != nil || memory.Bytes() != sessionSize+1 {
			t.Fatal(memory.Bytes(), err)
		}
	}
}

func newManager(t *testing.T) *Manager {
	m := New(Options{
		MaxSessions: atMost(10), Image: metadata.EmptyImage,
		Settings: func(*metadata.Image, string) Settings { return Settings{} },
	})
	t.Cleanup(m.Close)
	return m
}

// addPartition gives a group an idle partition 0.
func addPartition(m *Manager, g *group) *partition {
	p := &partition{m: m, group: g, unwatch: func() {}}
	p.life, p.cancel = context.WithCancelCause(context.Background())
	p.state = share.NewPartition(&share.State{}, share.Limits{RecordLocks: 10})
	g.partitions[p.id] = p
	return p
}

func TestClosingASessionBlocksNoOtherRequest(t *testing.T) {
	t.Parallel()
	m := newManager(t)
	closing, err := openSession(m, 1, "a")
	if err != nil {
		t.Fatal(err)
	}
	p := addPartition(m, closing.group)
	p.mu.Lock()
	defer p.mu.Unlock()
	go m.end(closing.session)
	harness.Until(t, "the session to close", closing.closed.Load)
	harness.Until(t, "the manager's lock", m.mu.TryLock)
	m.mu.Unlock()
	if closing.group.releasing.TryLock() {
		t.Error("a new session of the member would not wait for the release")
	}
}

func TestAPartitionIsUnloadedWhenNoSessionOrLockNeedsIt(t *testing.T) {
	t.Parallel()
	m := newManager(t)
	var g *group
	for _, member := range []string{"a", "b"} {
		opened, err := openSession(m, 1, member)
		if err == nil {
			_, err = m.begin(&Request{Group: "g", Member: member, Epoch: 1, Partitions: []RequestPartition{{}}}, true)
		}
		if err != nil {
			t.Fatal(err)
		}
		g = opened.group
	}
	forget := func(member string) {
		req := &Request{Group: "g", Member: member, Epoch: 2, Forgotten: []kafka.TopicIDPartition{{}}, BeforeCommit: func() {}}
		if _, err := m.Fetch(t.Context(), req); err != nil {
			t.Fatal(err)
		}
	}
	p := addPartition(m, g)
	if forget("a"); m.Stats().Partitions != 1 {
		t.Fatal("unloaded while another session has it")
	}
	held := p.state.Acquire(time.Now(), share.Claim{Member: "b", MaxRecords: 1}, 0, []share.LogBatch{{}})
	if forget("b"); m.Stats().Partitions != 1 {
		t.Fatal("unloaded while a member holds a record")
	}
	if p.abandon("b", held); m.Stats().Partitions != 0 || len(g.uses) != 0 {
		t.Error("still loaded without a session or a lock")
	}
}

func TestSessionLimitIsExactUnlessOnePrincipalWouldLockOutAnother(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		owners []fair.Owner // each tries to open so many sessions
		tries  int
		want   string
	}{
		"hosts":              {[]fair.Owner{"10.0.0.1", "10.0.0.2"}, 20, "[10 0]"},
		"equal principals":   {[]fair.Owner{"User:a", "User:b", "User:c"}, 5, "[5 5 0]"},
		"dominant principal": {[]fair.Owner{"User:a", "10.0.0.1", "User:b"}, 20, "[10 0 1]"},
	} {
		m := New(Options{MaxSessions: atMost(10)})
		opened := make([]int, len(c.owners))
		for i, owner := range c.owners {
			for try := range c.tries {
				if _, err := m.begin(&Request{
					Group: "g", Member: fmt.Sprint(owner, try), Owner: owner, Connection: uint64(try),
					OnDisconnect: func(func()) func() bool { return func() bool { return true } },
				}, true); err == nil {
					opened[i]++
				}
			}
		}
		m.Close()
		if got := fmt.Sprint(opened); got != c.want {
			t.Errorf("%s: they have opened %s sessions, want %s", name, got, c.want)
		}
	}
}

func atMost(sessions int64) func() int64 { return func() int64 { return sessions } }
