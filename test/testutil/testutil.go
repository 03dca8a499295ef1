// Package testutil has helpers for tests that run nodes in the test process. It does not import package node, so that
// the tests of that package can use it too.
package testutil

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/test/harness/reference"
)

// Node is the part of a running node that the helpers need.
type Node interface {
	Addr(listener string) net.Addr
}

// AtMost limits the version at which req is sent.
func AtMost(req kmsg.Request, version int16) kmsg.Request { return atMost{req, version} }

// Until polls met, and fails the test if it is still false after 30 seconds.
func Until(t *testing.T, what string, met func() bool) {
	t.Helper()
	for deadline := time.Now().Add(30 * time.Second); !met(); {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for: %s", what)
		}
		<-time.After(5 * time.Millisecond)
	}
}

// Request sends one request to a listener over a new connection, at the highest version that req allows.
func Request[T kmsg.Response](t *testing.T, n Node, listener string, req kmsg.Request) T {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	conn, err := wire.Dial(ctx, (&net.Dialer{}).DialContext, n.Addr(listener).String(),
		wire.DialOptions{ClientID: "test"})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	resp, err := conn.Request(ctx, req)
	if err != nil {
		t.Fatalf("%T: %v", req, err)
	}
	return resp.(T)
}

type atMost struct {
	kmsg.Request
	max int16
}

func (a atMost) MaxVersion() int16 { return a.max }

// Client returns a client of the PLAINTEXT listener that is closed when the test ends.
func Client(t *testing.T, n Node) *kgo.Client {
	t.Helper()
	cl, err := kgo.NewClient(kgo.SeedBrokers(n.Addr("PLAINTEXT").String()), kgo.MetadataMinAge(20*time.Millisecond),
		kgo.UnknownTopicRetries(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cl.Close)
	return cl
}

// LockedBuffer is a buffer that is safe for concurrent use.
type LockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *LockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *LockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// FreePort returns a port that stays reserved for this test while its node is down.
func FreePort(t *testing.T) int {
	port, err := reference.FreePort()
	if err != nil {
		t.Fatal(err)
	}
	return port
}

// MetaProperties reads meta.properties of a directory.
func MetaProperties(t *testing.T, dir string) metadata.MetaProperties {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, "meta.properties"))
	if err != nil {
		t.Fatal(err)
	}
	props, err := metadata.ParseMetaProperties(text)
	if err != nil {
		t.Fatal(err)
	}
	return props
}

// Contains fails the test unless text contains all the words.
func Contains(t *testing.T, text string, words ...string) {
	t.Helper()
	for _, word := range words {
		if !strings.Contains(text, word) {
			t.Errorf("%q is missing in\n%s", word, text)
		}
	}
}
