package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// tiers is a set of brokers that share a store and host the tiered topic t, inside a synctest bubble. Each has its own
// metadata. The ISR is always the leader alone. A batch has 10 records and fills a segment, and the timestamp of a
// record is its offset plus 1,000 times its leader epoch, after base.
type tiers struct {
	t      *testing.T
	bucket tier.Bucket // without faults
	base   int64
	epoch  int32
	// registrations counts the starts of brokers.
	registrations int64

	mu       sync.Mutex
	brokers  map[int32]*tierBroker
	config   TopicConfig
	settings tier.Settings
	// fault, if set, wraps every request. It calls do to apply it.
	fault    func(r storeRequest, do func() error) error
	requests []storeRequest
}

type tierBroker struct {
	*node
	id     int32
	tier   *tier.Manager
	paused atomic.Bool // its fetchers get no response
	fenced atomic.Bool
}

// storeRequest is a request to the store. name is the last part of the key.
type storeRequest struct {
	ctx      context.Context
	broker   int32
	op, name string
}

func (r storeRequest) isSegment() bool { return strings.HasSuffix(r.name, ".segment") }

var (
	errStore = errors.New("503 Service Unavailable")
	tp0      = kafka.TopicIDPartition{TopicID: topicID("t")}
)

// withTiers runs test with brokers 1 to n, of which broker 1 leads in epoch 0. Local segments go once uploaded.
func withTiers(t *testing.T, n int32, test func(*testing.T, *tiers)) {
	t.Parallel()
	withTiersSerially(t, n, test)
}

// withTiersSerially is withTiers for a test that measures the process. Parallel tests are paused meanwhile.
func withTiersSerially(t *testing.T, n int32, test func(*testing.T, *tiers)) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem()
		c := &tiers{
			t: t, bucket: tier.Bucket{Store: tier.NewDirectory(disk, "/"), ClusterID: "c"},
			base: time.Now().UnixMilli(), brokers: map[int32]*tierBroker{},
			config: TopicConfig{MinISR: 1, Log: log.DefaultConfig(), Tier: tier.TopicConfig{Enabled: true}},
			settings: tier.Settings{
				CopyRate: math.MaxInt64, FetchRate: math.MaxInt64, CacheBytes: 1 << 30,
				FetchWait: 500 * time.Millisecond, LookupTimeout: 30 * time.Second, LeaderWait: 2 * time.Second,
			},
		}
		c.config.Log.Tiered, c.config.Log.SegmentBytes, c.config.Log.RetentionMs = true, 300, -1
		c.config.Log.FileDeleteDelayMs, c.config.Tier.LocalRetentionMs = 5000, -1
		var replicas []int32
		for id := range n {
			replicas = append(replicas, id+1)
		}
		for _, id := range replicas {
			b := &tierBroker{id: id, node: &node{
				t: t, fs: vfs.NewMem(), logs: &bytesLogger{}, img: metadata.EmptyImage(), events: &Events{},
				more: []string{"/other"},
			}}
			c.start(b)
			t.Cleanup(func() { c.stop(b) })
		}
		c.replay(&metadata.TopicRecord{Name: "t", TopicID: tp0.TopicID}, &metadata.PartitionRecord{
			TopicID: tp0.TopicID, Replicas: replicas, ISR: []int32{1}, Leader: 1, Directories: make([]kafka.UUID, n),
		})
		test(t, c)
	})
}

func (c *tiers) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *tiers) broker(id int32) *tierBroker {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.brokers[id]
}

func (c *tiers) start(b *tierBroker) {
	b.files = b.fs
	c.registrations++
	identity := tier.Identity{Writer: tier.Writer{
		Broker: b.id, Process: topicID(fmt.Sprint("p", c.registrations)), BrokerEpoch: c.registrations, Host: "test",
	}}
	b.start(func(o *Options) {
		b.tier = tier.New(tier.Options{
			Bucket: tier.Bucket{Store: faultyStore{c, b.id}, ClusterID: "c"}, FS: b.fs, Dir: "/cache",
			Interval: time.Second, OrphanInterval: time.Hour, Now: time.Now, Logger: o.Logger,
			Active: func() bool { return !b.fenced.Load() }, Identity: func() tier.Identity { return identity },
			Settings: func(*metadata.Image) tier.Settings {
				c.mu.Lock()
				defer c.mu.Unlock()
				return c.settings
			},
		})
		o.BrokerID, o.Tier, o.AlterPartition = b.id, b.tier, nil
		o.Grace = func(*metadata.Image) log.Grace {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.settings.Grace
		}
		o.Leader = func(id int32) Leader { return tierPeer{c, b, id} }
		o.TopicConfig = func(*metadata.Image, string) TopicConfig {
			c.mu.Lock()
			defer c.mu.Unlock()
			return c.config
		}
	})
	b.tier.Apply(b.img, nil)
	b.m.Apply(b.img, nil)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.brokers[b.id] = b
}

func (c *tiers) stop(b *tierBroker) {
	b.tier.Close()
	_ = b.m.Close(context.Background(), -1) // fails if the test has lost a log
}

// restart kills a broker, lets damage change its disk, and starts it without a leader. Other brokers must not fetch
// from it meanwhile.
func (c *tiers) restart(id int32, damage func(disk *vfs.Mem)) {
	old := c.broker(id)
	disk := old.fs.CrashClone(vfs.LoseNothing, 0)
	c.stop(old)
	if damage != nil {
		damage(disk)
	}
	n := *old.node
	n.fs = disk
	b := &tierBroker{id: id, node: &n}
	b.fenced.Store(true)
	c.start(b)
	c.t.Cleanup(func() { c.stop(b) })
	c.elect(-1)
	b.fenced.Store(false)
}

func wipe(disk *vfs.Mem) { _, _ = disk.RemoveAll("/data"), disk.RemoveAll("/other") }

func (b *tierBroker) apply(records ...metadata.Record) {
	b.replay(records...)
	b.tier.Apply(b.img, nil)
}

// replay applies records on all brokers.
func (c *tiers) replay(records ...metadata.Record) {
	for id := range int32(len(c.brokers)) {
		b := c.broker(id + 1)
		d := metadata.NewDelta(b.img)
		for _, r := range records {
			c.must(d.Replay(r, b.offset))
			b.offset++
		}
		b.img = d.Apply(b.offset-1, 0)
		b.tier.Apply(b.img, d)
		b.m.Apply(b.img, d)
	}
}

func (c *tiers) election(leader int32, state int8) metadata.Record {
	c.epoch++
	change := metadata.NewPartitionChange(tp0.TopicID, 0)
	if change.Leader, change.LeaderRecoveryState = leader, state; leader > 0 {
		change.ISR = []int32{leader}
	}
	return change
}

func (c *tiers) elect(leader int32)          { c.replay(c.election(leader, metadata.Recovered)) }
func (c *tiers) electUncleanly(leader int32) { c.replay(c.election(leader, metadata.Recovering)) }

// configure changes the settings of the topic and the brokers.
func (c *tiers) configure(change func(*TopicConfig, *tier.Settings)) {
	c.mu.Lock()
	change(&c.config, &c.settings)
	c.mu.Unlock()
	c.replay(&metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "segment.jitter.ms",
		Value: new(fmt.Sprint(c.broker(1).offset)),
	}, &metadata.ConfigRecord{
		ResourceType: metadata.ResourceBroker, Name: "log.roll.jitter.ms", Value: new(fmt.Sprint(c.broker(1).offset)),
	})
}

// keepLocal sets local.retention.bytes to a number of segments, or to no limit if it is negative.
func (c *tiers) keepLocal(segments int64) {
	c.configure(func(t *TopicConfig, _ *tier.Settings) { t.Tier.LocalRetentionBytes = segments * segmentSize })
}

func (c *tiers) setFault(f func(r storeRequest, do func() error) error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fault = f
}

func (c *tiers) storeDown() { c.setFault(func(storeRequest, func() error) error { return errStore }) }

// hideObjects is a fault that makes every listing empty.
func hideObjects(r storeRequest, do func() error) error {
	if r.op == "list" {
		return nil
	}
	return do()
}

// useEmptyStore lets the brokers find neither a manifest nor objects, as with a wrong remote.log.storage.url.
func (c *tiers) useEmptyStore() {
	c.setFault(func(r storeRequest, do func() error) error {
		if r.op == "get" && r.name == "manifest" {
			return tier.ErrNotFound
		}
		return hideObjects(r, do)
	})
}

// storeDownFor fails the requests of one broker.
func (c *tiers) storeDownFor(broker int32) {
	c.setFault(func(r storeRequest, do func() error) error {
		if r.broker == broker {
			return errStore
		}
		return do()
	})
}

// count returns the number of requests since resetCounts that have the operation and a name with the suffix. The
// periodic reads of the owner document count only if they are asked for by name.
func (c *tiers) count(op, suffix string) (n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.requests {
		if r.op == op && strings.HasSuffix(r.name, suffix) && (r.name != "owner" || suffix == "owner") {
			n++
		}
	}
	return n
}

func (c *tiers) resetCounts() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests = nil
}

// segmentSize is the size of a batch of tenRecords.
var segmentSize = int64(len(tenRecords(0, record.BuilderOptions{})))

func tenRecords(first int64, o record.BuilderOptions) []byte {
	b := record.NewBuilder(o)
	for i := range int64(10) {
		if err := b.Append(first+i, nil, []byte("ten bytes."), nil); err != nil {
			panic(err)
		}
	}
	return b.Bytes()
}

// produce appends one batch on a leader.
func (c *tiers) produce(id int32, o record.BuilderOptions) (log.AppendInfo, error) {
	p := c.broker(id).partition("t")
	raw := tenRecords(c.base+p.Positions().End+1000*int64(p.Role().LeaderEpoch), o)
	info, _, err := p.append(raw, false, core.NoEpoch, log.AppendOptions{TxnVerified: true})
	return info, err
}

// write appends batches until the log ends at end, and lets the brokers settle.
func (c *tiers) write(id int32, end int64) {
	c.t.Helper()
	for c.positions(id).End < end {
		_, err := c.produce(id, record.BuilderOptions{})
		c.must(err)
	}
	settle(5 * time.Second)
}

func (c *tiers) positions(id int32) core.Positions { return c.broker(id).partition("t").Positions() }

// expectLog checks a replica's log start, local log start and log end offsets.
func (c *tiers) expectLog(id int32, start, local, end int64) {
	c.t.Helper()
	if pos := c.positions(id); pos.LogStart != start || pos.LocalLogStart != local || pos.End != end {
		c.t.Fatalf("broker %d has %+v, want log start %d, local log start %d, end %d\n%s", id, pos, start, local, end,
			c.broker(id).logs)
	}
}

func (c *tiers) manifest() *tier.Manifest {
	c.t.Helper()
	m, _, err := c.bucket.Manifest(context.Background(), tp0)
	c.must(err)
	return m
}

// removeObject deletes one of the partition's objects from the store.
func (c *tiers) removeObject(name string) {
	c.t.Helper()
	c.must(c.bucket.Store.Delete(context.Background(), []string{c.bucket.Key(tp0, name)}))
}

func (c *tiers) expectRemote(start, end int64) {
	c.t.Helper()
	if m := c.manifest(); m.LogStart != start || m.End() != end {
		c.t.Fatalf("the remote log has offsets [%d, %d), want [%d, %d)", m.LogStart, m.End(), start, end)
	}
}

// objects returns the keys below a prefix.
func (c *tiers) objects(prefix string) (keys []string) {
	c.must(c.bucket.Store.List(context.Background(), prefix, func(o tier.Object) error {
		keys = append(keys, o.Key)
		return nil
	}))
	return keys
}

// expectNoGarbage checks that, after a check for orphans, the store has exactly the objects that the manifest needs.
func (c *tiers) expectNoGarbage() {
	c.t.Helper()
	settle(time.Hour + time.Minute)
	m := c.manifest()
	entries, err := c.bucket.Entries(context.Background(), tp0, m)
	c.must(err)
	want := 1 + len(m.Pages)
	for _, e := range entries {
		if !e.Lost() {
			want++
		}
	}
	if keys := c.objects(c.bucket.Key(tp0, "")); len(keys) != want || len(m.Pending) > 0 {
		c.t.Fatalf("%d objects, want %d; %d deletions are pending: %v", len(keys), want, len(m.Pending), keys)
	}
}

func (c *tiers) expectEvent(id int32, reason string) {
	c.t.Helper()
	if logs := c.broker(id).logs.String(); !strings.Contains(logs, reason) {
		c.t.Fatalf("broker %d has not logged %q:\n%s", id, reason, logs)
	}
}

// readAll consumes a replica from an offset to its end. It returns runs of offsets with their epochs, as
// "0-19:e0 20-29:e2", and then any error.
func (c *tiers) readAll(id int32, offset int64) string {
	var runs []string
	first, epoch := offset, int32(-1)
	endRun := func() {
		if offset > first {
			runs = append(runs, fmt.Sprintf("%d-%d:e%d", first, offset-1, epoch))
		}
	}
	for empty := 0; offset < c.positions(id).HighWatermark && empty < 100; empty++ {
		res := c.broker(id).m.Fetch(context.Background(), consume(offset, -1, -1))
		raw, err := res.Partitions[0].Records.ReadAll(nil)
		res.Release()
		if err = cmp.Or(err, res.Partitions[0].Err); err != nil {
			endRun()
			return strings.Join(append(runs, errorCode(err)), " ")
		}
		for b, err := range record.Batches(raw) {
			c.must(cmp.Or(err, b.VerifyCRC()))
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

func errorCode(err error) string {
	switch {
	case errors.Is(err, tier.ErrUnavailable):
		return "56"
	case errors.Is(err, context.DeadlineExceeded):
		return "7"
	}
	return kind(err)
}

func (c *tiers) expectRecords(id int32, offset int64, want string) {
	c.t.Helper()
	if got := c.readAll(id, offset); got != want {
		c.t.Fatalf("broker %d from offset %d: got %q, want %q\n%s", id, offset, got, want, c.broker(id).logs)
	}
}

// lookUp returns the result of ListOffsets as "offset:epoch", or the error code.
func (c *tiers) lookUp(id int32, timestamp int64) string {
	r := c.broker(id).m.ListOffsets(context.Background(), ListOffsetsRequest{
		ReplicaID: core.DebugConsumerID, Version: 11,
		Partitions: []ListOffsetsPartition{{Topic: "t", CurrentLeaderEpoch: -1, Timestamp: timestamp}},
	})[0]
	if r.Err != nil {
		return errorCode(r.Err)
	}
	return fmt.Sprintf("%d:e%d", r.Offset, r.Epoch)
}

func (c *tiers) epochs(id int32) string {
	v := c.broker(id).partition("t").log().View()
	defer v.Release()
	return v.Epochs.String()
}

func (c *tiers) deleteRecords(id int32, offset int64) {
	c.t.Helper()
	_, err := c.broker(id).partition("t").deleteRecords(offset)
	c.must(err)
	settle(2 * time.Second)
}

// tierPeer is a follower's endpoint for another broker.
type tierPeer struct {
	c      *tiers
	from   *tierBroker
	leader int32
}

func (p tierPeer) Close() {}

func (p tierPeer) Fetch(ctx context.Context, requested []FollowQuery) ([]Followed, error) {
	source, err := p.source()
	if err != nil {
		return nil, err
	}
	responses, err := source.Fetch(ctx, requested)
	if _, paused := p.source(); paused != nil {
		return nil, paused
	}
	return responses, err
}

func (p tierPeer) source() (Leader, error) {
	if p.from.paused.Load() {
		return nil, core.ErrLeaderFailed
	}
	return p.c.broker(p.leader).m.Local(), nil
}

func (p tierPeer) Offset(ctx context.Context, q FollowQuery, timestamp int64) (core.OffsetAndEpoch, error) {
	source, err := p.source()
	if err != nil {
		return core.OffsetAndEpoch{}, err
	}
	return source.Offset(ctx, q, timestamp)
}

func (p tierPeer) EndOffset(ctx context.Context, q FollowQuery, epoch int32) (core.OffsetAndEpoch, error) {
	if epoch < 0 {
		p.c.t.Errorf("OffsetForLeaderEpoch was sent with epoch %d", epoch)
	}
	source, err := p.source()
	if err != nil {
		return core.OffsetAndEpoch{}, err
	}
	return source.EndOffset(ctx, q, epoch)
}

// faultyStore is one broker's view of the store.
type faultyStore struct {
	c      *tiers
	broker int32
}

func (s faultyStore) request(ctx context.Context, op, key string, do func(context.Context, tier.Store) error) error {
	r := storeRequest{ctx, s.broker, op, path.Base(key)}
	s.c.mu.Lock()
	fault := s.c.fault
	s.c.requests = append(s.c.requests, r)
	s.c.mu.Unlock()
	apply := func() error { return do(context.Background(), s.c.bucket.Store) }
	if fault != nil {
		return fault(r, apply)
	}
	return apply()
}

func (s faultyStore) Put(ctx context.Context, key string, body tier.Body) error {
	return s.request(ctx, "put", key, func(ctx context.Context, to tier.Store) error { return to.Put(ctx, key, body) })
}

func (s faultyStore) PutIf(ctx context.Context, key string, data []byte, v tier.Version) (next tier.Version, _ error) {
	err := s.request(ctx, "putIf", key, func(ctx context.Context, to tier.Store) (err error) {
		next, err = to.PutIf(ctx, key, data, v)
		return err
	})
	return next, err
}

func (s faultyStore) Get(ctx context.Context, key string) (data []byte, v tier.Version, _ error) {
	err := s.request(ctx, "get", key, func(ctx context.Context, from tier.Store) (err error) {
		data, v, err = from.Get(ctx, key)
		return err
	})
	return data, v, err
}

func (s faultyStore) GetRange(ctx context.Context, key string, position, length int64) (r io.ReadCloser, _ error) {
	op := "getTrailer"
	if position == 0 {
		op = "getChunk" // the segments of these tests have one chunk
	}
	err := s.request(ctx, op, key, func(ctx context.Context, from tier.Store) (err error) {
		r, err = from.GetRange(ctx, key, position, length)
		return err
	})
	return r, err
}

func (s faultyStore) List(ctx context.Context, prefix string, visit func(tier.Object) error) error {
	return s.request(ctx, "list", prefix, func(ctx context.Context, from tier.Store) error {
		return from.List(ctx, prefix, visit)
	})
}

func (s faultyStore) Delete(ctx context.Context, keys []string) error {
	if len(keys) > tier.MaxDeleteKeys {
		s.c.t.Errorf("%d keys in one request", len(keys))
	}
	return s.request(ctx, "delete", keys[0], func(ctx context.Context, from tier.Store) error {
		return from.Delete(ctx, keys)
	})
}

// laterLocalStart is a source that reports local log start offset 40, in epoch 1.
type laterLocalStart struct{ Leader }

func (l laterLocalStart) Offset(ctx context.Context, q FollowQuery, timestamp int64) (core.OffsetAndEpoch, error) {
	if timestamp == core.EarliestLocalTimestamp {
		return core.OffsetAndEpoch{Offset: 40, Epoch: 1}, nil
	}
	return l.Leader.Offset(ctx, q, timestamp)
}
