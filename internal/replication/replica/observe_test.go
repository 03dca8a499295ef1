package replica

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file has the helpers with which tests see what a node does: its files, log lines, events and reports.

// openFiles tracks the files that a node has open. A log view that is never released keeps its segments open, so a
// file that outlasts Close reveals the leak.
type openFiles struct {
	mu     sync.Mutex
	names  map[*trackedFile]string
	closed signal
}

func newOpenFiles() *openFiles {
	return &openFiles{names: map[*trackedFile]string{}, closed: newSignal()}
}

func (o *openFiles) list() []string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Sorted(maps.Values(o.names))
}

// wantNone allows a request that Close has interrupted the time to release its view.
func (o *openFiles) wantNone(t testing.TB) {
	for len(o.list()) > 0 {
		select {
		case <-o.closed:
		case <-time.After(time.Second):
			t.Errorf("%v are open after Close, want every log view to be released", o.list())
			return
		}
	}
}

type trackedFS struct {
	vfs.FS
	open *openFiles
}

func (f trackedFS) OpenFile(name string, flag int, perm os.FileMode) (vfs.File, error) {
	file, err := f.FS.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	tracked := &trackedFile{file, f.open}
	f.open.mu.Lock()
	defer f.open.mu.Unlock()
	f.open.names[tracked] = name
	return tracked, nil
}

type trackedFile struct {
	vfs.File
	open *openFiles
}

func (f *trackedFile) Close() error {
	f.open.mu.Lock()
	delete(f.open.names, f)
	f.open.mu.Unlock()
	f.open.closed.wake()
	return f.File.Close()
}

// must ends the test unless err is nil.
func (n *node) must(err error) {
	n.t.Helper()
	if err != nil {
		n.t.Fatalf("%v, want no error", err)
	}
}

// wantLogged checks how often the node's log has text.
func (n *node) wantLogged(want int, text string) {
	n.t.Helper()
	if got := strings.Count(n.logs.String(), text); got != want {
		n.t.Errorf("%q is logged %d times, want %d:\n%s", text, got, want, n.logs)
	}
}

// takeEvents returns the events that were recorded since the last call.
func (n *node) takeEvents() []*events.Event {
	page := n.ledger.Read(time.Now(), n.lastEvent, math.MaxInt)
	n.lastEvent = page.Last
	return page.Events
}

// wantEvents compares the events since the last call with want, as "reason topic-partition". A warning ends in "!".
func (n *node) wantEvents(want ...string) []*events.Event {
	n.t.Helper()
	recorded := n.takeEvents()
	var got []string
	for _, e := range recorded {
		text := string(e.Reason)
		if e.Topic != "" {
			text += fmt.Sprintf(" %s-%d", e.Topic, e.Partition)
		}
		if e.Warning {
			text += "!"
		}
		got = append(got, text)
	}
	if !slices.Equal(got, want) {
		n.t.Fatalf("the events are %q, want %q", got, want)
	}
	return recorded
}

// wantOffsets checks the log start and log end offsets of a log.
func (n *node) wantOffsets(l *log.Log, start, end int64) {
	n.t.Helper()
	if pos := positionsOfLog(l); pos.LogStart != start || pos.End != end {
		n.t.Errorf("the log has the offsets [%d, %d), want [%d, %d)", pos.LogStart, pos.End, start, end)
	}
}

// loggedEpochs returns the leader epoch cache of a log.
func loggedEpochs(l *log.Log) []leaderepoch.Entry {
	v := l.View()
	defer v.Release()
	return v.Epochs.Entries()
}

// The IDs of the log directories /data and /b.
var dataDir, secondDir = kafka.UUID{0: 9, 15: 1}, kafka.UUID{0: 9, 15: 2}

// directoryReports collects what a node tells the controller about its log directories.
type directoryReports struct {
	mu  sync.Mutex
	all []string
}

// collect is an option for a node.
func (r *directoryReports) collect(o *Options) {
	o.Directories = map[kafka.UUID]string{dataDir: "/data", secondDir: "/b"}
	names := map[kafka.UUID]string{dataDir: "in /data", secondDir: "in /b", kafka.DirLost: "lost"}
	o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) { r.add(names[dir]) }
	o.DirectoryFailed = func(path string, _ error) { r.add(path + " failed") }
}

func (r *directoryReports) add(report string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = append(r.all, report)
}

// want compares the reports since the last call with want.
func (r *directoryReports) want(t *testing.T, want ...string) {
	t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.Equal(r.all, want) {
		t.Errorf("the reports to the controller are %q, want %q", r.all, want)
	}
	r.all = nil
}

// createIn creates a topic of one partition whose replicas are all assigned to the log directory dir.
func (n *node) createIn(dir kafka.UUID, topic string, replicas ...int32) {
	n.t.Helper()
	n.replay(&metadata.TopicRecord{Name: topic, TopicID: topicID(topic)}, &metadata.PartitionRecord{
		TopicID: topicID(topic), Replicas: replicas, ISR: replicas, Leader: replicas[0],
		Directories: slices.Repeat([]kafka.UUID{dir}, len(replicas)),
	})
}

// assignTo changes the log directory of all replicas of partition 0.
func (n *node) assignTo(dir kafka.UUID, topic string) {
	n.t.Helper()
	state, _ := n.img.Partition(topic, 0)
	change := metadata.NewPartitionChange(topicID(topic), 0)
	change.Directories = slices.Repeat([]kafka.UUID{dir}, len(state.Replicas))
	n.replay(change)
}

// deleteTopic removes a topic from the metadata.
func (n *node) deleteTopic(topic string) {
	n.t.Helper()
	n.replay(&metadata.RemoveTopicRecord{TopicID: topicID(topic)})
}

// reconfigureTopic gives a topic the configuration c.
func (n *node) reconfigureTopic(topic string, c TopicConfig) {
	n.t.Helper()
	n.configs[topic] = c
	n.replay(&metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: topic, Name: "retention.ms",
		Value: new(fmt.Sprint(n.offset)),
	})
}

// reconfigureBrokers changes a default of all brokers, which makes the node read its own settings again.
func (n *node) reconfigureBrokers() {
	n.t.Helper()
	n.replay(&metadata.ConfigRecord{
		ResourceType: metadata.ResourceBroker, Name: "log.retention.ms", Value: new(fmt.Sprint(n.offset)),
	})
}

// electAll gives the first partitions of topic t a leader, in one delta.
func (n *node) electAll(partitions, leader int32) {
	n.t.Helper()
	var changes []metadata.Record
	for p := range partitions {
		change := metadata.NewPartitionChange(topicID("t"), p)
		change.Leader = leader
		changes = append(changes, change)
	}
	n.replay(changes...)
}

// replicate is a replica's request for partition 0 of topic t.
func replicate(replicaID int32, offset int64) FetchRequest {
	req := consume(offset, -1, -1)
	req.ReplicaID, req.Partitions[0].LogStartOffset = replicaID, 0
	return req
}

// startFetch starts a fetch that may wait for an hour, and returns once it waits or has ended. The result is that of
// node.fetch. It needs a synctest bubble.
func (n *node) startFetch(req FetchRequest) <-chan string {
	req.MaxWait = time.Hour
	result := make(chan string, 1)
	go func() { result <- n.fetch(req) }()
	synctest.Wait()
	return result
}

// wantFetched checks the result of startFetch without letting time pass. "waiting" stands for no result yet.
func (n *node) wantFetched(result <-chan string, want string) {
	n.t.Helper()
	synctest.Wait()
	got := "waiting"
	if len(result) > 0 {
		got = <-result
	}
	if got != want {
		n.t.Errorf("the fetch is %s, want %s", got, want)
	}
}

// overwrite damages the segment of t-0 that begins at offset 0.
func (n *node) overwrite(position int, with ...byte) {
	n.t.Helper()
	n.overwriteFile("/data/t-0/00000000000000000000.log", position, with...)
}

func (n *node) overwriteFile(name string, position int, with ...byte) {
	n.t.Helper()
	f, err := n.fs.OpenFile(name, os.O_RDWR, 0)
	n.must(err)
	_, err = f.WriteAt(with, int64(position))
	n.must(errors.Join(err, f.Close()))
}

// scrubNow checks the first segment of t-0, so that its damage is known.
func (n *node) scrubNow() {
	n.t.Helper()
	_, err := n.partition("t").log().Scrub(0, func(int) error { return nil })
	n.must(err)
}

// recent builds a batch of count records that no retention setting deletes yet.
func recent(count int) []byte { return batch(slices.Repeat([]int64{time.Now().UnixMilli()}, count)...) }

// testClock is a node's clock that only the test moves. It counts how often it is read.
type testClock struct{ elapsed, reads atomic.Int64 }

// install is an option for a node.
func (c *testClock) install(o *Options) {
	start := time.Now()
	o.Now = func() time.Time {
		c.reads.Add(1)
		return start.Add(time.Duration(c.elapsed.Load()))
	}
}

func (c *testClock) advance(d time.Duration) { c.elapsed.Add(int64(d)) }
