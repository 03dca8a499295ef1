// Package tiertest runs brokers with a tiered topic and a store that can fail, for the tests of packages tier and
// replica. A broker is a replica manager and a remote tier, without a network or a controller.
package tiertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// Cluster is a set of brokers that share a store and host the tiered topic t, inside a synctest bubble. Each has its
// own metadata. The ISR is always the leader alone. A batch has 10 records and fills a segment, and the timestamp of a
// record is its offset plus 1,000 times its leader epoch, after Base.
type Cluster struct {
	T      *testing.T
	Bucket tier.Bucket // without faults
	Base   int64
	epoch  int32
	// registrations counts the starts of brokers.
	registrations int64
	// PreviousProcess is the registration that the next broker to start replaces. It may be nil.
	PreviousProcess *tier.Writer

	mu       sync.Mutex
	brokers  map[int32]*Broker
	Config   replica.TopicConfig
	settings tier.Settings
	// fault, if set, wraps every request. It calls do to apply it.
	fault    func(r StoreRequest, do func() error) error
	requests []StoreRequest
}

// ObjectCheckInterval is the time between the listings of a partition's objects. Brokers run a round in every simulated
// second, so a test that waits for the usual hour would spend seconds of processor time on it.
const ObjectCheckInterval = 8 * time.Minute

// StoreRequest is a request to the store. Name is the last part of the key.
type StoreRequest struct {
	Context  context.Context
	Broker   int32
	Op, Name string
}

// IsSegment reports whether the request is for a segment object.
func (r StoreRequest) IsSegment() bool { return strings.HasSuffix(r.Name, ".segment") }

var (
	ErrStore = errors.New("503 Service Unavailable")
	// Partition is the only partition of topic t.
	Partition = kafka.TopicIDPartition{TopicID: TopicID("t")}
)

// Run runs test with brokers 1 to n, of which broker 1 leads in epoch 0. Local segments go once uploaded.
func Run(t *testing.T, n int32, test func(*testing.T, *Cluster)) {
	t.Parallel()
	RunSerially(t, n, test)
}

// RunSerially is Run for a test that measures the process. Parallel tests are paused meanwhile.
func RunSerially(t *testing.T, n int32, test func(*testing.T, *Cluster)) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		c := &Cluster{
			T: t, Bucket: tier.Bucket{Store: tier.NewDirectory(disk, "/"), ClusterID: "c"},
			Base: time.Now().UnixMilli(), brokers: map[int32]*Broker{},
			Config: replica.TopicConfig{MinISR: 1, Log: log.DefaultConfig(), Tier: tier.TopicConfig{Enabled: true}},
			settings: tier.Settings{
				CopyRate: math.MaxInt64, FetchRate: math.MaxInt64, CacheBytes: 1 << 30,
				FetchWait: 500 * time.Millisecond, LookupTimeout: 30 * time.Second, LeaderWait: 2 * time.Second,
			},
		}
		c.Config.Log.Tiered, c.Config.Log.SegmentBytes, c.Config.Log.RetentionMs = true, 300, -1
		c.Config.Log.FileDeleteDelayMs, c.Config.Tier.LocalRetentionMs = 5000, -1
		var replicas []int32
		for id := range n {
			replicas = append(replicas, id+1)
		}
		for _, id := range replicas {
			b := &Broker{
				t: t, id: id, FS: vfs.NewMem(), Logs: &LogBuffer{}, Image: metadata.EmptyImage(),
				Counters: &replica.Counters{},
			}
			c.Start(b)
			t.Cleanup(func() { c.Stop(b) })
		}
		c.Replay(&metadata.TopicRecord{Name: "t", TopicID: Partition.TopicID}, &metadata.PartitionRecord{
			TopicID: Partition.TopicID, Replicas: replicas, ISR: []int32{1}, Leader: 1, Directories: make([]kafka.UUID,
				n),
		})
		// The leader's worker starts with a round. If that ran during the test's first steps, it would see a different log
		// in each run.
		synctest.Wait()
		test(t, c)
	})
}

// Must ends the test unless err is nil.
func (c *Cluster) Must(err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

// Broker returns the current process of a broker.
func (c *Cluster) Broker(id int32) *Broker {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.brokers[id]
}

// Start starts a new process of a broker, on its disk and with its metadata.
func (c *Cluster) Start(b *Broker) {
	c.registrations++
	identity := tier.Identity{Writer: tier.Writer{
		Broker: b.id, Process: TopicID(fmt.Sprint("p", c.registrations)), BrokerEpoch: c.registrations, Host: "test",
	}}
	identity.Previous = c.PreviousProcess
	identity.FirstReplayedOffset = c.registrations // as if a snapshot had replaced all earlier registrations
	b.open(func(o *replica.Options) {
		b.Tier = tier.New(tier.Options{
			Bucket: tier.Bucket{Store: faultyStore{c, b.id}, ClusterID: "c"}, FS: b.FS, Dir: "/cache",
			Interval: time.Second, OrphanInterval: ObjectCheckInterval, Now: time.Now, Logger: o.Logger,
			Active: func() bool { return !b.Fenced.Load() }, Identity: func() tier.Identity { return identity },
			Settings: func(*metadata.Image) tier.Settings {
				c.mu.Lock()
				defer c.mu.Unlock()
				return c.settings
			},
		})
		o.Tier = b.Tier
		o.Grace = func(*metadata.Image) log.Grace {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.settings.Grace
		}
		o.Leader = func(id int32) replica.Leader { return tierPeer{c, b, id} }
		o.TopicConfig = func(*metadata.Image, string) replica.TopicConfig {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.Config
		}
	})
	b.Tier.Apply(b.Image, nil)
	b.Replicas.Apply(b.Image, nil)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.brokers[b.id] = b
}

// Stop shuts a broker down.
func (c *Cluster) Stop(b *Broker) {
	b.Tier.Close()
	_ = b.Replicas.Close(context.Background(), -1) // fails if the test has lost a log
}

// Restart kills a broker, lets damage change its disk, and starts it without a leader. Other brokers must not fetch
// from it meanwhile.
func (c *Cluster) Restart(id int32, damage func(disk *vfs.Mem)) {
	old := c.Broker(id)
	disk := old.FS.CrashClone(vfs.LoseNothing, 0)
	c.Stop(old)
	if damage != nil {
		damage(disk)
	}
	b := &Broker{t: c.T, id: id, FS: disk, Logs: old.Logs, Image: old.Image, Offset: old.Offset, Counters: old.Counters}
	b.Fenced.Store(true)
	// Otherwise the broker could fetch from the old leader before the election, and truncate what the test has prepared.
	b.Paused.Store(true)
	c.Start(b)
	c.T.Cleanup(func() { c.Stop(b) })
	c.Elect(-1)
	b.Paused.Store(false)
	b.Fenced.Store(false)
}

// Wipe removes a broker's log directories.
func Wipe(disk *vfs.Mem) { _, _ = disk.RemoveAll("/data"), disk.RemoveAll("/other") }

// Apply applies records on this broker alone.
func (b *Broker) Apply(records ...metadata.Record) {
	b.Replay(records...)
	b.Tier.Apply(b.Image, nil)
}

// Replay applies records on all brokers.
func (c *Cluster) Replay(records ...metadata.Record) {
	for id := range int32(len(c.brokers)) {
		b := c.Broker(id + 1)
		d := b.advance(records)
		b.Tier.Apply(b.Image, d)
		b.Replicas.Apply(b.Image, d)
	}
}

// Election returns the record that elects a leader, or none if leader is -1.
func (c *Cluster) Election(leader int32, state int8) metadata.Record {
	c.epoch++
	change := metadata.NewPartitionChange(Partition.TopicID, 0)
	change.Leader, change.LeaderRecoveryState = leader, state
	if leader > 0 {
		change.ISR = []int32{leader}
	}
	return change
}

// Elect holds a clean election.
func (c *Cluster) Elect(leader int32) { c.Replay(c.Election(leader, metadata.Recovered)) }

// ElectUncleanly holds an unclean election.
func (c *Cluster) ElectUncleanly(leader int32) { c.Replay(c.Election(leader, metadata.Recovering)) }

// Configure changes the settings of the topic and the brokers.
func (c *Cluster) Configure(change func(*replica.TopicConfig, *tier.Settings)) {
	c.mu.Lock()
	change(&c.Config, &c.settings)
	c.mu.Unlock()
	c.Replay(&metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "segment.jitter.ms",
		Value: new(fmt.Sprint(c.Broker(1).Offset)),
	}, &metadata.ConfigRecord{
		ResourceType: metadata.ResourceBroker, Name: "log.roll.jitter.ms", Value: new(fmt.Sprint(c.Broker(1).Offset)),
	})
}

// KeepLocal sets local.retention.bytes to a number of segments, or to no limit if it is negative.
func (c *Cluster) KeepLocal(segments int64) {
	c.Configure(func(t *replica.TopicConfig, _ *tier.Settings) { t.Tier.LocalRetentionBytes = segments * SegmentSize })
}

// SetFault makes f wrap every request to the store. It calls do to apply the request. nil ends the fault.
func (c *Cluster) SetFault(f func(r StoreRequest, do func() error) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fault = f
}

// StoreDown fails every request to the store.
func (c *Cluster) StoreDown() { c.SetFault(func(StoreRequest, func() error) error { return ErrStore }) }

// HideObjects is a fault that makes every listing empty.
func HideObjects(r StoreRequest, do func() error) error {
	if r.Op == "list" {
		return nil
	}
	return do()
}

// UseEmptyStore lets the brokers find neither a manifest nor objects, as with a wrong remote.log.storage.url.
func (c *Cluster) UseEmptyStore() {
	c.SetFault(func(r StoreRequest, do func() error) error {
		if r.Op == "get" && r.Name == "manifest" {
			return tier.ErrNotFound
		}
		return HideObjects(r, do)
	})
}

// StoreDownFor fails the requests of one broker.
func (c *Cluster) StoreDownFor(broker int32) {
	c.SetFault(func(r StoreRequest, do func() error) error {
		if r.Broker == broker {
			return ErrStore
		}
		return do()
	})
}

// Count returns the number of requests since ResetCounts that have the operation and a name with the suffix. The
// periodic reads of the owner document count only if they are asked for by name.
func (c *Cluster) Count(op, suffix string) (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.requests {
		if r.Op == op && strings.HasSuffix(r.Name, suffix) && (r.Name != "owner" || suffix == "owner") {
			n++
		}
	}
	return n
}

// ResetCounts restarts Count.
func (c *Cluster) ResetCounts() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests = nil
}

// SegmentSize is the size of a batch of TenRecords.
var SegmentSize = int64(len(TenRecords(0, record.BuilderOptions{})))

// TenRecords builds a batch whose timestamps count up from first.
func TenRecords(first int64, o record.BuilderOptions) []byte {
	b := record.NewBuilder(o)
	for i := range int64(10) {
		if err := b.Append(first+i, nil, []byte("ten bytes."), nil); err != nil {
			panic(err)
		}
	}
	return b.Bytes()
}

// Produce appends one batch on a leader.
func (c *Cluster) Produce(id int32, o record.BuilderOptions) (replica.ProduceResult, error) {
	p := c.Broker(id).Partition("t")
	raw := TenRecords(c.Base+p.Positions().End+1000*int64(p.Role().LeaderEpoch), o)
	result := c.Broker(id).send("t", raw, replica.ProduceRequest{Acks: 1, TxnVerified: true})
	return result, result.Err
}

// Write appends batches until the log ends at end, and lets the brokers settle.
func (c *Cluster) Write(id int32, end int64) {
	c.T.Helper()
	for c.Positions(id).End < end {
		_, err := c.Produce(id, record.BuilderOptions{})
		c.Must(err)
	}
	Settle(5 * time.Second)
}

// Positions returns the offsets of a broker's replica.
func (c *Cluster) Positions(id int32) partitionstate.Positions {
	return c.Broker(id).Partition("t").Positions()
}

// ExpectLog checks a replica's log start, local log start and log end offsets.
func (c *Cluster) ExpectLog(id int32, start, local, end int64) {
	c.T.Helper()
	if pos := c.Positions(id); pos.LogStart != start || pos.LocalLogStart != local || pos.End != end {
		c.T.Fatalf("broker %d has %+v, want log start %d, local log start %d, end %d\n%s", id, pos, start, local, end,
			c.Broker(id).Logs)
	}
}

// Manifest reads the partition's manifest from the store.
func (c *Cluster) Manifest() *tier.Manifest {
	c.T.Helper()
	m, _, err := c.Bucket.Manifest(context.Background(), Partition)
	c.Must(err)
	return m
}

// RemoveObject deletes one of the partition's objects from the store.
func (c *Cluster) RemoveObject(name string) {
	c.T.Helper()
	c.Must(c.Bucket.Store.Delete(context.Background(), []string{c.Bucket.Key(Partition, name)}))
}

// ExpectRemote checks that the manifest has the offsets [start, end).
func (c *Cluster) ExpectRemote(start, end int64) {
	c.T.Helper()
	if m := c.Manifest(); m.LogStart != start || m.End() != end {
		c.T.Fatalf("the remote log has offsets [%d, %d), want [%d, %d)", m.LogStart, m.End(), start, end)
	}
}

// Objects returns the keys below a prefix.
func (c *Cluster) Objects(prefix string) (keys []string) {
	c.Must(c.Bucket.Store.List(context.Background(), prefix, func(o tier.Object) error {
		keys = append(keys, o.Key)
		return nil
	}))
	return keys
}

// ExpectNoGarbage checks that, after a check for orphans, the store has exactly the objects that the manifest needs.
func (c *Cluster) ExpectNoGarbage() {
	c.T.Helper()
	Settle(ObjectCheckInterval + time.Minute)
	m := c.Manifest()
	entries, err := c.Bucket.Entries(context.Background(), Partition, m)
	c.Must(err)
	want := 1 + len(m.Pages)
	for _, e := range entries {
		if !e.Lost() {
			want++
		}
	}
	if keys := c.Objects(c.Bucket.Key(Partition, "")); len(keys) != want || len(m.Pending) > 0 {
		c.T.Fatalf("%d objects, want %d; %d deletions are pending: %v", len(keys), want, len(m.Pending), keys)
	}
}

// ExpectEvent checks that a broker has logged reason.
func (c *Cluster) ExpectEvent(id int32, reason string) {
	c.T.Helper()
	if logs := c.Broker(id).Logs.String(); !strings.Contains(logs, reason) {
		c.T.Fatalf("broker %d has not logged %q:\n%s", id, reason, logs)
	}
}

// ReadAll consumes a replica from an offset to its end. It returns runs of offsets with their epochs, as
// "0-19:e0 20-29:e2", and then any error.
func (c *Cluster) ReadAll(id int32, offset int64) string {
	var runs []string
	first, epoch := offset, int32(-1)
	endRun := func() {
		if offset > first {
			runs = append(runs, fmt.Sprintf("%d-%d:e%d", first, offset-1, epoch))
		}
	}
	for empty := 0; offset < c.Positions(id).HighWatermark && empty < 100; empty++ {
		res := c.Broker(id).Replicas.Fetch(context.Background(), Consume(offset))
		raw, err := res.Partitions[0].Records.ReadAll(nil)
		res.Release()
		if err = cmp.Or(err, res.Partitions[0].Err); err != nil {
			endRun()
			return strings.Join(append(runs, ErrorCode(err)), " ")
		}
		for b, err := range record.Batches(raw) {
			c.Must(cmp.Or(err, b.VerifyCRC()))
			if b.PartitionLeaderEpoch() != epoch || b.BaseOffset() > offset {
				endRun()
				first, epoch = max(offset, b.BaseOffset()), b.PartitionLeaderEpoch()
			}
			offset, empty = b.NextOffset(), 0
		}
	}
	endRun()
	return strings.Join(runs, " ")
}

// ErrorCode returns the name of the protocol's error code for err, or its message.
func ErrorCode(err error) string {
	switch {
	case errors.Is(err, tier.ErrUnavailable):
		return "KAFKA_STORAGE_ERROR"
	case errors.Is(err, context.DeadlineExceeded):
		return "REQUEST_TIMED_OUT"
	case errors.Is(err, partitionstate.ErrOffsetOutOfRange):
		return "OFFSET_OUT_OF_RANGE"
	case errors.Is(err, partitionstate.ErrNotLeaderOrFollower):
		return "NOT_LEADER_OR_FOLLOWER"
	case errors.Is(err, partitionstate.ErrTimedOut):
		return "REQUEST_TIMED_OUT"
	case errors.Is(err, partitionstate.ErrOffsetNotAvailable):
		return "OFFSET_NOT_AVAILABLE"
	case errors.Is(err, partitionstate.ErrOffsetMovedToTieredStorage):
		return "OFFSET_MOVED_TO_TIERED_STORAGE"
	case err == nil:
		return "NONE"
	}
	return err.Error()
}

// ExpectRecords checks the result of ReadAll.
func (c *Cluster) ExpectRecords(id int32, offset int64, want string) {
	c.T.Helper()
	if got := c.ReadAll(id, offset); got != want {
		c.T.Fatalf("broker %d from offset %d: got %q, want %q\n%s", id, offset, got, want, c.Broker(id).Logs)
	}
}

// LookUp returns the result of ListOffsets as "offset:epoch", or the error code.
func (c *Cluster) LookUp(id int32, timestamp int64) string {
	r := c.Broker(id).Replicas.ListOffsets(context.Background(), replica.ListOffsetsRequest{
		ReplicaID: partitionstate.DebugConsumerID, Version: 11,
		Partitions: []replica.ListOffsetsPartition{{Topic: "t", CurrentLeaderEpoch: -1, Timestamp: timestamp}},
	})[0]
	if r.Err != nil {
		return ErrorCode(r.Err)
	}
	return fmt.Sprintf("%d:e%d", r.Offset, r.Epoch)
}

// Epochs formats the leader epochs of a replica.
func (c *Cluster) Epochs(id int32) string {
	v := c.Broker(id).Log().View()
	defer v.Release()
	return v.Epochs.String()
}

// DeleteRecords raises the log start offset on a leader, and lets the brokers settle.
func (c *Cluster) DeleteRecords(id int32, offset int64) {
	c.T.Helper()
	request := []replica.DeleteRecordsPartition{{Topic: "t", Offset: offset}}
	// Without a timeout the followers are not waited for, but the leader has deleted the records.
	if err := c.Broker(id).Replicas.DeleteRecords(context.Background(), 0, request)[0].Err; !errors.Is(err,
		partitionstate.ErrTimedOut) {
		c.Must(err)
	}
	Settle(2 * time.Second)
}
