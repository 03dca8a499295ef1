package replica

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// damageLastBatch corrupts the last byte of the first segment of topic t.
func (n *node) damageLastBatch() {
	n.t.Helper()
	f, err := n.fs.OpenFile("/data/t-0/00000000000000000000.log", os.O_RDWR, 0)
	if err != nil {
		n.t.Fatal(err)
	}
	defer f.Close()
	size, err := f.Size()
	if err == nil {
		_, err = f.WriteAt([]byte{0xff}, size-1)
	}
	if err != nil {
		n.t.Fatal(err)
	}
}

// wantProposal returns the next AlterPartition, which must propose isr.
func (n *node) wantProposal(isr ...int32) altered {
	n.t.Helper()
	select {
	case a := <-n.altered:
		if !slices.EqualFunc(a.change.NewISR, isr, func(m partitionstate.ISRMember, id int32) bool { return m.ID == id }) {
			n.t.Fatalf("proposed %+v, want the ISR %v", a.change, isr)
		}
		return a
	default:
		n.t.Fatalf("the ISR %v was not proposed", isr)
		return altered{}
	}
}

// damagedTail returns a pair with the offsets [0, 3) committed, and [3, 6) damaged on the leader and not replicated.
// The follower is disconnected.
func damagedTail(t *testing.T, minISR int) *pair {
	p := newPair(t)
	p.l.configs["t"] = TopicConfig{MinISR: minISR}
	p.l.create("t", 1, 1, 2)
	p.f.create("t", 1, 1, 2)
	p.l.mustProduce("t", 3)
	p.line.setDown(errors.New("unreachable"))
	settle(time.Second)
	if r := p.l.produceAcks("t", 1, stamped(3, 1000)); r.Err != nil {
		t.Fatal(r.Err)
	}
	p.l.damageLastBatch()
	p.line.tamper = func(_ FollowQuery, a *Followed) {
		if _, ok := errors.AsType[*CorruptLogError](a.Err); ok {
			a.Err = partitionstate.ErrCorrupt // as after a round trip through the protocol
		}
	}
	return p
}

func TestALeaderWithDamagedUncommittedRecordsResigns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := damagedTail(t, 2)
		p.line.setDown(nil)
		settle(10 * time.Second)
		// Apache Kafka's controller rejects the request, which must not block later ISR changes.
		p.l.wantProposal(2).done(partitionstate.AlterSuperseded, partitionstate.LeaderAndISR{})
		settle(2 * time.Second)
		p.l.wantProposal(2)

		// The old leader truncates to the new leader's log and can append again.
		p.f.elect("t", 2)
		p.l.elect("t", 2)
		old := p.l.partition("t")
		q, _ := old.followQuery(2)
		if _, err := old.truncateFollowed(q, partitionstate.OffsetAndEpoch{Offset: 3, Epoch: 0}); err != nil {
			t.Fatal(err)
		}
		if old.Positions().End != 3 || old.log().Unreadable() {
			t.Errorf("the old leader has %+v and damage %v", old.Positions(), old.log().Damaged())
		}
	})
}

// Damage on both sides of the high watermark can be removed only as a whole, which loses committed records.
func TestAnElectableReplicaDoesNotTruncateCommittedDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := damagedTail(t, 2)
		f, err := p.l.fs.OpenFile("/data/t-0/00000000000000000000.log", os.O_RDWR, 0)
		if err == nil {
			_, err = f.WriteAt([]byte{0xff}, 30)
			err = errors.Join(err, f.Close())
		}
		old := p.l.partition("t")
		if _, scrubErr := old.log().Scrub(0, func(int) error { return nil }); errors.Join(err, scrubErr) != nil {
			t.Fatal(err, scrubErr)
		}
		p.f.elect("t", 2)
		p.l.elect("t", 2)
		truncate := func() error { return old.truncateDiverged(old.log(), 3, "test") }
		if err := truncate(); !errors.Is(err, errRebuildInSync) || old.Positions().End != 6 {
			t.Fatalf("in the ISR: %v, %+v", err, old.Positions())
		}
		change := metadata.NewPartitionChange(old.topicID, 0)
		change.ISR, change.EligibleLeaderReplicas = []int32{2}, []int32{1}
		p.l.replay(change)
		if err := truncate(); !errors.Is(err, errRebuildInSync) {
			t.Fatalf("in the ELR: %v, %+v, want %q", err, old.Positions(), errRebuildInSync)
		}
		change.EligibleLeaderReplicas = []int32{}
		p.l.replay(change)
		if err := truncate(); err != nil || old.Positions().End != 0 {
			t.Errorf("in neither: %v, %+v", err, old.Positions())
		}
	})
}

func TestAFollowerThatStopsAtUncommittedDamageRejoinsTheISRToTakeOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := damagedTail(t, 2)
		p.l.setISR("t", 1)
		p.l.partition("t").log().Suspect(3)
		settle(5 * time.Second)
		if len(p.l.altered) > 0 {
			t.Fatalf("the only in-sync replica proposed %+v", (<-p.l.altered).change)
		}
		p.line.setDown(nil)
		settle(3 * time.Second)
		p.l.wantProposal(1, 2)
		p.l.setISR("t", 1, 2)
		settle(2 * time.Second)
		p.l.wantProposal(2)
	})
}

func TestALeaderWithTheLastCopyOfCommittedRecordsDoesNotResign(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := damagedTail(t, 1)
		settle(time.Minute)
		p.l.wantProposal(1)
		p.l.setISR("t", 1) // commits the damaged batch
		p.line.setDown(nil)
		settle(20 * time.Second)
		if l := p.l.partition("t"); len(p.l.altered) > 0 || !l.log().Unreadable() || l.Positions().HighWatermark != 6 {
			t.Errorf("%d proposals, %+v, damage %v", len(p.l.altered), l.Positions(), l.log().Damaged())
		}
	})
}

func TestDisablingTheScrubEndsTheScanOfASegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rate := int64(1024)
		n := newNode(t, func(o *Options) {
			o.InitialDelay = time.Second
			o.Scrub = func(*metadata.Image) ScrubOptions { return ScrubOptions{rate, 24 * time.Hour} }
		})
		for _, topic := range []string{"a", "b"} {
			n.create(topic, 1)
			if r := n.produce(topic, batch(time.Now().UnixMilli())); r.Err != nil { // within retention.ms
				t.Fatal(r.Err)
			}
		}
		settle(5 * time.Second) // the scan of b is throttled
		rate = 0
		n.m.scrubber.configure(n.img)
		settle(5 * time.Second)
		// The checkpoint is written once the pass has returned, and so has closed the segment.
		if saved := string(n.m.o.Dirs.ReadScrubCheckpoint()); !strings.Contains(saved, `"next":{"topic":"b"`) {
			t.Errorf("checkpoint %q", saved)
		}
		rate = 1 << 20
		n.m.scrubber.configure(n.img)
		settle(5 * time.Second)
		if n.m.ScrubStats().LastPass.IsZero() {
			t.Error("the pass did not resume")
		}
	})
}

// linePeer serves a repair from the leader of a pair.
type linePeer struct{ line *fakeLeader }

func (l linePeer) Read(ctx context.Context, q FollowQuery) (Followed, error) {
	records, err := l.line.leader.partition(q.Topic).ReadLog(q.FetchOffset, make([]byte, 0, 1<<10))
	return Followed{Records: records}, errors.Join(err, ctx.Err())
}

func (linePeer) Close() {}

func TestAFollowerRepairsADamagedMarkerAndThenTruncates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.line.setDown(errors.New("unreachable"))
		p.f.reopen(func() {}, func(o *Options) {
			o.BrokerID, o.Leader = 2, func(int32) Leader { return p.line }
			o.Peer = func(int32) Peer { return linePeer{p.line} }
		})
		for i, n := range []*node{p.l, p.f} {
			n.history(int32(i+1), 0, 2, epochEntry{0, 0})
			marker := record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 7}, 1000)
			_, err := n.partition("t").log().AppendAsLeader(marker, 0, log.AppendOptions{Origin: log.OriginCoordinator})
			if err != nil {
				t.Fatal(err)
			}
		}
		p.f.damageLastBatch()
		p.l.elect("t", 1)
		for i, n := range []*node{p.l, p.f} { // the logs diverge at offset 3
			if r := n.produceAcks("t", 1, stamped(1+i, 5000)); r.Err != nil {
				t.Fatal(r.Err)
			}
		}
		p.f.elect("t", 1)
		p.line.setDown(nil)
		settle(10 * time.Second)
		if err := p.f.partition("t").Err(); err != nil {
			t.Fatal(err)
		}
		p.same(t)
	})
}

// scrubbing is an option for a scrub that begins after a second, reads one small segment in each second, and starts a
// pass every 20 seconds.
func scrubbing(o *Options) {
	o.InitialDelay, o.CheckpointInterval = time.Second, 2*time.Second
	o.Scrub = func(*metadata.Image) ScrubOptions { return ScrubOptions{minScrubRead, 20 * time.Second} }
}

// withSegments creates topics with two segments of one record each, and returns the size of a segment.
func (n *node) withSegments(topics ...string) int64 {
	size := len(recent(1))
	for _, topic := range topics {
		n.configs[topic] = TopicConfig{MinISR: 1, Log: log.Config{SegmentBytes: int32(size)}}
		n.create(topic, 1)
		for range 2 {
			n.must(n.produce(topic, recent(1)).Err)
		}
	}
	return int64(size)
}

func (n *node) wantScrubbed(want int64) {
	n.t.Helper()
	if got := n.m.ScrubStats().Bytes; got != want {
		n.t.Errorf("the scrub has read %d bytes, want %d", got, want)
	}
}

func TestScrubReadsEverySegmentOnceInEachInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		n := newNode(t, scrubbing)
		size := n.withSegments("a", "b")
		settle(20 * time.Second)
		n.wantScrubbed(4 * size)
		if got := n.m.ScrubStats().LastPass.Sub(began); got != 4*time.Second {
			t.Errorf("the pass ended after %v, want 4s", got)
		}
		settle(time.Second)
		n.wantScrubbed(5 * size)
	})
}

func TestDisabledScrubStartsNoPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, func(o *Options) { o.InitialDelay = time.Second })
		settle(2 * time.Second)
		if got := n.m.o.Dirs.ReadScrubCheckpoint(); got != nil {
			t.Errorf("the checkpoint is %s, want none", got)
		}
	})
}

func TestScrubSavesItsProgressAndResumesThere(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, scrubbing)
		size := n.withSegments("d", "c", "b", "a")
		wantSaved := func(want string) {
			t.Helper()
			if got := string(n.m.o.Dirs.ReadScrubCheckpoint()); !strings.Contains(got, want) {
				t.Errorf("the checkpoint is %q, want it to have %s", got, want)
			}
		}
		// The third segment is read two seconds into the pass.
		for _, d := range []time.Duration{3 * time.Second, time.Second} {
			settle(d)
			wantSaved(`"next":{"topic":"b","partition":0,"offset":1}`)
		}
		settle(time.Second)
		n.restart(scrubbing)
		wantSaved(`"next":{"topic":"c","partition":0,"offset":1}`)
		settle(10 * time.Second)
		n.wantScrubbed(3 * size)
	})
}

func TestScrubGoesOnAfterAPartitionThatItCannotRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, scrubbing)
		size := n.withSegments("a", "b")
		n.must(n.partition("a").log().Close())
		settle(5 * time.Second)
		n.wantScrubbed(2 * size)
		n.wantLogged(0, "scrub failed")
	})
}

func TestStatisticsSumTheDiscardedRecords(t *testing.T) {
	t.Parallel()
	n := newNode(t, func(o *Options) { o.Grace = func(*metadata.Image) log.Grace { return log.Grace{Ms: 1 << 30} } })
	size := n.withSegments("a", "b")
	n.deleteTopic("a")
	n.deleteTopic("b")
	if got := n.m.ScrubStats().DiscardedBytes; got != 4*size {
		t.Errorf("%d bytes are kept, want %d", got, 4*size)
	}
}
