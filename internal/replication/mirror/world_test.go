package mirror

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
)

var topicID = kafka.UUID{1}

// world is a destination of the brokers 1 and 2, which both have the topic t, and its source. The test plays the controller.
type world struct {
	*testing.T
	source  *fakeSource
	brokers map[int32]*broker
	config  log.Config
	store   tier.Store
	tiering tier.TopicConfig

	img    *metadata.Image
	link   metadata.MirrorLink
	topic  metadata.MirroredTopic
	state  metadata.PartitionRecord
	ledger *events.Ledger
}

type broker struct {
	id       int32
	disk     *vfs.Fault
	dirs     *log.Dirs
	tier     *tier.Manager
	replicas *replica.Manager
	mirrors  *Manager
	points   *PointKeeper
	cutOff   atomic.Bool // its follower reaches no leader
}

// run runs a test in virtual time. The topic does not exist until the test calls mirror or createWritable.
func run(t *testing.T, test func(w *world)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			T: t, source: newFakeSource(), brokers: map[int32]*broker{}, img: metadata.EmptyImage(), ledger: events.New(1, "test"),
			link:  metadata.MirrorLink{Name: "dr", SourceClusterID: "source"},
			topic: metadata.MirroredTopic{ID: topicID, Link: "dr", SourceClusterID: "source"},
			state: metadata.PartitionRecord{
				TopicID: topicID, Replicas: []int32{1, 2}, ISR: []int32{1, 2}, Leader: 1, Directories: make([]kafka.UUID, 2),
			},
		}
		w.store = tier.NewDirectory(vfs.NewMem(), "/")
		w.link.Bootstrap = []string{"bootstrap:9092"}
		defer w.close()
		for _, id := range w.state.Replicas {
			w.startBroker(id)
		}
		w.apply(&metadata.RegisterBrokerRecord{BrokerID: 1}, &metadata.RegisterBrokerRecord{BrokerID: 2})
		test(w)
	})
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatalf("got %v, want no error", err)
	}
}

func (w *world) startBroker(id int32) {
	logger := slog.New(slog.DiscardHandler)
	disk := vfs.NewFault(vfs.NewMem())
	dirs, err := log.OpenDirs(log.DirsOptions{FS: disk, Paths: []string{"/data"}, Logger: logger})
	w.must(err)
	b := &broker{id: id, disk: disk, dirs: dirs, points: OpenPointKeeper(disk, "/data", logger)}
	grace := log.Grace{Ms: 1 << 40, MaxBytes: 1 << 30}
	writer := tier.Writer{Broker: id, Process: kafka.UUID{byte(id)}, BrokerEpoch: int64(id), Host: "test"}
	b.tier = tier.New(tier.Options{
		Bucket: tier.Bucket{Store: w.store, ClusterID: "c"}, FS: vfs.NewMem(), Dir: "/cache", Interval: time.Second,
		OrphanInterval: time.Hour, Now: time.Now, Logger: logger, Ledger: w.ledger, Active: func() bool { return true },
		Identity: func() tier.Identity { return tier.Identity{Writer: writer} },
		Settings: func(*metadata.Image) tier.Settings {
			return tier.Settings{
				CopyRate: math.MaxInt64, FetchRate: math.MaxInt64, CacheBytes: 1 << 30, LookupTimeout: time.Minute, Grace: grace,
			}
		},
	})
	b.replicas = replica.New(replica.Options{
		BrokerID: id, Dirs: dirs, Tier: b.tier, Logger: logger, Ledger: w.ledger, KeptForPoint: b.points.Kept,
		TopicConfig: func(*metadata.Image, string) replica.TopicConfig {
			return replica.TopicConfig{MinISR: 1, Log: w.config, Tier: w.tiering}
		},
		Grace:  func(*metadata.Image) log.Grace { return grace },
		Leader: func(leader int32) replica.Leader { return followedBroker{b, w.brokers[leader].replicas} },
	})
	w.must(b.replicas.Load(context.Background(), w.img))
	open := func(*metadata.MirrorLink) (Source, error) { return w.source, nil }
	b.mirrors = New(Options{
		BrokerID: id, Replicas: b.replicas, Points: b.points, Open: open, Logger: logger, Ledger: w.ledger,
	})
	w.brokers[id] = b
}

func (w *world) close() {
	for _, b := range w.brokers {
		b.mirrors.Close()
		b.tier.Close()
		w.must(b.replicas.Close(context.Background(), -1))
	}
	if w.source.open != 0 {
		w.Errorf("%d connections to the source are open after Close, want none", w.source.open)
	}
}

func (w *world) pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// settle gives the brokers the time for everything but staleFor.
func (w *world) settle() { w.pass(3 * time.Second) }

// apply applies records to both brokers as one batch.
func (w *world) apply(records ...metadata.Record) {
	delta := metadata.NewDelta(w.img)
	offset := w.img.Offset()
	for _, r := range records {
		offset++
		w.must(delta.Replay(r, offset))
	}
	w.img = delta.Apply(offset, 0)
	for _, id := range w.state.Replicas {
		w.brokers[id].points.SetImage(w.img)
		w.brokers[id].tier.Apply(w.img, delta)
		w.brokers[id].replicas.Apply(w.img, delta)
		w.brokers[id].mirrors.Apply(w.img)
	}
}

// partitionRecord returns the next state of the partition, in a leader epoch that is higher by jump.
func (w *world) partitionRecord(jump int32) metadata.Record {
	w.state.LeaderEpoch += jump
	next := new(w.state)
	w.state.PartitionEpoch++ // the first record has 0, like the controller's
	return next
}

// mirror creates the link and the mirrored topic.
func (w *world) mirror() {
	w.topic.State = extension.MirrorFollowing
	w.apply(w.link.Record(), w.topic.Record(), &metadata.TopicRecord{Name: "t", TopicID: topicID},
		w.partitionRecord(metadata.MirrorEpochGap))
	w.settle()
}

func (w *world) createWritable() {
	w.apply(&metadata.TopicRecord{Name: "t", TopicID: topicID}, w.partitionRecord(0))
}

// enter changes the topic's state as the controller does, without waiting.
func (w *world) enter(state extension.MirrorState) {
	was := w.topic.State
	w.topic.State = state
	w.topic.StateEpoch++
	var records []metadata.Record
	if w.topic.MayTruncate() || was == extension.MirrorRewinding || state == extension.MirrorPromoted {
		records = append(records, w.partitionRecord(metadata.MirrorEpochGap))
	}
	if state == extension.MirrorPromoted {
		w.topic.Promotion = extension.MirrorPromotion{
			LeaderEpoch: w.state.LeaderEpoch, Partitions: []extension.PromotedPartition{{End: -1, SourceEnd: -1}},
		}
	}
	w.apply(append(records, w.link.Record(), w.topic.Record())...)
}

func (w *world) setState(state extension.MirrorState) {
	w.enter(state)
	w.settle()
}

func (w *world) elect(leader int32) {
	w.state.Leader = leader
	w.apply(w.partitionRecord(1))
	w.settle()
}

func (w *world) setISR(isr ...int32) {
	w.state.ISR = isr
	w.apply(w.partitionRecord(0))
}

func (w *world) leader() *broker { return w.brokers[w.state.Leader] }

func (w *world) status() extension.MirrorPartition {
	w.Helper()
	all := w.leader().mirrors.Status()
	if len(all) != 1 {
		w.Fatalf("the leader's status is %+v, want one partition", all)
	}
	return all[0]
}

func (w *world) positions(id int32) partitionstate.Positions {
	p, err := w.brokers[id].replicas.Partition("t", 0)
	w.must(err)
	return p.Positions()
}

// batches returns the whole log of a broker.
func (w *world) batches(id int32) (all []record.Batch) {
	l, _ := w.brokers[id].dirs.Log("t", 0)
	v := l.View()
	defer v.Release()
	w.must(v.Scan(v.LogStartOffset, v.EndOffset, func(b record.Batch) error {
		all = append(all, b.Clone())
		return nil
	}))
	return all
}

func describeBatches(batches []record.Batch) string {
	var parts []string
	for _, b := range batches {
		parts = append(parts, fmt.Sprintf("%d-%d:e%d:%08x", b.BaseOffset(), b.LastOffset(), b.PartitionLeaderEpoch(), b.CRC()))
	}
	return "[" + strings.Join(parts, " ") + "]"
}

// wantLog checks that both replicas have exactly these bytes.
func (w *world) wantLog(want []record.Batch) {
	w.Helper()
	for _, id := range w.state.Replicas {
		if got := w.batches(id); !slices.EqualFunc(got, want, func(a, b record.Batch) bool { return bytes.Equal(a, b) }) {
			w.Fatalf("broker %d has %s, want %s; the status is %+v", id, describeBatches(got), describeBatches(want), w.status())
		}
	}
}

// wantCaughtUp checks that both replicas equal the source, and that the status says so.
func (w *world) wantCaughtUp() {
	w.Helper()
	w.wantLog(w.source.batches)
	s := w.status()
	hasNoLag := s.LagRecords == 0 && s.LagMs == 0 && s.HighWatermark == w.source.end && s.SourceEnd == w.source.end
	if !hasNoLag || s.Error != "" || s.Failure != nil {
		w.Fatalf("the status is %+v, want a lag of 0 at offset %d", s, w.source.end)
	}
}

func (w *world) wantFailure(cause extension.MirrorCause, detail string) {
	w.Helper()
	s := w.status()
	if s.Failure == nil || s.Failure.Cause != cause || !strings.Contains(s.Failure.Detail, detail) || s.LagRecords != -1 {
		w.Fatalf("the status is %+v with the failure %+v, want %s with %q and an unknown lag", s, s.Failure, cause, detail)
	}
}

func (w *world) wantError(text string) {
	w.Helper()
	if s := w.status(); !strings.Contains(s.Error, text) || s.LagRecords != -1 || s.LagMs != -1 || s.Failure != nil {
		w.Fatalf("the status is %+v, want the error %q and an unknown lag", s, text)
	}
}

// wantDiscarded checks that the leader keeps exactly the offsets [from, to) for the grace period.
func (w *world) wantDiscarded(from, to int64) {
	w.Helper()
	if kept := w.leader().replicas.Discarded(); len(kept) != 1 || kept[0].From != from || kept[0].To != to {
		w.Errorf("the leader keeps %+v, want the offsets %d to %d", kept, from, to)
	}
}

func (w *world) countEvents(reason events.Reason) (n int) {
	for _, e := range w.ledger.Read(time.Now(), events.ID{}, 1000).Events {
		if e.Reason == reason {
			n++
		}
	}
	return n
}

// produce writes a batch with acks=all. A control batch is written as a coordinator would.
func (w *world) produce(b record.Batch) replica.ProduceResult {
	req := replica.ProduceRequest{
		Acks: -1, Timeout: 5 * time.Second, TxnVerified: true, Partitions: []replica.ProducePartition{{Topic: "t", Records: b}},
	}
	if b.IsControl() {
		req.Origin = log.OriginCoordinator
	}
	delayed := w.leader().replicas.Produce(req)
	<-delayed.Done()
	return delayed.Results()[0]
}

// consume formats a consumer's fetch as an error, "diverges at OFFSET", "empty" or "from OFFSET".
func (w *world) consume(offset int64, lastEpoch int32) string {
	result := w.leader().replicas.Peek(replica.FetchRequest{
		ReplicaID: partitionstate.ConsumerID, Version: 16, MaxBytes: 1 << 20, Isolation: partitionstate.ReadCommitted,
		Partitions: []replica.FetchPartition{
			{Topic: "t", CurrentLeaderEpoch: -1, FetchOffset: offset, LastFetchedEpoch: lastEpoch, MaxBytes: 1 << 20},
		},
	})
	defer result.Release()
	switch f := &result.Partitions[0]; {
	case f.Err != nil:
		return f.Err.Error()
	case f.HasDiverging:
		return fmt.Sprint("diverges at ", f.DivergingEpoch.Offset)
	case f.Records.Length == 0:
		return "empty"
	default:
		records, err := f.Records.ReadAll(nil)
		w.must(err)
		return fmt.Sprint("from ", record.Batch(records).BaseOffset())
	}
}

// validate formats a consumer's OffsetForLeaderEpoch as an error or "EPOCH ends at OFFSET".
func (w *world) validate(epoch int32) string {
	query := replica.EpochQuery{Topic: "t", CurrentLeaderEpoch: -1, LeaderEpoch: epoch, FromConsumer: true}
	end := w.leader().replicas.OffsetForLeaderEpoch([]replica.EpochQuery{query})[0]
	if end.Err != nil {
		return end.Err.Error()
	}
	return fmt.Sprintf("%d ends at %d", end.Epoch, end.Offset)
}

func (w *world) want(what, got, want string) {
	w.Helper()
	if got != want {
		w.Errorf("%s: got %q, want %q", what, got, want)
	}
}

// followedBroker implements replica.Leader for a follower.
type followedBroker struct {
	follower *broker
	leader   *replica.Manager
}

var errCutOff = errors.New("the follower is cut off")

func (followedBroker) Close() {}

func (f followedBroker) Fetch(
	ctx context.Context, requested []replica.FollowQuery, endWait <-chan struct{},
) ([]replica.Followed, error) {
	if f.follower.cutOff.Load() {
		return nil, errCutOff
	}
	q := requested[0]
	result := f.leader.Fetch(ctx, replica.FetchRequest{
		ReplicaID: f.follower.id, ReplicaEpoch: -1, Version: 17, MinBytes: 1, MaxBytes: 1 << 20, MaxWait: 500 * time.Millisecond,
		EndWait: endWait,
		Partitions: []replica.FetchPartition{{
			Topic: q.Topic, CurrentLeaderEpoch: q.CurrentLeaderEpoch, FetchOffset: q.FetchOffset,
			LastFetchedEpoch: q.LastFetchedEpoch, LogStartOffset: q.LogStart, LastBatch: q.LastBatch, MaxBytes: 1 << 20,
		}},
	})
	defer result.Release()
	if ctx.Err() != nil || f.follower.cutOff.Load() {
		return nil, errCutOff
	}
	got := &result.Partitions[0]
	followed := replica.Followed{
		TopicID: q.TopicID, FollowResponse: partitionstate.FollowResponse{Err: got.Err, Diverging: got.HasDiverging},
		DivergingEpoch: got.DivergingEpoch, HighWatermark: got.HighWatermark, LogStart: got.LogStartOffset, Removal: got.Removal,
		ReliedTo: got.ReliedTo,
	}
	var err error
	if got.Records.Length > 0 {
		followed.Records, err = got.Records.ReadAll(nil)
	}
	return []replica.Followed{followed}, err
}

func (f followedBroker) Offset(
	ctx context.Context, q replica.FollowQuery, timestamp int64,
) (partitionstate.OffsetAndEpoch, error) {
	listed := f.leader.ListOffsets(ctx, replica.ListOffsetsRequest{
		ReplicaID: f.follower.id, Version: 11,
		Partitions: []replica.ListOffsetsPartition{{Topic: q.Topic, CurrentLeaderEpoch: q.CurrentLeaderEpoch, Timestamp: timestamp}},
	})[0]
	return partitionstate.OffsetAndEpoch{Offset: listed.Offset, Epoch: listed.Epoch}, listed.Err
}

func (f followedBroker) EndOffset(_ context.Context, q replica.FollowQuery, epoch int32) (partitionstate.OffsetAndEpoch, error) {
	end := f.leader.OffsetForLeaderEpoch([]replica.EpochQuery{
		{Topic: q.Topic, CurrentLeaderEpoch: q.CurrentLeaderEpoch, LeaderEpoch: epoch},
	})[0]
	return end.OffsetAndEpoch, end.Err
}
