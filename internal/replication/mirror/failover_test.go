package mirror

import (
	"errors"
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/telemetry/events"
)

func (w *world) wantPromoted(want *extension.PromotedPartition) {
	w.Helper()
	if got := w.status().Promoted; !reflect.DeepEqual(got, want) {
		w.Errorf("the promotion is reported as %+v, want %+v", got, want)
	}
}

func TestAPromotionAbortsTheSourcesOpenTransactionsEvenIfItsFirstLeaderFails(t *testing.T) {
	run(t, func(w *world) {
		w.source.add(tenRecords("committed", &record.Producer{ID: 5}, true))
		w.source.add(tenRecords("open", &record.Producer{ID: 6}, true))
		w.source.add(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 5, Commit: true}, 0))
		w.mirror()
		w.brokers[2].cutOff.Store(true)
		w.setState(extension.MirrorPromoted)
		w.wantPromoted(nil) // the marker is not replicated
		w.elect(2)
		w.wantPromoted(&extension.PromotedPartition{
			End: 21, SourceEnd: -1, Aborted: []extension.AbortedTransaction{{ProducerID: 6, FirstOffset: 10}},
		})
		if pos := w.positions(2); pos.LastStable != 22 || pos.End != 22 {
			w.Errorf("the log has %+v, want one marker after the mirrored records, and no open transaction", pos)
		}
		if n := w.countEvents(events.TransactionOfMirrorSource); n != 2 {
			w.Errorf("there are %d events of an abort, want one of each leader", n)
		}

		// The next leader must leave a transaction of this cluster alone.
		w.brokers[2].cutOff.Store(false)
		w.must(w.produce(tenRecords("local", &record.Producer{ID: 1 << 52}, true)).Err)
		w.elect(1)
		if pos := w.positions(1); pos.LastStable != 22 || pos.End != 32 {
			w.Errorf("the log has %+v, want an open transaction at offset 22", pos)
		}
	})
}

func TestALeaderWhoseDiskIsFullAtThePromotionRecoversWithoutARestart(t *testing.T) {
	for name, nextLeader := range map[string]int32{"it stays the leader": 1, "another replica leads": 2} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				w.source.add(tenRecords("open", &record.Producer{ID: 6}, true))
				w.mirror()
				w.brokers[1].disk.Add(vfs.Rule{Kind: vfs.OpWrite, Count: -1})
				w.setState(extension.MirrorPromoted)
				if nextLeader != 1 {
					w.elect(nextLeader)
				}
				w.brokers[1].disk.Clear()
				w.settle()
				if pos := w.positions(1); pos.LastStable != 11 || pos.End != 11 {
					w.Errorf("broker 1 has %+v, want one committed marker after the mirrored records", pos)
				}
			})
		})
	}
}

func TestTheEndOfAPromotionIsReportedOnlyOnceNoInSyncReplicaHasMore(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(10, "a")
		w.mirror()
		w.brokers[2].cutOff.Store(true)
		w.source.writeTo(20, "a")
		w.settle()
		w.setState(extension.MirrorPromoted)
		w.wantPromoted(nil) // broker 2 has fewer records
		w.brokers[1].cutOff.Store(true)
		w.elect(2)
		w.wantPromoted(nil) // broker 1 has more, and may be elected again
		w.brokers[1].cutOff.Store(false)
		w.settle()
		w.wantPromoted(&extension.PromotedPartition{End: 10, SourceEnd: -1})
	})
}

// moveProducerIDs says that this cluster had issued the IDs below 1000 when it got its first link.
func (w *world) moveProducerIDs() {
	w.apply(metadata.ProducerIDMove{From: 1000, To: 1 << 52}.Record(), &metadata.ProducerIDsRecord{NextProducerID: 1<<52 + 1000})
}

func TestALocalProducerIsNotTakenForAMirroredOneWithItsID(t *testing.T) {
	run(t, func(w *world) {
		w.moveProducerIDs()
		for sequence := int32(0); sequence < 30; sequence += 10 {
			w.source.add(tenRecords("mirrored", &record.Producer{ID: 1, BaseSequence: sequence}, false))
		}
		w.source.add(tenRecords("mirrored", &record.Producer{ID: 2, Epoch: 9}, false))
		w.mirror()
		w.setState(extension.MirrorPromoted)
		write := func(by record.Producer, want int64) {
			w.Helper()
			if result := w.produce(tenRecords("local", &by, false)); result.Err != nil || result.BaseOffset != want {
				w.Fatalf("the batch of %+v returns %+v, want offset %d", by, result, want)
			}
		}
		write(record.Producer{ID: 1}, 40)
		w.elect(2)
		write(record.Producer{ID: 1}, 40) // a retry
		write(record.Producer{ID: 1, BaseSequence: 10}, 50)
		write(record.Producer{ID: 2}, 60)
	})
}

func TestALocalCoordinatorIsNotFencedByAMirroredMarker(t *testing.T) {
	run(t, func(w *world) {
		w.moveProducerIDs()
		w.source.add(tenRecords("mirrored", &record.Producer{ID: 1}, true))
		w.source.add(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 1, ProducerEpoch: 1, CoordinatorEpoch: 7}, 0))
		w.mirror()
		w.setState(extension.MirrorPromoted)
		w.must(w.produce(tenRecords("local", &record.Producer{ID: 1}, true)).Err)
		w.elect(2)
		w.must(w.produce(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 1, Commit: true}, 0)).Err)
	})
}

func TestAProducerOfTheSourceContinuesAfterThePromotionWithoutADuplicate(t *testing.T) {
	run(t, func(w *world) {
		w.moveProducerIDs()
		w.source.add(tenRecords("a", &record.Producer{ID: 5000}, false))
		w.mirror()
		w.setState(extension.MirrorPromoted)
		if retry := w.produce(tenRecords("a", &record.Producer{ID: 5000}, false)); retry.Err != nil || retry.BaseOffset != 0 {
			w.Errorf("the retry of a mirrored batch returns %+v, want its original offset", retry)
		}
		// Its batch 10 to 19 was lost with the source.
		err := w.produce(tenRecords("a", &record.Producer{ID: 5000, BaseSequence: 20}, false)).Err
		if !errors.Is(err, producer.ErrOutOfOrderSequence) {
			w.Errorf("a batch after a lost one returns %v, want the producer to hear of the gap", err)
		}
	})
}

// failOver makes the world an old source with the offsets up to end, of which the new source has mirrored 20.
func (w *world) failOver(end int64) {
	w.createWritable()
	for range end / 10 {
		w.must(w.produce(tenRecords("old", nil, false)).Err)
	}
	for _, b := range w.batches(1)[:2] {
		w.source.add(b)
	}
	w.elect(1) // so that the log ends with an epoch that has no record
	w.source.elect(50_000)
}

func TestAFailbackCopiesOnlyTheDifferenceAndKeepsTheTail(t *testing.T) {
	run(t, func(w *world) {
		w.failOver(50)
		w.source.writeTo(40, "new")
		w.setState(extension.MirrorRewinding)
		w.wantCaughtUp()
		w.wantDiscarded(20, 50)
		// The last common batch is fetched too, for the comparison.
		if most := 3 * len(w.source.batches[0]); w.source.fetchedBytes > most {
			w.Errorf("%d bytes were fetched, want at most %d", w.source.fetchedBytes, most)
		}
		w.want("a fetch during the rewinding", w.consume(30, 0), partitionstate.ErrRewinding.Error())
		w.want("a validation during the rewinding", w.validate(0), partitionstate.ErrRewinding.Error())
		w.setState(extension.MirrorFollowing)
		w.want("a consumer of the tail", w.consume(30, 0), "diverges at 20")
	})
}

func TestAFailbackWithoutATailContinuesInTheLastCommonEpoch(t *testing.T) {
	run(t, func(w *world) {
		w.failOver(20)
		w.setState(extension.MirrorRewinding)
		w.wantCaughtUp()
		if kept, s := w.leader().replicas.Discarded(), w.status(); len(kept) > 0 || !s.Rewound {
			w.Errorf("the leader keeps %+v and has the status %+v, want nothing discarded, and the rewinding done", kept, s)
		}
	})
}

func TestTheWaitBeforeARewindingIsAnErrorOnlyIfItLasts(t *testing.T) {
	var p partition
	cause := &failure{detail: "the source lacks the epoch of the promotion", mayBeStale: true, endsInRewind: true}
	for _, elapsed := range []time.Duration{0, staleFor, reportAfter} {
		p.attempts.task = &task{}
		p.release(p.attempts.task, cause, time.Unix(1, 0).Add(elapsed))
		if got, wantsError := p.attempts.lastError, elapsed == reportAfter; (got != "") != wantsError {
			t.Errorf("after %v the error is %q, want an error: %t", elapsed, got, wantsError)
		}
	}
}

func TestARewindingWaitsForTheInSyncFollowers(t *testing.T) {
	run(t, func(w *world) {
		w.failOver(50)
		w.source.writeTo(40, "new")
		w.brokers[2].cutOff.Store(true)
		w.setState(extension.MirrorRewinding)
		w.pass(10 * time.Second)
		// The follower's last known offset is 50, which must not commit the records that replace its tail.
		if s, pos := w.status(), w.positions(1); s.Rewound || pos.End != 20 || pos.HighWatermark != 20 {
			w.Errorf("the leader has %+v and the status %+v, want it to wait at offset 20", pos, s)
		}
		w.brokers[2].cutOff.Store(false)
		w.settle()
		w.wantCaughtUp()
		if !w.status().Rewound {
			w.Errorf("the status is %+v, want it to be rewound", w.status())
		}
	})
}

func TestAFailbackLowersALogStartOffsetThatIsInTheLostTail(t *testing.T) {
	run(t, func(w *world) {
		w.failOver(50)
		for _, b := range w.brokers {
			l, _ := b.dirs.Log("t", 0)
			w.must(l.AdvanceLogStart(40, "DeleteRecords"))
		}
		w.source.writeTo(60, "new")
		w.setState(extension.MirrorRewinding)
		w.wantLog(w.source.batches[2:])
	})
}

func TestAPositionInTheLostTailIsInvalidBeforeTheMirrorHasTheNextEpoch(t *testing.T) {
	run(t, func(w *world) {
		w.failOver(50)
		w.source.writeTo(60, "new")
		w.link.BytesPerSecond = 1 // so that only the last common batch is fetched
		w.setState(extension.MirrorRewinding)
		w.want("the log end", fmt.Sprint(w.positions(1).End), "20")
		w.setState(extension.MirrorFollowing)
		w.want("validating the old epoch", w.validate(0), "0 ends at 20")
	})
}

func TestAPositionInAnEpochOfTheLostTailIsInvalidAlthoughNothingIsWrittenAnyMore(t *testing.T) {
	run(t, func(w *world) {
		w.failOver(50)
		w.setState(extension.MirrorRewinding)
		w.setState(extension.MirrorFollowing)
		w.want("an epoch that only this cluster had", w.validate(1), "0 ends at 20")
		w.want("the source's current epoch", w.validate(50_000), partitionstate.ErrAheadOfMirror.Error())
	})
}
