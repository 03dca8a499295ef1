package lifecycle

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// published records the images that a broker publishes.
type published struct {
	mu     sync.Mutex
	images []*metadata.Image
	whole  []bool // no delta: everything is new
	moved  chan struct{}
}

func (p *published) take(image *metadata.Image, delta *metadata.Delta) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.images = append(p.images, image)
	p.whole = append(p.whole, delta == nil)
	close(p.moved)
	p.moved = make(chan struct{})
	return nil
}

// until waits for an image of which ok holds, and gives up after ten seconds.
func (p *published) until(t *testing.T, what string, ok func(*metadata.Image) bool) *metadata.Image {
	t.Helper()
	deadline := time.After(10 * time.Second)
	for {
		p.mu.Lock()
		moved := p.moved
		for _, image := range p.images {
			if ok(image) {
				p.mu.Unlock()
				return image
			}
		}
		p.mu.Unlock()
		select {
		case <-moved:
		case <-deadline:
			t.Fatalf("no image came in which %s", what)
		}
	}
}

func hasTopic(name string) func(*metadata.Image) bool {
	return func(image *metadata.Image) bool { _, ok := image.Topic(name); return ok }
}

func startBroker(t *testing.T, f *fakeController) (*Broker, *published) {
	t.Helper()
	return startBrokerWithHealth(t, f, nil)
}

func startBrokerWithHealth(t *testing.T, f *fakeController, onHealthChange func(string)) (*Broker, *published) {
	t.Helper()
	p := &published{moved: make(chan struct{})}
	b := New(Options{
		NodeID: 9, ClusterID: "c", IncarnationID: [16]byte{1}, PreviousBrokerEpoch: -1, LogDirIDs: [][16]byte{{9}},
		Controllers:       []Controller{{ID: -1, Addr: f.listener.Addr().String()}},
		HeartbeatInterval: 100 * time.Millisecond, RegistrationTimeout: 10 * time.Second,
		QuorumRequestTimeout: 2 * time.Second,
		ShutdownTimeout:      5 * time.Second, LogDirFailureTimeout: time.Second, Publish: p.take,
		OnHealthChange: onHealthChange,
		Logger:         slog.New(slog.DiscardHandler),
	})
	b.Start()
	t.Cleanup(b.Stop)
	return b, p
}

func version() metadata.Record {
	return &metadata.FeatureLevelRecord{
		Name: metadata.FeatureMetadataVersion, FeatureLevel: int16(metadata.LevelLatest),
	}
}

// unfenced is the registration of the broker that startBroker makes.
func unfenced() metadata.Record {
	return &metadata.RegisterBrokerRecord{BrokerID: 9, IncarnationID: kafka.UUID{1}, BrokerEpoch: 77}
}

// registered is that registration while still fenced.
func registered() metadata.Record {
	return &metadata.RegisterBrokerRecord{BrokerID: 9, IncarnationID: kafka.UUID{1}, BrokerEpoch: 77, Fenced: true}
}

func topic(name string, id byte) metadata.Record {
	return &metadata.TopicRecord{Name: name, TopicID: kafka.UUID{0: 1, 15: id}}
}

// A broker becomes ready after registering, publishing an image and being unfenced, even if the controller is initially
// inactive. It then allocates producer IDs.
func TestBrokerBecomesReady(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.notController = 2
	b, p := startBroker(t, f)
	if b.State() == StateRunning {
		t.Fatal("running before anything was published")
	}
	f.append(true, version(), topic("a", 1), registered())
	p.until(t, "topic a exists", hasTopic("a"))
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	early, give := context.WithTimeout(ctx, 300*time.Millisecond)
	defer give()
	if err := b.Ready(early); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("ready before its own image shows it unfenced: %v", err)
	}
	f.append(true, unfenced())
	if err := b.Ready(ctx); err != nil {
		t.Fatal(err)
	}
	if b.Epoch() != 77 || b.State() != StateRunning || f.registrations != 3 {
		t.Fatalf("epoch %d, state %s, %d registrations", b.Epoch(), b.State(), f.registrations)
	}
	p.until(t, "topic a exists", hasTopic("a"))
	for _, want := range []int64{5000, 5001, 5002, 5000} {
		if id, err := b.NextProducerID(ctx); err != nil || id != want {
			t.Fatalf("producer id %d, %v; want %d", id, err, want)
		}
	}
	f.mu.Lock()
	f.wantShutdown = true
	f.mu.Unlock()
	if err := b.ControlledShutdown(ctx); err != nil {
		t.Fatal(err)
	}
}

// Nothing is published of an empty log, nor of one without metadata.version: a
// starting broker never shows an empty cluster.
func TestNothingIsPublishedTooEarly(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.append(true, &metadata.NoOpRecord{})
	_, p := startBroker(t, f)
	f.append(true, version(), registered())
	first := p.until(t, "metadata.version is set", func(i *metadata.Image) bool { return i.MetadataVersion() != 0 })
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.images[0] != first || !p.whole[0] {
		t.Fatalf("the first of %d images had version %d, whole %t", len(p.images), p.images[0].MetadataVersion(),
			p.whole[0])
	}
}

// No image is published before this incarnation's registration, because older images would resume the previous
// incarnation's leader epochs.
func TestNothingIsAppliedBeforeTheOwnRegistration(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.append(true, version(), &metadata.RegisterBrokerRecord{
		BrokerID: 9, IncarnationID: kafka.UUID{2}, BrokerEpoch: 5,
	}, topic("old", 1))
	b, p := startBroker(t, f)
	for began := time.Now(); b.life.applied() < 0; {
		if time.Since(began) > 10*time.Second {
			t.Fatal("the offset that heartbeats tell has not moved: the controller would never find the broker caught up")
		}
		<-time.After(time.Millisecond)
	}
	f.append(true, registered(), topic("new", 2))
	p.until(t, "topic new exists", hasTopic("new"))
	p.mu.Lock()
	defer p.mu.Unlock()
	if first := p.images[0]; !hasTopic("new")(first) || !p.whole[0] {
		t.Fatalf("the first image stands at offset %d, before the registration", first.Offset())
	}
}

// The first image includes the committed records after the snapshot. Otherwise newer partitions on disk would be
// treated as strays.
func TestFirstImageHasCaughtUp(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.change(func() {
		f.snapshot, f.snapshotID = snapshotOf(t, version(), topic("snapped", 5)), [2]int64{40, 1}
		f.end, f.hw = 40, 40
	})
	f.append(true, topic("after", 6), registered())
	_, p := startBroker(t, f)
	p.until(t, "topic after exists", hasTopic("after"))
	p.mu.Lock()
	defer p.mu.Unlock()
	if first := p.images[0]; !hasTopic("after")(first) || !hasTopic("snapped")(first) || !p.whole[0] {
		t.Fatalf("the first image stands at offset %d: snapped %t, after %t", first.Offset(),
			hasTopic("snapped")(first), hasTopic("after")(first))
	}
}

// A transaction over three batches: nothing of it is visible until its end; an aborted one never is.
func TestTransactionIsPublishedWhole(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.append(true, version(), registered())
	_, p := startBroker(t, f)
	f.append(true, &metadata.BeginTransactionRecord{})
	f.append(true, topic("a", 1))
	f.append(true, topic("b", 2), &metadata.EndTransactionRecord{})
	f.append(true, &metadata.BeginTransactionRecord{}, topic("c", 3))
	f.append(true, &metadata.AbortTransactionRecord{}, topic("d", 4))
	p.until(t, "topic d exists", hasTopic("d"))
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, image := range p.images {
		if hasTopic("a")(image) != hasTopic("b")(image) {
			t.Errorf("image at %d shows half of the transaction", image.Offset())
		}
		if hasTopic("c")(image) {
			t.Errorf("image at %d shows an aborted topic", image.Offset())
		}
	}
}

// Uncommitted batches are not applied. If the leader truncates them, the observer does too and applies their
// replacements.
func TestUncommittedBatchesAreNotApplied(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.append(true, version(), registered())
	_, p := startBroker(t, f)
	p.until(t, "metadata.version is set", func(i *metadata.Image) bool { return i.MetadataVersion() != 0 })
	f.append(false, topic("lost", 1))
	f.change(func() {
		f.log, f.end, f.epoch = f.log[:1], 2, 2
		d := kmsg.NewFetchResponseTopicPartitionDivergingEpoch()
		d.Epoch, d.EndOffset = 1, 2
		f.diverge = &d
	})
	f.append(true, topic("kept", 2))
	p.until(t, "topic kept exists", hasTopic("kept"))
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, image := range p.images {
		if hasTopic("lost")(image) {
			t.Fatal("an uncommitted topic was applied")
		}
	}
}

// A snapshot fetched in arbitrary chunks replaces the image, unless its footer is missing.
func TestSnapshotReplacesTheImage(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.change(func() {
		f.snapshot, f.snapshotID = snapshotOf(t, version(), topic("snapped", 5), registered()), [2]int64{40, 1}
		f.end, f.hw = 40, 40
	})
	_, p := startBroker(t, f)
	image := p.until(t, "topic snapped exists", hasTopic("snapped"))
	if image.Offset() != 39 || image.Epoch() != 1 {
		t.Fatalf("image stands at offset %d of epoch %d, want 39 of 1", image.Offset(), image.Epoch())
	}
	f.append(true, topic("after", 6))
	p.until(t, "topic after exists", hasTopic("after"))

	whole := snapshotOf(t, version())
	builder := newImageBuilder(func(*metadata.Image) bool { return true },
		func(*metadata.Image, *metadata.Delta) error { t.Error("published"); return nil })
	footer := len(snapshotFooter())
	for name, broken := range map[string][]byte{
		"without footer": whole[:len(whole)-footer], "cut short": whole[:len(whole)-1], "empty": nil,
		"flipped bit": append(append([]byte{}, whole[:len(whole)-footer-2]...),
			append([]byte{whole[len(whole)-footer-2] ^ 1}, whole[len(whole)-footer-1:]...)...),
	} {
		if err := builder.restore(broken, 5, 1); err == nil {
			t.Errorf("a snapshot %s was adopted", name)
		}
	}
}

func TestKRaftVersionIsReadFromTheLogAndFromSnapshots(t *testing.T) {
	t.Parallel()
	finalized := record.NewControlBatch(1, record.ControlRecord{
		Type: record.KRaftVersion, Value: metadata.AppendControl(nil, &metadata.KRaftVersion{KRaftVersion: 1}),
	})
	for name, read := range map[string]func(*imageBuilder) error{
		"log": func(b *imageBuilder) error { return b.apply([]record.Batch{finalized}, 1) },
		"snapshot": func(b *imageBuilder) error {
			return b.restore(slices.Concat([]byte(finalized), snapshotOf(t, version())), 5, 1)
		},
	} {
		b := &Broker{builder: newImageBuilder(nil, nil)}
		if err := read(b.builder); err != nil || b.KRaftVersion() != 1 {
			t.Errorf("%s: kraft.version is %d, want 1: %v", name, b.KRaftVersion(), err)
		}
	}
}

func snapshotFooter() record.Batch {
	return record.NewControlBatch(1, record.ControlRecord{
		Type: record.SnapshotFooter, Value: metadata.AppendControl(nil, &metadata.SnapshotFooter{}),
	})
}

func snapshotOf(t *testing.T, records ...metadata.Record) []byte {
	t.Helper()
	b := record.NewBuilder(record.BuilderOptions{BaseOffset: 1})
	for _, rec := range records {
		value, err := metadata.AppendRecord(nil, rec, metadata.LevelLatest.RecordVersion(rec))
		if err != nil {
			t.Fatal(err)
		}
		if err := b.Append(1, nil, value, nil); err != nil {
			t.Fatal(err)
		}
	}
	header := record.NewControlBatch(1, record.ControlRecord{
		Type: record.SnapshotHeader, Value: metadata.AppendControl(nil, &metadata.SnapshotHeader{}),
	})
	return join(header, b.Bytes(), snapshotFooter())
}

// A broker adopts a new quorum epoch from a response, and reports rejected heartbeats as a health problem.
func TestBrokerFollowsEpochsAndReportsRejection(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.append(true, version(), unfenced())
	told := make(chan string, 8)
	b, p := startBrokerWithHealth(t, f, func(problem string) { told <- problem })
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := b.Ready(ctx); err != nil {
		t.Fatal(err)
	}
	f.nextEpoch()
	f.append(true, topic("a", 1))
	p.until(t, "topic a exists", hasTopic("a"))
	if id, epoch := b.QuorumLeader(); id != 1 || epoch != 2 {
		t.Fatalf("leader %d in epoch %d", id, epoch)
	}
	for _, step := range []struct {
		code int16
		want string
	}{{77, "STALE_BROKER_EPOCH"}, {0, ""}} {
		f.change(func() { f.heartbeatCode = step.code })
		select {
		case problem := <-told:
			if !strings.Contains(problem, step.want) || (step.want == "" && problem != "") {
				t.Fatalf("told %q, want %q", problem, step.want)
			}
		case <-ctx.Done():
			t.Fatalf("code %d was not told", step.code)
		}
	}
	if b.Rejection() != "" {
		t.Fatalf("still rejected: %q", b.Rejection())
	}
}

// A broker rejected for an unsupported feature level names the feature, and registers once it is downgraded.
func TestUnservedFeatureIsNamed(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.change(func() { f.registerCode = 35 })
	f.append(true, version(), &metadata.FeatureLevelRecord{Name: "future.version", FeatureLevel: 2})
	b, _ := startBroker(t, f)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	for !strings.Contains(b.Rejection(), "future.version 2") {
		select {
		case <-ctx.Done():
			t.Fatalf("rejected for %q", b.Rejection())
		case <-time.After(time.Millisecond):
		}
	}
	f.change(func() { f.registerCode = 0 })
	f.append(true, &metadata.FeatureLevelRecord{Name: "future.version"}, unfenced())
	if err := b.Ready(ctx); err != nil {
		t.Fatal(err)
	}
}

// A record that cannot be replayed is fatal, because the image would diverge from the controller's.
func TestRecordThatDoesNotFitIsFatal(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.append(true, version(), &metadata.UnregisterBrokerRecord{BrokerID: 3, BrokerEpoch: 1})
	b, _ := startBroker(t, f)
	var fatal *errObserver
	if err := b.Ready(t.Context()); !errors.As(err, &fatal) {
		t.Fatalf("ready: %v", err)
	}
}

// Directory assignments are retried until the controller accepts them, and the latest per replica wins.
func TestDirectoryAssignmentsAreRetried(t *testing.T) {
	t.Parallel()
	f := newFakeController(t)
	f.rejectAssignments = 1
	f.append(true, version(), unfenced())
	b, _ := startBroker(t, f)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	one, two := kafka.UUID{15: 201}, kafka.UUID{15: 202}
	for partition := range int32(3000) { // more than one request takes
		b.ReportDirectory(kafka.UUID{0: 7}, partition, one)
	}
	b.ReportDirectory(kafka.UUID{0: 7}, 5, two)
	if err := b.Ready(ctx); err != nil {
		t.Fatal(err)
	}
	deadline := time.After(10 * time.Second)
	for {
		f.mu.Lock()
		told, grown := len(f.assigned), f.grown
		newest := f.assigned[kafka.TopicIDPartition{TopicID: kafka.UUID{0: 7}, Partition: 5}]
		f.mu.Unlock()
		if told == 3000 {
			if newest != two {
				t.Fatalf("partition 5 is in %s, want %s", newest, two)
			}
			return
		}
		select {
		case <-grown:
		case <-deadline:
			t.Fatalf("%d of 3000 places were told", told)
		}
	}
}

// A broker fails only if the controller does not acknowledge a failed log directory in time.
func TestAFailedDirectoryMustBeNoticed(t *testing.T) {
	t.Parallel()
	for _, rejected := range []bool{false, true} {
		f := newFakeController(t)
		b, p := startBroker(t, f)
		f.append(true, version(), topic("a", 1), unfenced())
		p.until(t, "topic a exists", hasTopic("a"))
		if err := b.Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		if rejected {
			f.change(func() { f.heartbeatCode = kerr.NotController.Code })
		}
		b.SetOfflineDirs([][16]byte{{9}})
		select {
		case err := <-b.Failed():
			if !rejected || !strings.Contains(err.Error(), "log.dir.failure.timeout.ms") {
				t.Errorf("rejected %v: %v", rejected, err)
			}
		case <-time.After(2 * time.Second):
			if rejected {
				t.Error("the broker goes on")
			}
		}
	}
}
