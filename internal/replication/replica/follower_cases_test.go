package replica

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// reopen closes the node cleanly, calls before, and reopens it on the same disk.
func (n *node) reopen(before func(), with ...func(*Options)) {
	n.t.Helper()
	if err := n.m.Close(n.t.Context(), -1); err != nil {
		n.t.Fatal(err)
	}
	if before != nil {
		before()
	}
	n.start(with...)
	n.m.Apply(n.img, nil)
}

// truncations returns the node's logged truncations, as from->to.
func (n *node) truncations() (all []string) {
	for line := range strings.SplitSeq(n.logs.String(), "\n") {
		from, to, leader := 0, 0, ""
		at := strings.Index(line, " from=")
		if !strings.Contains(line, "truncating to match") || at < 0 {
			continue
		}
		if _, err := fmt.Sscanf(line[at+1:], "from=%d to=%d", &from, &to); err != nil {
			n.t.Fatalf("%v in %s", err, line)
		}
		for _, field := range []string{
			"lastEpoch=", "leadersEpoch=", "leadersEndOffset=", "highWatermark=", "leaderEpoch=",
		} {
			if !strings.Contains(line, field) {
				n.t.Errorf("no %s in %s", field, line)
			}
		}
		all = append(all, fmt.Sprintf("%d->%d%s", from, to, leader))
	}
	return all
}

// crafted replicates between a follower and a leader with the given epochs until their logs match.
func crafted(t *testing.T, f []epochEntry, fEnd int64, l []epochEntry, lEnd int64, check func(p *pair)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.history(1, 0, lEnd, l...)
		p.f.history(2, 0, fEnd, f...)
		p.l.reach(1, 20)
		p.f.reach(1, 20)
		settle(5 * time.Second)
		p.same(t)
		check(p)
	})
}

// A leader rebuilds its lost epoch checkpoint from the log. A follower that diverges at offset 50 truncates
// there and ends up byte-identical.
func TestLeaderRebuildsItsLostEpochCheckpoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.history(1, 0, 80, epochEntry{0, 0}, epochEntry{3, 50})
		p.f.history(2, 0, 70, epochEntry{0, 0}, epochEntry{2, 50})
		p.l.reopen(func() {
			if err := p.l.fs.Remove("/data/t-0/" + leaderepoch.CheckpointName); err != nil {
				t.Fatal(err)
			}
		})
		p.l.reach(1, 4)
		p.f.reach(1, 4)
		settle(5 * time.Second)
		p.same(t)
		if cuts := p.f.truncations(); !slices.Equal(cuts, []string{"70->50"}) {
			t.Errorf("cuts: %v\n%s", cuts, p.f.logs)
		}
	})
}

// A restarted follower does not truncate to its high watermark; divergence is detected by epoch.
func TestNothingIsTruncatedToTheHighWatermark(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.history(1, 0, 10, epochEntry{0, 0})
		p.f.history(2, 0, 10, epochEntry{0, 0})
		p.f.reopen(func() {
			if err := vfs.WriteFileAtomic(p.f.fs, "/data/replication-offset-checkpoint",
				[]byte("0\n1\nt 0 7\n")); err != nil {
				t.Fatal(err)
			}
			p.f.logs.all = nil
		}, func(o *Options) {
			o.BrokerID = 2
			o.Leader = func(int32) Leader { return p.line }
		})
		if pos := p.f.partition("t").Positions(); pos.HighWatermark != 7 || pos.End != 10 {
			t.Fatalf("after the restart: %+v, want high watermark 7 and log end offset 10", pos)
		}
		p.l.reach(1, 20)
		p.f.reach(1, 20)
		settle(3 * time.Second)
		p.same(t)
		if strings.Contains(p.f.logs.String(), "truncat") {
			t.Errorf("something was cut:\n%s", p.f.logs)
		}
		if requested := p.line.exchange(); !strings.HasPrefix(requested, "fetch(10,0)") {
			t.Errorf("asked: %s", requested)
		}
	})
}

// A follower truncates to 20 and then 15, logs the offsets and epochs, and then matches the leader.
func TestFollowerTruncatesTwiceToMatchTheLeader(t *testing.T) {
	crafted(t, []epochEntry{{1, 0}, {3, 20}}, 30, []epochEntry{{1, 0}, {2, 15}, {4, 28}}, 40, func(p *pair) {
		if cuts := p.f.truncations(); !slices.Equal(cuts, []string{"30->20", "20->15"}) {
			t.Errorf("cuts: %v\n%s", cuts, p.f.logs)
		}
	})
}

// The follower's empty epoch is removed from its checkpoint, and no records are truncated.
func TestAnEmptyEpochVanishes(t *testing.T) {
	crafted(t, []epochEntry{{7, 0}, {8, 100}}, 100, []epochEntry{{7, 0}, {9, 100}}, 150, func(p *pair) {
		if cuts := p.f.truncations(); len(cuts) > 0 {
			t.Errorf("cuts: %v", cuts)
		}
		held, err := vfs.ReadFile(p.f.fs, "/data/t-0/"+leaderepoch.CheckpointName)
		if err != nil || string(held) != "0\n2\n7 0\n9 100\n" {
			t.Errorf("the follower's checkpoint: %q, %v", held, err)
		}
	})
}

// With interleaved epochs, the follower truncates five times and then matches the leader.
func TestFollowerTruncatesThroughInterleavedEpochs(t *testing.T) {
	crafted(t, []epochEntry{{0, 0}, {2, 10}, {4, 20}, {6, 30}, {8, 40}}, 50,
		[]epochEntry{{0, 0}, {1, 5}, {3, 15}, {5, 25}, {7, 35}, {9, 45}}, 60, func(p *pair) {
			if cuts := p.f.truncations(); !slices.Equal(cuts,
				[]string{"50->40", "40->30", "30->20", "20->10", "10->5"}) {
				t.Errorf("cuts: %v\n%s", cuts, p.f.logs)
			}
		})
}

// If epoch 1 ends at 12 on the leader and at 10 on the follower, the follower truncates to 10.
func TestFollowerTruncatesToTheLowerEndOfAnEpoch(t *testing.T) {
	crafted(t, []epochEntry{{1, 0}, {4, 10}, {5, 20}}, 25, []epochEntry{{1, 0}, {6, 12}}, 30, func(p *pair) {
		if cuts := p.f.truncations(); !slices.Equal(cuts, []string{"25->10"}) {
			t.Errorf("cuts: %v\n%s", cuts, p.f.logs)
		}
	})
}

// A follower that was away while everything below 100 was deleted starts empty at 100, with that as its log
// start, and catches up.
func TestFollowerStartsOverWhereTheLeaderBegins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.history(1, 100, 250, epochEntry{5, 100})
		p.f.history(2, 0, 30, epochEntry{1, 0}, epochEntry{3, 20})
		p.l.reach(1, 20)
		p.f.reach(1, 20)
		settle(5 * time.Second)
		p.same(t)
		if pos := p.f.partition("t").Positions(); pos.LogStart != 100 || pos.End != 250 {
			t.Errorf("the follower: %+v, want log start offset 100 and log end offset 250", pos)
		}
		if !strings.Contains(p.f.logs.String(), "resetting the log") ||
			!strings.Contains(p.f.logs.String(), "from=30 to=100") {
			t.Errorf("not told:\n%s", p.f.logs)
		}
	})
}

// tamperNext applies f to responses with records for as long as f returns true.
func (l *fakeLeader) tamperNext(f func(a *Followed) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.tamper = func(_ FollowQuery, a *Followed) {
		if len(a.Records) > 0 && f != nil && !f(a) {
			f = nil
		}
	}
}

// chain builds batches of ten records, by base offset and leader epoch.
func chain(at ...[2]int64) (all []byte) {
	for _, b := range at {
		one := record.Batch(stamped(10, 1000))
		one.SetBaseOffset(b[0])
		one.SetPartitionLeaderEpoch(int32(b[1]))
		all = append(all, one...)
	}
	return all
}

// A fetch in epoch 5 returns batches of epochs 5, 5 and 6. The follower drops the last and ends at 120
// (KAFKA-18723).
func TestBatchesOfALaterEpochAreNotAppended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.history(1, 0, 100, epochEntry{5, 0})
		p.f.history(2, 0, 100, epochEntry{5, 0})
		p.line.setDown(errors.New("not yet"))
		p.l.elect("t", 1)
		p.f.elect("t", 1)
		e := int64(p.f.partition("t").Role().LeaderEpoch)
		p.line.tamperNext(func(a *Followed) bool {
			a.Records = chain([2]int64{100, e}, [2]int64{110, e}, [2]int64{120, e + 1})
			p.line.down = errors.New("has said what it had to say")
			return false
		})
		p.line.setDown(nil)
		if r := p.l.produceAcks("t", 1, stamped(1, 1)); r.Err != nil {
			t.Fatal(r.Err)
		}
		settle(3 * time.Second)
		if pos := p.f.partition("t").Positions(); pos.End != 120 {
			t.Errorf("the follower ends at %d, want 120\n%s", pos.End, p.f.logs)
		}
		if n := p.f.m.Stats().Failed; n != 0 {
			t.Errorf("%d partitions have failed, want 0", n)
		}
	})
}

// Overlapping offsets are not stored, and fail only that partition until the next leader epoch.
func TestOverlappingOffsetsFailOnePartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		for _, n := range []*node{p.l, p.f} {
			n.create("t", 1, 1, 2)
			n.create("other", 1, 1, 2)
		}
		settle(time.Second)
		p.line.tamperNext(func(a *Followed) bool {
			if a.TopicID != topicID("t") {
				return true
			}
			a.Records = chain([2]int64{0, 0}, [2]int64{9, 0})
			return true
		})
		for _, topic := range []string{"t", "other"} {
			if r := p.l.produceAcks(topic, 1, stamped(5, 1000)); r.Err != nil {
				t.Fatal(r.Err)
			}
		}
		settle(3 * time.Second)
		if end := p.f.partition("t").Positions().End; end != 0 {
			t.Errorf("the follower ends at %d, want 0", end)
		}
		if n := p.f.m.Stats().Failed; n != 1 {
			t.Errorf("%d partitions have failed, want 1", n)
		}
		if end := p.f.partition("other").Positions().End; end != 5 {
			t.Errorf("the other partition ends at %d, want 5", end)
		}
		p.line.tamperNext(nil)
		p.l.elect("t", 1)
		p.f.elect("t", 1)
		settle(3 * time.Second)
		p.same(t)
		if n := p.f.m.Stats().Failed; n != 0 {
			t.Errorf("%d partitions have failed after the next leader epoch, want 0", n)
		}
	})
}

// A batch with a bad CRC is not stored, and is refetched after a backoff.
func TestABadCRCIsRefetched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1, 2)
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		bad := 0
		p.line.tamperNext(func(a *Followed) bool {
			bad++
			a.Records[len(a.Records)-1] ^= 0xff
			return true
		})
		if r := p.l.produceAcks("t", 1, stamped(5, 1000)); r.Err != nil {
			t.Fatal(r.Err)
		}
		settle(10 * time.Second)
		p.line.mu.Lock()
		requested := bad
		p.line.mu.Unlock()
		if requested < 8 || requested > 20 {
			t.Errorf("asked %d times in ten seconds: want a pause that grows to a second", requested)
		}
		if pos := p.f.partition("t").Positions(); pos.End != 0 || p.f.m.Stats().Failed != 0 {
			t.Errorf("the follower: %+v, %d failed", pos, p.f.m.Stats().Failed)
		}
		p.line.tamperNext(nil)
		settle(3 * time.Second)
		p.same(t)
	})
}

// A leader append panics after writing its bytes. A concurrent follower sees no duplicate offsets, stays in
// sync and ends with an identical log.
func TestAPanicInAnAppendReachesNoFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		fault := vfs.NewFault(p.l.fs)
		p.l.files = fault
		p.l.reopen(nil)
		p.l.register(1, 2)
		p.l.create("t", 1, 1, 2)
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		rejected := 0
		for i := range 30 {
			if i%3 == 1 {
				fault.Add(vfs.Rule{
					Kind: vfs.OpWrite, Name: "t-0/00000000000000000000.log", Panic: true,
					Short: []int{0, 60, len(stamped(7, 0))}[i/3%3],
				})
			}
			if r := p.l.produce("t", stamped(7, int64(1000*i))); r.Err != nil {
				rejected++
			}
			fault.Clear()
			// Check now, as a crash would: the next append would overwrite any leftover bytes.
			if held, err := vfs.ReadFile(p.l.fs, "/data/t-0/00000000000000000000.log"); err != nil ||
				len(held) != (i+1-rejected)*len(stamped(7, 0)) {
				t.Fatalf("after %d appends, of which %d were rejected, the segment has %d bytes: %v", i+1, rejected,
					len(held), err)
			}
		}
		if rejected != 10 {
			t.Errorf("%d of 30 appends were rejected, want 10", rejected)
		}
		settle(2 * time.Second)
		p.same(t)
		if end := p.f.partition("t").Positions().End; end != 140 {
			t.Errorf("the follower ends at %d, want 140", end)
		}
		if p.f.m.Stats().Failed != 0 || len(p.l.partition("t").Role().ISR) != 2 {
			t.Errorf("%d failed, in sync: %v", p.f.m.Stats().Failed, p.l.partition("t").Role().ISR)
		}
		if p.l.partition("t").Err() != nil || p.l.m.Stats().Offline != 0 {
			t.Errorf("the leader: %v", p.l.partition("t").Err())
		}
	})
}

// A decreasing epoch is rejected like a wrong offset. The log message describes the request, the response and the local
// log.
func TestMismatchErrorDescribesBothLogs(t *testing.T) {
	for name, c := range map[string]struct {
		send   [][2]int64
		logged []string
	}{
		"epoch": {
			[][2]int64{{10, 2}, {20, 1}}, []string{
				"leader sent", "10-19 epoch 2", "20-29 epoch 1", "end offset 10", "2:0",
			},
		},
		"offset": {
			[][2]int64{{10, 2}, {15, 2}}, []string{
				"leader sent", "10-19 epoch 2", "15-24 epoch 2", "end offset 10", "high watermark",
			},
		},
		"below": {[][2]int64{{5, 2}}, []string{"fetched from offset 10", "5-14 epoch 2", "end offset 10"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newPair(t)
				p.l.history(1, 0, 10, epochEntry{2, 0})
				p.f.history(2, 0, 10, epochEntry{2, 0})
				p.line.tamperNext(func(a *Followed) bool { a.Records = chain(c.send...); return true })
				p.l.reach(1, 4)
				p.f.reach(1, 4)
				if r := p.l.produceAcks("t", 1, stamped(1, 1)); r.Err != nil {
					t.Fatal(r.Err)
				}
				settle(time.Second)
				if n := p.f.m.Stats().Failed; n != 1 || p.f.partition("t").Positions().End != 10 {
					t.Errorf("%d failed, %+v", n, p.f.partition("t").Positions())
				}
				for _, logged := range append(c.logged, "replication failed") {
					if !strings.Contains(p.f.logs.String(), logged) {
						t.Errorf("not said: %q\n%s", logged, p.f.logs)
					}
				}
			})
		})
	}
}

// A follower that restarts with an empty disk is proposed for the ISR only after catching up.
// Fetches with its old broker epoch are ignored.
func TestAnEmptyFollowerIsProposedWhenItHasCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.create("t", 1, 1, 2)
		if r := p.l.produceAcks("t", 1, stamped(50, 1000)); r.Err != nil {
			t.Fatal(r.Err)
		}
		settle(40 * time.Second)
		(<-p.l.altered).done(partitionstate.AlterSuperseded, partitionstate.LeaderAndISR{})
		p.l.setISR("t", 1)
		p.l.replay(&metadata.RegisterBrokerRecord{BrokerID: 2, BrokerEpoch: 55})
		if hw := p.l.partition("t").Positions().HighWatermark; hw != 50 {
			t.Fatalf("high watermark %d, want 50", hw)
		}
		old := consume(50, -1, p.l.partition("t").Role().LeaderEpoch)
		old.ReplicaID, old.ReplicaEpoch = 2, 20
		if got := p.l.fetch(old); got != "NOT_LEADER_OR_FOLLOWER" {
			t.Errorf("a fetch of the old process: %s, want NOT_LEADER_OR_FOLLOWER", got)
		}
		young := old
		young.ReplicaEpoch = 55
		for _, at := range []int64{0, 25} {
			young.Partitions = slices.Clone(young.Partitions)
			young.Partitions[0].FetchOffset = at
			p.l.fetch(young)
			select {
			case a := <-p.l.altered:
				t.Fatalf("proposed at %d: %+v", at, a.change)
			default:
			}
		}
		young.Partitions[0].FetchOffset = 50
		p.l.fetch(young)
		a := <-p.l.altered
		if a.change.Joining != 2 || !slices.Contains(a.change.NewISR, partitionstate.ISRMember{ID: 2, BrokerEpoch: 55}) {
			t.Errorf("proposed: %+v", a.change)
		}
	})
}

// A follower shows a consumer nothing above its own high watermark, though it has more.
func TestAFollowerServesBelowItsHighWatermark(t *testing.T) {
	crafted(t, []epochEntry{{0, 0}}, 10, []epochEntry{{0, 0}}, 10, func(p *pair) {
		p.line.tamperNext(func(*Followed) bool {
			p.line.down = errors.New("the next answer would bring the high watermark")
			return false
		})
		p.l.produceAcks("t", 1, stamped(5, 1000))
		settle(time.Second)
		if got, pos := p.f.fetch(consume(9, -1, -1)), p.f.partition("t").Positions(); got != "[9-9 e0]" ||
			pos.End != 15 {
			t.Errorf("%s of %+v", got, pos)
		}
	})
}

// DeleteRecords completes only after the follower has adopted the leader's log start offset.
func TestAFollowerTakesTheLogStart(t *testing.T) {
	crafted(t, []epochEntry{{0, 0}}, 80, []epochEntry{{0, 0}}, 80, func(p *pair) {
		if r, pos := p.l.deleteTo(50), p.f.partition("t").Positions(); r.Err != nil || r.LowWatermark != 50 ||
			pos.LogStart != 50 {
			t.Errorf("%+v, the follower has %+v", r, pos)
		}
	})
}

// A diverging response only truncates; its high watermark and log start offset are ignored.
func TestADivergingResponseOnlyTruncates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.l.history(1, 0, 80, epochEntry{0, 0}, epochEntry{3, 50})
		p.f.history(2, 0, 70, epochEntry{0, 0}, epochEntry{2, 50})
		p.line.tamper = func(_ FollowQuery, a *Followed) {
			a.HighWatermark, a.LogStart, p.line.down = 40, 30, errors.New("one answer is all")
		}
		p.l.reach(1, 4)
		p.f.reach(1, 4)
		settle(time.Second)
		if pos := p.f.partition("t").Positions(); pos.End != 50 || pos.HighWatermark != 0 || pos.LogStart != 0 {
			t.Errorf("the offsets are %+v, want log end offset 50 and high watermark 0 and log start offset 0", pos)
		}
	})
}

// An out-of-range follower that gets -1 as the leader's end offset does not truncate, and retries about once a
// second.
func TestAFollowerWaitsForAKnownOffset(t *testing.T) {
	crafted(t, []epochEntry{{0, 0}}, 20, []epochEntry{{0, 0}}, 20, func(p *pair) {
		p.line.mu.Lock()
		p.line.unknownOffsets = true
		p.line.tamper = func(_ FollowQuery, a *Followed) { a.Err = &partitionstate.OffsetOutOfRangeError{} }
		p.line.mu.Unlock()
		settle(20 * time.Second)
		requested := strings.Count(p.line.exchange(), "latest")
		if pos := p.f.partition("t").Positions(); pos.End != 20 || pos.LogStart != 0 || p.f.m.Stats().Failed != 0 ||
			requested < 8 || requested > 25 {
			t.Errorf("%+v after %d questions", pos, requested)
		}
	})
}

// A partitioned leader never acknowledges acks=all. On becoming a follower, it truncates its acks=1 records and counts
// them as lost.
func TestPartitionedLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		old, next := p.f, p.l
		old.create("t", 1, 2, 1)
		next.create("t", 1, 2, 1)
		now := time.Now().UnixMilli()
		if r := old.produceAcks("t", 1, stamped(5, now)); r.Err != nil {
			t.Fatal(r.Err)
		}
		waiting := old.m.Produce(ProduceRequest{
			Acks: -1, Timeout: time.Hour, Partitions: []ProducePartition{{Topic: "t", Records: stamped(2, now)}},
		})
		<-old.altered // its ISR shrink gets no response
		settle(time.Minute)
		next.elect("t", 1)
		next.produceAcks("t", 1, stamped(10, now))
		old.elect("t", 1)
		<-waiting.Done()
		settle(time.Second)
		p.same(t)
		if r, counts := waiting.Results()[0], old.m.counters.Counts(); kind(r.Err) != "NOT_LEADER_OR_FOLLOWER" ||
			counts.TruncatedUncommitted != 7 || !slices.Equal(old.truncations(), []string{"7->0"}) {
			t.Errorf("acks=all: %v; cuts %v, %+v", r.Err, old.truncations(), counts)
		}
	})
}

// With num.replica.fetchers=3 the partitions of one leader are copied over three connections.
func TestSeveralFetchersOfOneLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		connections := make(chan struct{}, 100)
		p.f.reopen(nil, func(o *Options) {
			o.BrokerID, o.Fetchers = 2, func(*metadata.Image) int { return 3 }
			o.Leader = func(int32) Leader { connections <- struct{}{}; return p.line }
		})
		for i := range 12 {
			topic := fmt.Sprint("t", i)
			p.l.create(topic, 1, 1, 2)
			p.f.create(topic, 1, 1, 2)
			p.l.mustProduce(topic, 3)
		}
		if len(connections) != 3 {
			t.Errorf("%d connections, want 3", len(connections))
		}
	})
}
