//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
)

// TestConsumerPackageNeverMovesSilently runs the cases in which the group, not the log, could move a consumer. Each has
// a topic and a group of the same name, and 100 records in one partition.
func TestConsumerPackageNeverMovesSilently(t *testing.T) {
	n := newTarget(t, "group.consumer.min.session.timeout.ms=6000", "group.consumer.session.timeout.ms=6000",
		"group.consumer.min.heartbeat.interval.ms=200", "group.consumer.heartbeat.interval.ms=200")
	var cases sync.WaitGroup // they mostly wait, so all run at once
	defer cases.Wait()
	for name, run := range map[string]func(*moveCase){
		"slow-loop": (*moveCase).slowLoop, "canceled-loop": (*moveCase).canceledLoop,
		"lost-session": func(m *moveCase) { m.lostSession(func() {}) }, "failover": (*moveCase).failover,
		"added-partition": (*moveCase).addedPartition, "bare-offsets": (*moveCase).bareOffsets,
		"failing-handler": (*moveCase).failingHandler,
	} {
		for _, protocol := range []consumer.Protocol{consumer.ClassicProtocol, consumer.ConsumerProtocol} {
			name := fmt.Sprint(name, "-", protocol)
			cases.Go(func() { t.Run(name, func(t *testing.T) { run(newMoveCase(t, n.Addr(), name, protocol)) }) })
		}
	}
}

type moveCase struct {
	*pkg
	ctx     context.Context
	cancel  context.CancelFunc
	name    string
	options consumer.Options
	events  []string
}

func newMoveCase(t *testing.T, addr, name string, protocol consumer.Protocol) *moveCase {
	m := &moveCase{pkg: newPkg(t, addr), name: name}
	m.topic(name, 1)
	m.produce(name, 1, 0, 100)
	m.ctx, m.cancel = context.WithTimeout(t.Context(), stageTimeout)
	m.options = consumer.Options{
		GroupID: name, Topics: []string{name}, Protocol: protocol, Reset: consumer.ResetEarliest,
		SessionTimeout: 6 * time.Second, HeartbeatInterval: 200 * time.Millisecond,
		OnReset: func(e consumer.ResetEvent) { m.events = append(m.events, e.String()) },
	}
	return m
}

func (m *moveCase) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *moveCase) committed() kadm.Offset {
	offsets, err := m.admin.FetchOffsets(m.t.Context(), m.name)
	m.must(err)
	return offsets[m.name][0].Offset
}

func (m *moveCase) expectCommit(offset int64) {
	m.t.Helper()
	if got := m.committed(); got.At != offset || got.LeaderEpoch != 0 {
		m.t.Errorf("committed %d@%d, want %d@0", got.At, got.LeaderEpoch, offset)
	}
}

// expectOffsets reads the offsets [from, to), and takes perRecord for each.
func (m *moveCase) expectOffsets(c *consumer.Consumer, from, to int64, perRecord time.Duration) {
	m.t.Helper()
	for r, err := range c.Records(m.ctx) {
		m.must(err)
		if r.Offset != from {
			m.t.Fatalf("got offset %d, want %d; events: %v", r.Offset, from, m.events)
		}
		time.Sleep(perRecord)
		if from++; from == to {
			return
		}
	}
	m.t.Fatalf("offset %d did not arrive; events: %v", from, m.events)
}

func (m *moveCase) slowLoop() {
	m.options.MaxPollInterval, m.options.AutoCommitInterval = 4*time.Second, time.Second
	c := m.open(m.options)
	defer m.close(c)
	m.expectOffsets(c, 0, 100, 70*time.Millisecond)
	m.eventually("a commit from within the loop", func() bool { return m.committed().At > 0 })
}

func (m *moveCase) canceledLoop() {
	c := m.open(m.options)
	for r, err := range c.Records(m.ctx) {
		m.must(err)
		if r.Offset == 40 {
			m.cancel()
		}
	}
	m.close(c)
	m.expectCommit(41)
}

// gatedConn sends nothing while its gate is locked.
type gatedConn struct {
	net.Conn
	gate *sync.RWMutex
}

func (c gatedConn) Write(p []byte) (int, error) {
	c.gate.RLock()
	defer c.gate.RUnlock()
	return c.Conn.Write(p)
}

// lostSession silences a member at offset 100, with a commit at 40, until the group has removed it.
func (m *moveCase) lostSession(meanwhile func()) {
	var gate sync.RWMutex
	m.options.DisableAutoCommit = true
	m.options.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return gatedConn{conn, &gate}, err
	}
	c := m.open(m.options)
	defer m.close(c)
	m.expectOffsets(c, 0, 40, 0)
	m.must(c.Commit(m.ctx))
	m.expectOffsets(c, 40, 100, 0)
	func() {
		gate.Lock()
		defer gate.Unlock()
		m.eventually("the session expires", func() bool {
			empty, _ := m.admin.ListGroups(m.ctx, "Empty")
			return slices.Contains(empty.Groups(), m.name)
		})
		meanwhile()
	}()
	m.events = nil
	m.expectOffsets(c, 40, 41, 0)
	want := m.name + "-0: moved from 100@0 to 40@0: session-lost, 60 repeated"
	if !slices.Equal(m.events, []string{want}) {
		m.t.Errorf("events %q, want %q", m.events, want)
	}
}

// failover leaves the cluster with the group's offsets, but without the group.
func (m *moveCase) failover() {
	m.lostSession(func() {
		offset := m.committed()
		deleted, err := m.admin.DeleteGroup(m.ctx, m.name)
		m.must(errors.Join(err, deleted.Err))
		m.must(m.admin.CommitAllOffsets(m.ctx, m.name, kadm.Offsets{m.name: {0: offset}}))
	})
}

func (m *moveCase) addedPartition() {
	m.options.Reset, m.options.MetadataMaxAge = consumer.ResetLatest, time.Second
	// The callback keeps the member from taking the new partition before that has records.
	addPartition := sync.OnceFunc(func() {
		added, err := m.admin.CreatePartitions(m.ctx, 1, m.name)
		m.must(errors.Join(err, added.Error()))
		m.eventually("the new partition", func() bool {
			ends, err := m.admin.ListEndOffsets(m.ctx, m.name)
			return err == nil && ends.Error() == nil && len(ends[m.name]) == 2
		})
		m.produce(m.name, 2, 1, 1)
	})
	m.options.OnReset = func(consumer.ResetEvent) { addPartition() }
	c := m.open(m.options)
	defer m.close(c)
	m.expectOffsets(c, 0, 1, 0)
}

func (m *moveCase) bareOffsets() {
	c := m.open(m.options)
	m.expectOffsets(c, 0, 1, 0)
	m.must(c.Seek(consumer.TopicPartition{Topic: m.name}, consumer.Position{Offset: 70}))
	m.close(c)
	m.expectCommit(70)
	_, _, err := groups.ResetOffsets(m.ctx, m.client, m.name, groups.ResetTarget{
		To: admin.Position{Kind: admin.FromOffset, Value: 30}, Topics: []admin.Selection{{Topic: m.name}}, Execute: true,
	})
	m.must(err)
	m.expectCommit(30)
}

func (m *moveCase) failingHandler() {
	c := m.open(m.options)
	var calls atomic.Int64
	failure := errors.New("the handler fails")
	err := c.Process(m.ctx, func(_ context.Context, r *consumer.Record) error {
		calls.Add(1)
		if r.Offset == 60 {
			return failure
		}
		return nil
	}, consumer.ProcessOptions{})
	m.close(c)
	if !errors.Is(err, failure) || calls.Load() != 61 {
		m.t.Errorf("Process returned %v after %d calls, want the handler's error after 61", err, calls.Load())
	}
	m.expectCommit(60)
}
