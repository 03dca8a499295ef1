package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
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
)

// fakeLeader is broker 2's endpoint for an in-process leader. It records the requests.
type fakeLeader struct {
	leader *node

	mu        sync.Mutex
	requested []string
	// tamper, if set, modifies each response.
	tamper func(q FollowQuery, a *Followed)
	// down, if not nil, is the error of every request.
	down error
	// unknownOffsets makes every offset lookup return -1.
	unknownOffsets bool
	// most limits a response's bytes; 0 is unlimited.
	most int
}

func (l *fakeLeader) Close() {}

func (l *fakeLeader) failure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.down
}

func (l *fakeLeader) setDown(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.down = err
}

func (l *fakeLeader) Fetch(ctx context.Context, requested []FollowQuery, endWait <-chan struct{}) ([]Followed, error) {
	if err := l.failure(); err != nil {
		return nil, err
	}
	req := FetchRequest{
		ReplicaID: 2, ReplicaEpoch: 20, Version: 17, MinBytes: 1, MaxBytes: 10 << 20, MaxWait: 500 * time.Millisecond,
		EndWait: endWait,
	}
	l.mu.Lock()
	for _, q := range requested {
		l.requested = append(l.requested, fmt.Sprintf("fetch(%d,%d)", q.FetchOffset, q.LastFetchedEpoch))
		req.Partitions = append(req.Partitions, FetchPartition{Topic: q.Topic, TopicID: q.TopicID,
			Partition: q.Partition, CurrentLeaderEpoch: q.CurrentLeaderEpoch,
			FetchOffset: q.FetchOffset, LastFetchedEpoch: q.LastFetchedEpoch, LogStartOffset: q.LogStart,
			MaxBytes: 1 << 20})
	}
	if l.most > 0 {
		req.MaxBytes = l.most
	}
	l.mu.Unlock()
	res := l.leader.m.Fetch(ctx, req)
	defer res.Release()
	var out []Followed
	for i := range res.Partitions {
		f := &res.Partitions[i]
		a := Followed{TopicID: requested[i].TopicID, Partition: f.Partition,
			FollowResponse: partitionstate.FollowResponse{Err: f.Err, Diverging: f.HasDiverging},
			DivergingEpoch: f.DivergingEpoch, HighWatermark: f.HighWatermark, LogStart: f.LogStartOffset,
			Removal: f.Removal, ReliedTo: f.ReliedTo}
		if f.Records.Length > 0 {
			records, err := f.Records.ReadAll(nil)
			if err != nil {
				return nil, err
			}
			a.Records = records
		}
		l.mu.Lock()
		if l.tamper != nil {
			l.tamper(requested[i], &a)
		}
		l.mu.Unlock()
		out = append(out, a)
	}
	return out, ctx.Err()
}

func (l *fakeLeader) Offset(_ context.Context, q FollowQuery, timestamp int64) (partitionstate.OffsetAndEpoch, error) {
	if err := l.failure(); err != nil {
		return partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}, err
	}
	l.mu.Lock()
	l.requested = append(l.requested, map[int64]string{-1: "latest", -2: "earliest"}[timestamp])
	unknownOffsets := l.unknownOffsets
	l.mu.Unlock()
	if unknownOffsets {
		return partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}, nil
	}
	res := l.leader.m.ListOffsets(context.Background(), ListOffsetsRequest{ReplicaID: 2, Version: 9,
		Partitions: []ListOffsetsPartition{{Topic: q.Topic, Partition: q.Partition,
			CurrentLeaderEpoch: q.CurrentLeaderEpoch, Timestamp: timestamp}}})
	return partitionstate.OffsetAndEpoch{Offset: res[0].Offset, Epoch: res[0].Epoch}, res[0].Err
}

func (l *fakeLeader) EndOffset(context.Context, FollowQuery, int32) (partitionstate.OffsetAndEpoch, error) {
	return partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}, nil
}

func (l *fakeLeader) exchange() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Join(slices.Compact(slices.Clone(l.requested)), " ")
}

// pair is a leader, broker 1, and a follower, broker 2, of topic t, each with its own metadata. Inside a synctest
// bubble.
type pair struct {
	l, f *node
	line *fakeLeader
}

func newPair(t *testing.T) *pair {
	p := &pair{line: &fakeLeader{}}
	p.l = newNode(t)
	p.line.leader = p.l
	p.f = newNode(t, func(o *Options) {
		o.BrokerID = 2
		o.Leader = func(int32) Leader { return p.line }
	})
	p.l.register(1, 2)
	p.f.register(1, 2)
	return p
}

// faultyFollower restarts the follower on a file system that can inject faults.
func (p *pair) faultyFollower() *vfs.Fault {
	fault := vfs.NewFault(p.f.fs)
	p.f.files = fault
	if err := p.f.m.Close(p.f.t.Context(), -1); err != nil {
		p.f.t.Fatal(err)
	}
	p.f.start(func(o *Options) {
		o.BrokerID = 2
		o.Leader = func(int32) Leader { return p.line }
	})
	return fault
}

// epochEntry is a leader epoch and its start offset.
type epochEntry struct {
	epoch int32
	start int64
}

// history builds a log with the given epochs by making the node leader in each.
func (n *node) history(id int32, logStart, end int64, entries ...epochEntry) {
	n.t.Helper()
	n.create("t", 1, id, 3-id)
	p := n.partition("t")
	if logStart > 0 {
		if err := p.log().TruncateFullyAndStartAt(logStart, "for the test"); err != nil {
			n.t.Fatal(err)
		}
	}
	for i, r := range entries {
		for p.Role().LeaderEpoch < r.epoch {
			n.elect("t", id)
		}
		next := end
		if i+1 < len(entries) {
			next = entries[i+1].start
		}
		// Both nodes write identical records within an epoch, as if from one leader.
		for at := p.Positions().End; at < next; at++ {
			if res := n.produceAcks("t", 1, stamped(1, int64(r.epoch)*1_000_000+at)); res.Err != nil ||
				res.BaseOffset != at {
				n.t.Fatalf("%+v", res)
			}
		}
	}
}

// reach elects leader in the given, higher epoch.
func (n *node) reach(leader int32, epoch int32) {
	n.t.Helper()
	p := n.partition("t")
	for p.Role().LeaderEpoch < epoch-1 {
		n.elect("t", -1)
	}
	n.elect("t", leader)
}

// settle lets the follower do all it can.
func settle(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// same compares the two logs, byte for byte above the start, and their epochs.
func (p *pair) same(t *testing.T) {
	t.Helper()
	a, b := p.l.partition("t"), p.f.partition("t")
	if a.Positions().End != b.Positions().End || a.Positions().LogStart != b.Positions().LogStart {
		t.Fatalf("leader %+v, follower %+v", a.Positions(), b.Positions())
	}
	start := a.Positions().LogStart
	want, err := a.ReadLog(start, make([]byte, 1<<20))
	if err != nil {
		t.Fatal(err)
	}
	got, err := b.ReadLog(start, make([]byte, 1<<20))
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(want, got) {
		t.Fatalf("the logs differ: %d and %d bytes", len(want), len(got))
	}
	v, w := a.log().View(), b.log().View()
	defer v.Release()
	defer w.Release()
	// The follower learns the current epoch only once that epoch has records.
	latest, _ := v.Epochs.Latest()
	epochs := v.Epochs.Entries()
	if latest.StartOffset == v.EndOffset {
		epochs = epochs[:len(epochs)-1]
	}
	if fmt.Sprint(epochs) != fmt.Sprint(w.Epochs.Entries()) {
		t.Errorf("epochs of the leader %v, of the follower %v", epochs, w.Epochs.Entries())
	}
}

// Truncation vectors T1 to T4 and T6 to T9 produce the expected fetch sequence and identical logs. T5 needs a log
// without epochs, which Stele never has.
func TestTruncationVectors(t *testing.T) {
	for _, v := range []struct {
		id              string
		f               []epochEntry
		fEnd            int64
		l               []epochEntry
		lStart, lEnd    int64
		exchange        string
		neverTruncating bool
	}{
		{"T1", []epochEntry{{0, 0}}, 10, []epochEntry{{0, 0}, {1, 10}}, 0, 12, "fetch(10,0)", true},
		{"T2", []epochEntry{{0, 0}}, 2, []epochEntry{{0, 0}, {1, 1}}, 0, 2, "fetch(2,0) fetch(1,0)", false},
		{
			"T3", []epochEntry{{1, 0}, {3, 20}}, 30, []epochEntry{{1, 0}, {2, 15}, {4, 28}}, 0, 40,
			"fetch(30,3) fetch(20,1) fetch(15,1)", false,
		},
		{
			"T4", []epochEntry{{1, 0}, {3, 20}}, 30, []epochEntry{{5, 100}}, 100, 250,
			"fetch(30,3) latest earliest fetch(100,-1)", true,
		},
		{"T6", []epochEntry{{3, 0}}, 120, []epochEntry{{3, 0}}, 0, 90, "fetch(120,3) fetch(90,3)", false},
		{
			"T7", []epochEntry{{7, 0}, {8, 100}}, 100, []epochEntry{{7, 0}, {9, 100}}, 0, 150,
			"fetch(100,8) fetch(100,7)", true,
		},
		{"T8", []epochEntry{{0, 0}, {2, 10}, {4, 20}, {6, 30}, {8, 40}}, 50,
			[]epochEntry{{0, 0}, {1, 5}, {3, 15}, {5, 25}, {7, 35}, {9, 45}}, 0, 60,
			"fetch(50,8) fetch(40,6) fetch(30,4) fetch(20,2) fetch(10,0) fetch(5,0)", false},
		{
			"T9", []epochEntry{{1, 0}, {4, 10}, {5, 20}}, 25, []epochEntry{{1, 0}, {6, 12}}, 0, 30,
			"fetch(25,5) fetch(10,1)", false,
		},
	} {
		t.Run(v.id, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPair(t)
				p.l.history(1, v.lStart, v.lEnd, v.l...)
				p.f.history(2, 0, v.fEnd, v.f...)
				p.l.reach(1, 20)
				p.f.reach(1, 20)
				settle(5 * time.Second)
				p.same(t)
				got := p.line.exchange()
				if !strings.HasPrefix(got+" ", v.exchange+" ") {
					t.Errorf("asked: %s\n want: %s ...", got, v.exchange)
				}
				if logged := strings.Contains(p.f.logs.String(), "truncating"); logged == v.neverTruncating {
					t.Errorf("a truncation is told: %v\n%s", logged, p.f.logs)
				}
			})
		})
	}
}

// A fetch reports the follower's log end offset and completes acks=all. The follower learns the high watermark one
// fetch later.
func TestFollowerMovesTheHighWatermark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1, 2)
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		if r := p.l.produce("t", stamped(3, 1000)); r.Err != nil {
			t.Fatal(r.Err)
		}
		if hw := p.l.partition("t").Positions().HighWatermark; hw != 3 {
			t.Errorf("acknowledged at high watermark %d, want 3", hw)
		}
		settle(time.Second)
		if pos := p.f.partition("t").Positions(); pos.End != 3 || pos.HighWatermark != 3 {
			t.Errorf("the follower: %+v, want log end offset 3 and high watermark 3", pos)
		}
		p.same(t)
		// The follower also adopts the leader's log start offset.
		if err := p.l.partition("t").log().AdvanceLogStart(2, "for the test"); err != nil {
			t.Fatal(err)
		}
		settle(time.Second)
		if pos := p.f.partition("t").Positions(); pos.LogStart != 2 {
			t.Errorf("the follower's log starts at %d", pos.LogStart)
		}
	})
}

// A follower retries an unreachable leader with backoff and resumes at its offset. It leaves the ISR meanwhile and
// rejoins after catching up.
func TestFollowerComesBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1, 2)
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		p.line.setDown(errors.New("cut off"))
		settle(time.Second)
		d := p.l.m.Produce(ProduceRequest{
			Acks: 1, Timeout: time.Second, Partitions: []ProducePartition{{Topic: "t", Records: stamped(5, 1000)}},
		})
		<-d.Done()
		settle(50 * time.Second)
		shrink := <-p.l.altered
		if !slices.Equal(shrink.change.Leaving, []int32{2}) {
			t.Fatalf("asked for: %+v", shrink.change)
		}
		p.l.setISR("t", 1)
		shrink.done(partitionstate.AlterSuperseded, partitionstate.LeaderAndISR{})
		p.line.setDown(nil)
		settle(3 * time.Second)
		expand := <-p.l.altered
		if expand.change.Joining != 2 || len(expand.change.NewISR) != 2 ||
			expand.change.NewISR[1] != (partitionstate.ISRMember{ID: 2, BrokerEpoch: 20}) {
			t.Fatalf("asked for: %+v", expand.change)
		}
		p.same(t)
	})
}

// Batches that do not continue the log fail the partition until the next leader epoch, and both logs' offsets are
// logged. Corrupt batches are refetched.
func TestFollowerRejectsInvalidBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1, 2)
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		damage := 2
		p.line.tamper = func(_ FollowQuery, a *Followed) {
			if len(a.Records) > 0 && damage > 0 {
				damage--
				a.Records[len(a.Records)-1] ^= 0xff
			}
		}
		if r := p.l.produce("t", stamped(3, 1000)); r.Err != nil {
			t.Fatalf("damaged twice on the way: %v, want no error", r.Err)
		}
		p.line.mu.Lock()
		p.line.tamper = func(_ FollowQuery, a *Followed) {
			if len(a.Records) > 0 {
				record.Batch(a.Records).SetBaseOffset(1) // overlaps existing offsets
			}
		}
		p.line.mu.Unlock()
		d := p.l.m.Produce(ProduceRequest{
			Acks: 1, Timeout: time.Second, Partitions: []ProducePartition{{Topic: "t", Records: stamped(2, 5000)}},
		})
		<-d.Done()
		settle(5 * time.Second)
		if end := p.f.partition("t").Positions().End; end != 3 {
			t.Errorf("the follower ends at %d, want 3", end)
		}
		if p.f.m.Stats().Failed != 1 {
			t.Errorf("%d partitions have failed", p.f.m.Stats().Failed)
		}
		for _, logged := range []string{"replication failed", "fetched from offset 3", "1-2 epoch 0"} {
			if !strings.Contains(p.f.logs.String(), logged) {
				t.Errorf("not said: %q\n%s", logged, p.f.logs)
			}
		}
		p.line.mu.Lock()
		p.line.tamper = nil
		p.line.mu.Unlock()
		p.l.elect("t", 1)
		p.f.elect("t", 1)
		settle(5 * time.Second)
		p.same(t)
		if p.f.m.Stats().Failed != 0 {
			t.Error("it counts as failed after the next leader epoch")
		}
	})
}

// KAFKA-18723: batches with a newer leader epoch than the request's are not appended.
func TestFollowerDropsNewerEpochBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1, 2)
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		p.line.mu.Lock()
		p.line.tamper = func(_ FollowQuery, a *Followed) {
			if len(a.Records) > 0 {
				record.Batch(a.Records).SetPartitionLeaderEpoch(1)
			}
		}
		p.line.mu.Unlock()
		d := p.l.m.Produce(ProduceRequest{
			Acks: 1, Timeout: time.Second, Partitions: []ProducePartition{{Topic: "t", Records: stamped(2, 5000)}},
		})
		<-d.Done()
		settle(2 * time.Second)
		if end := p.f.partition("t").Positions().End; end != 0 {
			t.Errorf("the follower ends at %d, want 0", end)
		}
	})
}

// An empty log that begins inside of the leader's first batch takes the whole batch, from its first offset.
func TestFollowerBeginsWithAWholeBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1)
		p.l.mustProduce("t", 8)
		if err := p.l.partition("t").log().AdvanceLogStart(5, "for the test"); err != nil {
			t.Fatal(err)
		}
		p.f.create("t", 1, 2, 1)
		if err := p.f.partition("t").log().TruncateFullyAndStartAt(5, "for the test"); err != nil {
			t.Fatal(err)
		}
		wider := metadata.NewPartitionChange(topicID("t"), 0)
		wider.Replicas, wider.Directories = []int32{1, 2}, make([]kafka.UUID, 2)
		p.l.replay(wider)
		p.l.elect("t", 1)
		p.f.reach(1, p.l.partition("t").Role().LeaderEpoch)
		settle(3 * time.Second)
		if pos := p.f.partition("t").Positions(); pos.End != 8 || pos.LogStart != 5 {
			t.Errorf("the follower: %+v\n%s", pos, p.f.logs)
		}
	})
}

// T10: a follower backs off if the leader keeps returning OFFSET_OUT_OF_RANGE for an offset within its range.
func TestFollowerPausesWhenItsPositionIsInRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1, 2)
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		rejected := 0
		p.line.mu.Lock()
		p.line.tamper = func(_ FollowQuery, a *Followed) {
			if rejected < 10_000 { // bounds a busy loop
				rejected++
				*a = Followed{
					TopicID: a.TopicID, Partition: a.Partition,
					FollowResponse: partitionstate.FollowResponse{Err: partitionstate.ErrOffsetOutOfRange}, HighWatermark: -1, LogStart: -1,
				}
			}
		}
		p.line.mu.Unlock()
		d := p.l.m.Produce(ProduceRequest{
			Acks: 1, Timeout: time.Second, Partitions: []ProducePartition{{Topic: "t", Records: stamped(2, 5000)}},
		})
		<-d.Done()
		settle(10 * time.Second)
		p.line.mu.Lock()
		if rejected < 5 || rejected > 30 {
			t.Errorf("asked %d times in ten seconds", rejected)
		}
		p.line.tamper = nil
		p.line.mu.Unlock()
		settle(3 * time.Second)
		p.same(t)
	})
}

// A response validated in one leader epoch is not appended in the next, whose leader may have a different log.
func TestResponseOfAnEarlierEpochIsNotStored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1, 2)
		if res := p.l.produceAcks("t", 1, stamped(5, 1000)); res.Err != nil {
			t.Fatal(res.Err)
		}
		p.line.setDown(errors.New("cut off"))
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		follower := p.f.partition("t")
		q, ok := follower.followQuery(1)
		if !ok {
			t.Fatal("it does not follow")
		}
		records, err := p.l.partition("t").ReadLog(0, make([]byte, 1<<20))
		if err != nil {
			t.Fatal(err)
		}
		response := Followed{TopicID: q.TopicID, Partition: q.Partition, HighWatermark: 5, Records: records}
		p.f.elect("t", 1)
		for what, do := range map[string]func() (partitionstate.FollowStep, error){
			"append": func() (partitionstate.FollowStep, error) { return follower.appendFollowed(q, &response) },
			"truncate": func() (partitionstate.FollowStep, error) {
				return follower.truncateFollowed(q, partitionstate.OffsetAndEpoch{Offset: 0, Epoch: 0})
			},
			"range": func() (partitionstate.FollowStep, error) { return follower.applyRange(q, 100, 50) },
		} {
			if step, err := do(); step != partitionstate.FollowIgnore || err != nil || follower.Positions().End != 0 {
				t.Errorf("%s: step %v, %v, positions %+v", what, step, err, follower.Positions())
			}
		}
	})
}

// After an unclean election, the follower's log ends at the leader's log start offset, inside a batch. The leader no
// longer has the epochs to detect divergence, so the follower truncates fully.
func TestAFollowerThatEndsInsideTheLeadersFirstBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.f.history(2, 0, 3, epochEntry{0, 0})
		p.l.create("t", 1, 1, 2)
		p.l.setISR("t", 1)
		p.l.reach(1, 2)
		p.l.mustProduce("t", 5)
		if _, err := p.l.partition("t").deleteRecords(3); err != nil {
			t.Fatal(err)
		}
		p.f.reach(1, 2)
		settle(5 * time.Second)
		if got, want := p.f.partition("t").Positions(), p.l.partition("t").Positions(); got != want {
			t.Errorf("%+v, the leader's %+v", got, want)
		}
	})
}
