package consumer

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// inEveryProtocol runs a test once for each way in which a member rebalances.
func inEveryProtocol(t *testing.T, test func(t *testing.T, v *virtualCluster, protocol func(*Options))) {
	protocols := map[string]func(*Options){"eager": eager, "cooperative": cooperative, "KIP-848": serverSide}
	for name, protocol := range protocols {
		virtually(t, name, func(t *testing.T, v *virtualCluster) { test(t, v, protocol) })
	}
}

func shortIntervals(o *Options) {
	o.MaxPollInterval, o.AutoCommitInterval = 10*time.Second, 5*time.Second
}

// removeMember makes the next heartbeat fail as after a session timeout.
func (v *virtualCluster) removeMember() {
	v.fail(kmsg.Heartbeat, codeUnknownMemberID)
	v.fail(kmsg.ConsumerGroupHeartbeat, codeUnknownMemberID)
}

func (v *virtualCluster) store(partition int32, offset int64, epoch int32) {
	v.locked(func() { v.scriptedCluster.commits[partition] = scriptedCommit{offset, epoch, ""} })
}

func TestSlowLoopStaysInTheGroupAndCommitsItsProgress(t *testing.T) {
	inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
		v.assigned = []int32{0}
		v.grow(0, 60)
		v.subscribe(protocol, shortIntervals)
		next := int64(0)
		for r, err := range v.Records(v.within(2 * time.Minute)) {
			v.ok(err)
			v.idle(time.Second)
			if committed := v.stored(0).offset; r.Offset != next || committed > next || committed < next-6 {
				t.Fatalf("got offset %d with the commit at %d; want offset %d, and a commit shortly before it",
					r.Offset, committed, next)
			}
			next++
		}
		v.want("records and rebalances", []int64{next, v.Stats().Rebalances}, "[60 1]")
	})
}

func TestSlowLoopOverBatchesStaysInTheGroup(t *testing.T) {
	inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
		v.assigned = []int32{0}
		v.subscribe(protocol, shortIntervals)
		f, err := v.Poll(v.within(time.Minute))
		v.ok(err)
		for b := range f.Batches() {
			for range b.Records() {
				v.idle(8 * time.Second)
			}
		}
		v.want("position", v.position(tp0), "10@5")
	})
}

// The coordinator removes a member that does not give up its partitions within max.poll.interval.ms.
func TestSlowLoopOverAFetchDoesNotDelayARebalance(t *testing.T) {
	inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
		v.assigned = []int32{0}
		v.subscribe(protocol)
		f, err := v.Poll(v.within(time.Minute))
		v.ok(err)
		synctest.Wait() // or the heartbeat that acknowledges the first assignment could already get the next one
		v.reassign()
		for range f.Records() {
			v.idle(2 * time.Second)
		}
		v.wantRecords(time.Second, 0)
		v.want("the commit at the first record after the heartbeat", v.stored(0).offset, "2")
	})
}

// In each case the member has read t-0 up to 10@5, and the group's commit is 4@5.
func TestMovesByTheGroupAreAnnouncedBeforeTheNextRecord(t *testing.T) {
	awayWhile := func(meanwhile func(*virtualCluster)) func(*virtualCluster) {
		return func(v *virtualCluster) {
			v.reassign()
			v.wantRecords(4*time.Second, 0)
			meanwhile(v)
			v.reassign(0)
		}
	}
	for name, c := range map[string]struct {
		cause        func(*virtualCluster)
		next, events string
	}{
		"lost session": {(*virtualCluster).removeMember, "[0:4]", "moved from 10@5 to 4@5: session-lost, 6 repeated"},
		"stuck program": {
			func(v *virtualCluster) { v.idle(6 * time.Minute) },
			"[0:4]", "moved from 10@5 to 4@5: poll-interval-exceeded, 6 repeated",
		},
		"lost session without a commit": {
			func(v *virtualCluster) { v.store(0, -1, -1); v.removeMember() },
			"[0:0]", "moved from 10@5 to 0@5: no-committed-offset, log [0, 20), 10 repeated",
		},
		"lost session and retention": {
			func(v *virtualCluster) { v.set(func() { v.logs[0].start = 7 }); v.removeMember() },
			"[0:7]", "moved from 10@5 to 4@5: session-lost, 6 repeated; " +
				"moved from 4@5 to 7@5: below-log-start, log [7, 20), 3 skipped",
		},
		"another member has read on": {
			awayWhile(func(v *virtualCluster) { v.store(0, 15, 5) }),
			"[0:15]", "moved from 10@5 to 15@5: reassigned, 5 committed by others",
		},
		"offsets were reset": {
			awayWhile(func(v *virtualCluster) { v.store(0, 1, -1) }),
			"[0:1]", "moved from 10@5 to 1: reassigned, 9 repeated",
		},
		"same offset in another history": {
			awayWhile(func(v *virtualCluster) {
				v.set(func() { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 7}}, 10) })
				v.store(0, 10, 6)
			}),
			"[0:10]", "moved from 10@5 to 10@6: reassigned",
		},
		"no move": {awayWhile(func(*virtualCluster) {}), "[0:10]", ""},
	} {
		t.Run(name, func(t *testing.T) {
			inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
				v.assigned = []int32{0}
				v.store(0, 4, 5)
				v.subscribe(protocol)
				v.wantRecords(time.Second, 6)
				c.cause(v)
				v.idle(4 * time.Second)
				v.grow(0, 20)
				v.want("next record", v.take(1), c.next)
				v.want("events", v.resets(), c.events)
			})
		})
	}
}

func TestMoveByAssigningAgainIsAnnounced(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.store(0, 4, 5)
		v.assign(nil, tp0)
		v.take(3)
		v.ok(errors.Join(v.Assign(), v.Assign(tp0)))
		v.take(1)
		v.want("events", v.resets(), "moved from 7@5 to 4@5: reassigned, 3 repeated")
	})
}

func TestRecordsEndsAtOnceWithItsContext(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assigned = []int32{0}
		v.subscribe()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for r := range v.Records(ctx) {
			if r.Offset == 3 {
				cancel()
			}
		}
		v.ok(v.Close(t.Context()))
		v.want("commit", v.stored(0), "{4 5 epoch=consumed}")
	})
}

func TestRecordWhoseLoopPanicsIsNotCommitted(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assigned, v.logs[0].entries = []int32{0}, []epochEntry{{2, 0}, {5, 3}}
		v.subscribe()
		defer func() {
			v.want("panic", recover(), "bad record")
			v.ok(v.Close(t.Context()))
			v.want("commit, with the epoch of the record before", v.stored(0), "{3 2 }")
		}()
		for r := range v.Records(t.Context()) {
			if r.Offset == 3 {
				panic("bad record")
			}
		}
	})
}

func TestAddedPartitionIsReadFromItsStartWithResetLatest(t *testing.T) {
	inEveryProtocol(t, func(t *testing.T, v *virtualCluster, protocol func(*Options)) {
		v.assigned, v.logs = []int32{0}, v.logs[:1]
		v.subscribe(protocol, func(o *Options) { o.Reset = ResetLatest })
		v.wantRecords(time.Second, 0)
		v.want("the start at the end is committed at once", v.stored(0).offset, "10")
		v.set(func() { v.logs = v.logs[:2] })
		v.reassign(0, 1)
		v.wantRecords(5*time.Second, 10)
	})
}

func TestGroupOfAnotherTypeStopsTheConsumer(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.fail(kmsg.ConsumerGroupHeartbeat, int16(CodeGroupIDNotFound))
		v.subscribe(serverSide)
		_, err := v.Poll(v.within(time.Minute))
		wantError[*FatalError](t, err, CodeGroupIDNotFound)
	})
}

func TestCloseDuringACooperativeRebalanceCommitsInTheNewGeneration(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.joinAndRead(cooperative)
		v.fail(kmsg.SyncGroup, codeTimedOut, codeTimedOut)
		edit(v, func(req *kmsg.OffsetCommitRequest, resp *kmsg.OffsetCommitResponse) {
			if req.Generation != v.generation {
				resp.Topics[0].Partitions[0].ErrorCode = codeIllegalGeneration
			}
		})
		v.reassign(0, 1)
		v.idle(2010 * ms)
		v.ok(v.Close(t.Context()))
	})
}

func TestSeekToABareOffsetFindsItsEpoch(t *testing.T) {
	for offset, want := range map[int64]int32{1: -1, 2: 0, 3: 0, 4: 2, 6: 2, 7: 3, 10: 3, 11: -1} {
		virtually(t, fmt.Sprint(offset), func(t *testing.T, v *virtualCluster) {
			v.logs[0].start, v.logs[0].entries = 2, []epochEntry{{0, 2}, {2, 3}, {3, 6}, {5, 10}}
			v.assign(nil, tp0)
			v.Pause(tp0)
			v.ok(v.Seek(tp0, Position{Offset: offset}))
			v.ok(v.Commit(t.Context()))
			v.want("commit", v.stored(0), fmt.Sprintf("{%d %d }", offset, want))
			v.want("transient errors", v.Stats().Transient, "0")
		})
	}
}

func TestTruncationBelowASoughtOffsetIsDetected(t *testing.T) {
	virtually(t, "", func(t *testing.T, v *virtualCluster) {
		v.assign(nil, tp0)
		v.ok(v.Seek(tp0, Position{Offset: 10}))
		v.wantRecords(time.Second, 0)
		v.set(func() { v.logs[0].elect(2, 6, []epochEntry{{5, 0}, {6, 7}}, 20) })
		v.want("next record", v.take(1), "[0:7]")
	})
}
