package mirror

import (
	"errors"
	"fmt"
	"math"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/metrics"
)

func TestBatchesArriveUnchangedThroughLeaderChangesOnBothSides(t *testing.T) {
	for name, isOld := range map[string]bool{"with sessions and topic IDs": false, "without them": true} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				w.source.isOld = isOld
				w.source.writeTo(30, "a")
				w.source.elect(4)
				w.source.writeTo(50, "a")
				w.mirror()
				w.wantCaughtUp()
				w.elect(2)
				w.source.writeTo(60, "a")
				w.source.elect(5)
				w.source.writeTo(80, "a")
				w.settle()
				w.wantCaughtUp()
				if epoch := w.status().SourceEpoch; epoch != 5 {
					w.Errorf("the source's epoch is reported as %d, want 5", epoch)
				}
			})
		})
	}
}

func TestRecordsAreCommittedWithoutWaitingForATimerOrANewSession(t *testing.T) {
	run(t, func(w *world) {
		w.mirror()
		sessions := w.source.fullFetches
		for end := int64(10); end <= 50; end += 10 {
			w.source.writeTo(end, "a")
			w.pass(time.Millisecond)
			if got := w.status().HighWatermark; got != end {
				w.Fatalf("the high watermark is %d after a millisecond, want %d", got, end)
			}
			w.pass(time.Second)
		}
		if w.source.fullFetches != sessions {
			w.Errorf("%d fetches have listed all partitions, want none", w.source.fullFetches-sessions)
		}
	})
}

func TestAFollowerThatHasCopiedMoreThanItsNewLeaderTruncates(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(20, "a")
		w.mirror()
		w.brokers[2].cutOff.Store(true)
		w.source.writeTo(30, "a")
		w.source.elect(1)
		w.source.writeTo(40, "a")
		w.settle()
		w.source.setDown(true)
		w.brokers[2].cutOff.Store(false)
		w.elect(2)
		w.wantLog(w.source.batches[:2])
		w.source.setDown(false)
		w.settle()
		w.wantCaughtUp()
	})
}

func TestAFollowerOutsideTheISRDropsRecordsThatARestoredSourceHasReplacedInTheSameEpoch(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(20, "a")
		w.mirror()
		w.brokers[2].cutOff.Store(true)
		w.setISR(1)
		w.source.setDown(true)
		w.source.restartAt(10, 0)
		w.source.writeTo(40, "after the restore")
		w.source.setDown(false)
		w.setState(extension.MirrorRewinding)
		w.setState(extension.MirrorFollowing)
		w.brokers[2].cutOff.Store(false)
		w.settle()
		w.wantCaughtUp()
	})
}

func TestAMirrorRejectsEveryWriteUntilItIsPromoted(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(20, "a")
		w.mirror()
		for _, state := range []extension.MirrorState{extension.MirrorPaused, extension.MirrorFailed, extension.MirrorRewinding} {
			w.setState(state)
			transactional := replica.ProduceRequest{Partitions: []replica.ProducePartition{
				{Topic: "t", Records: tenRecords("b", &record.Producer{ID: 1}, true)},
			}}
			w.must(w.leader().replicas.AdmitTransaction(w.Context(), &transactional, "id"))
			deletion := []replica.DeleteRecordsPartition{{Topic: "t", Offset: 10}}
			for request, err := range map[string]error{
				"Produce":               w.produce(tenRecords("b", nil, false)).Err,
				"transactional Produce": w.leader().replicas.Produce(transactional).Results()[0].Err,
				"WriteTxnMarkers":       w.produce(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 1}, 0)).Err,
				"DeleteRecords":         w.leader().replicas.DeleteRecords(w.Context(), time.Second, deletion)[0].Err,
			} {
				if !errors.Is(err, partitionstate.ErrReadOnlyMirror) {
					w.Errorf("%s in the state %s returns %v, want the error of a read-only mirror", request, state, err)
				}
			}
		}
		w.wantCaughtUp()
		w.setState(extension.MirrorPromoted)
		if result := w.produce(tenRecords("b", nil, false)); result.Err != nil || result.BaseOffset != 20 {
			w.Errorf("the first write after the promotion returns %+v, want offset 20", result)
		}
	})
}

func TestAConsumerThatIsAheadOfTheMirrorWaits(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(10, "a")
		w.source.elect(3)
		w.source.writeTo(20, "a")
		w.mirror()
		w.setState(extension.MirrorPaused)
		w.source.writeTo(40, "a")
		w.settle()
		w.want("an offset of the mirror's last epoch", w.consume(30, 3), "empty")
		w.want("an offset without an epoch", w.consume(30, -1), "empty")
		w.want("a later epoch", w.consume(50, 4), "empty")
		w.want("beyond the end of an earlier epoch", w.consume(30, 0), "diverges at 10")
		w.want("validating an earlier epoch", w.validate(0), "0 ends at 10")
		w.want("validating the last epoch", w.validate(3), fmt.Sprint("3 ends at ", int64(math.MaxInt64)))
		w.source.elect(4)
		w.settle()
		w.want("validating it once the source has left it", w.validate(3), "3 ends at 40")
		w.want("validating a later epoch", w.validate(4), partitionstate.ErrAheadOfMirror.Error())
		w.want("asking for the current epoch", w.validate(w.state.LeaderEpoch), "3 ends at 20")
		listed := w.leader().replicas.ListOffsets(w.Context(), replica.ListOffsetsRequest{
			ReplicaID:  partitionstate.ConsumerID,
			Partitions: []replica.ListOffsetsPartition{{Topic: "t", CurrentLeaderEpoch: -1, Timestamp: -1}},
		})[0]
		if listed.Offset != 20 || listed.Epoch != 3 {
			w.Errorf("the latest offset is %+v, want 20 in the mirrored epoch 3", listed)
		}

		w.setState(extension.MirrorFollowing)
		w.want("once the mirror has caught up", w.consume(30, 3), "from 30")
		w.setState(extension.MirrorPromoted)
		w.want("after the promotion", w.consume(50, 4), "diverges at 40")
		w.want("validating after the promotion", w.validate(4), "3 ends at 40")
	})
}

// The end of its own log would send back a consumer that has read further at the source.
func TestANewLeaderValidatesNoPositionInItsLastEpochUntilItHasReachedTheSource(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(10, "a")
		w.source.elect(3)
		w.source.writeTo(20, "a")
		w.mirror()
		w.source.setDown(true)
		w.source.writeTo(40, "a")
		w.elect(2)
		w.settle()
		w.want("an earlier epoch", w.validate(0), "0 ends at 10")
		w.want("the last epoch", w.validate(3), partitionstate.ErrAheadOfMirror.Error())
		w.setState(extension.MirrorFailed)
		w.want("once the topic has failed", w.validate(3), "3 ends at 20")
		w.source.setDown(false)
		w.setState(extension.MirrorFollowing)
		w.want("once the source is back", w.validate(3), fmt.Sprint("3 ends at ", int64(math.MaxInt64)))
	})
}

func TestAPausedTopicCopiesNothingAndKnowsItsLag(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(10, "a")
		w.mirror()
		w.enter(extension.MirrorPaused) // a fetch is in flight
		w.source.writeTo(40, "a")
		w.pass(time.Minute)
		w.wantLog(w.source.batches[:1])
		if s := w.status(); s.LagRecords != 30 || s.LagMs < 58_000 || s.LagMs > 60_000 {
			w.Errorf("the status is %+v, want a lag of 30 records and a minute", s)
		}
		w.source.restartAt(0, 1)
		w.settle()
		w.wantError("below the mirror's end offset 10")
	})
}

func TestTheLagIsUnknownWhileNothingCanBeCopied(t *testing.T) {
	for want, disturb := range map[string]func(s *fakeSource, on bool){
		"connection refused": (*fakeSource).setDown,
		"not responding":     func(s *fakeSource, on bool) { s.edit(func() { s.hangs = on }) },
		"DESCRIBE and READ":  func(s *fakeSource, on bool) { s.edit(func() { s.denies = on }) },
	} {
		t.Run(want, func(t *testing.T) {
			run(t, func(w *world) {
				w.source.writeTo(10, "a")
				w.mirror()
				w.wantMetric(`stele_mirror_lag_records{link="dr"} 0`, true)
				disturb(w.source, true)
				w.pass(contactTimeout + time.Second)
				w.wantError(want)
				w.wantMetric(`stele_mirror_lag_records{`, false)
				w.wantMetric(`stele_mirror_lag_unknown_partitions{link="dr"} 1`, true)
				w.pass(time.Minute)
				disturb(w.source, false)
				w.source.writeTo(20, "a")
				w.settle()
				w.wantCaughtUp()
				began, ended := w.countEvents(events.MirrorInterrupted), w.countEvents(events.MirrorContinued)
				if began != 1 || ended != 1 {
					w.Errorf("there are %d events of the interruption and %d of its end, want one of each", began, ended)
				}
			})
		})
	}
}

func (w *world) wantMetric(sample string, present bool) {
	w.Helper()
	registry, response := metrics.NewSubset(), httptest.NewRecorder()
	registry.Register(w.leader().mirrors.Collect)
	registry.Handler().ServeHTTP(response, httptest.NewRequest("GET", "/metrics", nil))
	if strings.Contains(response.Body.String(), sample) != present {
		w.Errorf("want the presence of %s to be %v in:\n%s", sample, present, response.Body)
	}
}

func TestTheLogStartOffsetFollowsTheSourceButNeverPassesTheHighWatermark(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(20, "a")
		w.mirror()
		w.elect(2)
		w.brokers[1].cutOff.Store(true)
		w.source.writeTo(50, "a")
		w.settle()
		w.source.deleteBefore(30)
		w.settle()
		if start := w.positions(2).LogStart; start != 0 {
			w.Errorf("the log starts at %d while the high watermark is 20, want 0", start)
		}
		w.brokers[1].cutOff.Store(false)
		w.settle()
		w.wantCaughtUp()
		if starts := []int64{w.positions(1).LogStart, w.positions(2).LogStart}; !slices.Equal(starts, []int64{30, 30}) {
			w.Errorf("the logs start at %v, want 30", starts)
		}
	})
}

func TestANewMirrorStartsAtTheSourcesLogStartAndReportsNoLoss(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(50, "a")
		w.source.deleteBefore(25) // within a batch
		w.mirror()
		w.wantCaughtUp()
		if s, start := w.status(), w.positions(1).LogStart; len(s.Missed) > 0 || start != 25 {
			w.Errorf("the log starts at %d and has missed %v, want 25 and nothing", start, s.Missed)
		}
	})
}

func TestANewLeaderOfAnEmptyMirrorReportsWhatTheSourceHasDeletedMeanwhile(t *testing.T) {
	run(t, func(w *world) {
		w.mirror()
		w.source.setDown(true)
		w.elect(2)
		w.source.writeTo(50, "a")
		w.source.deleteBefore(30)
		w.source.setDown(false)
		w.settle()
		w.wantCaughtUp()
		if got, want := w.status().Missed, []extension.MissedRange{{From: 0, To: 30}}; !slices.Equal(got, want) {
			w.Errorf("the missed ranges are %v, want %v", got, want)
		}
	})
}

func TestARangeThatTheSourceHasDeletedIsReportedAndSkipped(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(20, "a")
		w.mirror()
		w.setState(extension.MirrorPaused)
		w.source.writeTo(70, "a")
		w.source.deleteBefore(50)
		w.setState(extension.MirrorFollowing)
		w.wantCaughtUp()
		if got, want := w.status().Missed, []extension.MissedRange{{From: 20, To: 50}}; !slices.Equal(got, want) {
			w.Errorf("the missed ranges are %v, want %v", got, want)
		}
		w.wantDiscarded(0, 20)
		w.wantMetric(`stele_mirror_missed_offsets_total{link="dr"} 30`, true)
	})
}

func TestASourceWithAnotherHistoryStopsThePartitionUntilItIsRewound(t *testing.T) {
	for name, c := range map[string]struct {
		change func(s *fakeSource)
		cause  extension.MirrorCause
		detail string
		lost   int64 // the first offset that the rewinding gives up
	}{
		"unclean election": {
			func(s *fakeSource) { s.restartAt(30, 6); s.writeTo(60, "b") }, extension.MirrorSourceTruncated, "30 to 39", 30,
		},
		"truncation without a new record": {
			func(s *fakeSource) { s.restartAt(30, 6) }, extension.MirrorSourceTruncated, "30 to 39", 30,
		},
		"reused epoch": {
			func(s *fakeSource) { s.restartAt(20, 5); s.writeTo(60, "b") }, extension.MirrorSourceRestored, "offset 39", 20,
		},
		"earlier epoch": {
			func(s *fakeSource) { s.restartAt(20, 1); s.writeTo(60, "b") }, extension.MirrorSourceRestored, "epoch 5", 20,
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				w.source.writeTo(20, "a")
				w.source.elect(5)
				w.source.writeTo(40, "a")
				w.mirror()
				mirrored := slices.Clone(w.source.batches)
				w.source.setDown(true)
				c.change(w.source)
				w.source.setDown(false)
				w.pass(2 * staleFor)
				w.wantFailure(c.cause, c.detail)
				w.setState(extension.MirrorFailed)
				w.setState(extension.MirrorFollowing)
				w.pass(2 * staleFor)
				w.wantFailure(c.cause, c.detail)
				w.wantLog(mirrored)

				w.setState(extension.MirrorRewinding)
				w.pass(2 * staleFor)
				w.wantCaughtUp()
				w.wantDiscarded(c.lost, 40)
				if !w.status().Rewound {
					w.Errorf("the status is %+v, want it to be rewound", w.status())
				}
			})
		})
	}
}

func TestARecreatedTopicStopsThePartitionUnlessOnlyAStaleBrokerSaysSo(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(20, "a")
		w.mirror()
		w.source.edit(func() { w.source.topicID = kafka.UUID{2} })
		w.settle()
		w.wantError("created again")
		w.source.edit(func() { w.source.topicID = topicID })
		w.settle()
		w.wantCaughtUp()

		w.source.edit(func() { w.source.topicID = kafka.UUID{2} })
		w.source.writeTo(40, "b")
		w.pass(2 * staleFor)
		w.wantFailure(extension.MirrorSourceRecreated, "created again")
		w.wantLog(w.source.batches[:2])
	})
}

func TestTheErrorAboutAnOldMessageFormatNamesItAndSaysWhatToDo(t *testing.T) {
	run(t, func(w *world) {
		const atMagic = 16
		w.source.writeTo(10, "a")
		w.source.edit(func() { w.source.batches[0][atMagic] = 1 })
		w.mirror()
		w.wantError("old message format v1, first at offset 0")
		w.wantError("message.format.version")
	})
}

func TestABatchWhoseEpochIsNotBelowTheMirrorsWaitsForAHigherOne(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(10, "a")
		w.mirror()
		w.source.elect(metadata.MirrorEpochGap)
		w.source.writeTo(20, "a")
		w.settle()
		w.wantError("has reached leader epoch 100000")
		w.wantLog(w.source.batches[:1])
		w.apply(w.partitionRecord(metadata.MirrorEpochGap))
		w.settle()
		w.wantCaughtUp()
	})
}

func TestBatchesWithFallingEpochsStopThePartition(t *testing.T) {
	run(t, func(w *world) {
		w.source.elect(2)
		w.source.writeTo(20, "a")
		w.source.batches[1].SetPartitionLeaderEpoch(1)
		w.mirror()
		w.wantFailure(extension.MirrorInvalidRecords, "does not continue")
	})
}

// No checksum covers the base offset, so a damaged disk at the source can change it.
func TestABatchAtAnImpossibleOffsetIsNotAppended(t *testing.T) {
	for name, c := range map[string]struct{ base, sourceEnd int64 }{
		"beyond the high watermark":          {1 << 32, 30},
		"where the next offset wraps around": {math.MaxInt64 - 9, math.MaxInt64},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				w.source.writeTo(20, "a")
				w.mirror()
				damaged := tenRecords("a", nil, false)
				damaged.SetBaseOffset(c.base)
				damaged.SetPartitionLeaderEpoch(0)
				w.source.edit(func() {
					w.source.batches = append(w.source.batches, damaged)
					w.source.end = c.sourceEnd
				})
				w.settle()
				w.wantLog(w.source.batches[:2])
				w.wantError("impossible offset")
			})
		})
	}
}

func TestTheEmptyResponsesOfASourcesQuotaDoNotPassForALagOfZero(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(10, "a")
		w.mirror()
		w.source.edit(func() { w.source.overQuota = true })
		w.source.writeTo(30, "a")
		w.pass(contactTimeout + time.Second)
		w.wantError("throttles the link")
		w.source.edit(func() { w.source.overQuota = false })
		w.settle()
		w.wantCaughtUp()
	})
}

func TestTheThrottleLimitsTheRateAndKeepsTheLagKnown(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(1000, "a")
		w.link.BytesPerSecond = int64(len(w.source.batches[0])) / 5 // one batch in five seconds
		w.mirror()
		for range 100 {
			w.pass(time.Second)
			if s := w.status(); s.LagRecords <= 0 {
				w.Fatalf("the status is %+v, want a known lag", s)
			}
		}
		if end := w.positions(1).End; end < 190 || end > 230 {
			w.Errorf("the log ends at %d after 103 seconds, want about 210", end)
		}
		w.link.BytesPerSecond = 0
		w.apply(w.link.Record())
		w.settle()
		w.wantCaughtUp()
	})
}

// compacted is a topic whose tombstones are kept for a minute.
var compacted = log.Config{Cleanup: log.CleanupCompact, DeleteRetentionMs: time.Minute.Milliseconds()}

func TestACompactedPartitionIsRebuiltOnlyIfItMayHaveMissedATombstone(t *testing.T) {
	for name, c := range map[string]struct {
		outage            time.Duration
		compacts, rebuilt bool
		newLeader, paused bool
	}{
		"short outage":                {outage: time.Second, compacts: true},
		"long outage, no compaction":  {outage: 2 * time.Minute},
		"long outage":                 {outage: 2 * time.Minute, compacts: true, rebuilt: true},
		"long outage, and new leader": {outage: 2 * time.Minute, compacts: true, rebuilt: true, newLeader: true},
		"long pause":                  {outage: 2 * time.Minute, compacts: true, rebuilt: true, paused: true},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				w.config = compacted
				w.source.writeTo(30, "a")
				w.mirror()
				w.pass(2 * time.Minute) // an idle source is no outage
				want := slices.Clone(w.source.batches)
				if c.paused {
					w.enter(extension.MirrorPaused)
				} else {
					w.source.setDown(true)
				}
				w.source.writeTo(60, "b")
				if c.compacts {
					w.source.compactAway(10, 40)
				}
				w.pass(c.outage)
				if c.newLeader {
					w.elect(2)
				}
				w.source.setDown(false)
				w.setState(extension.MirrorFollowing)
				if c.compacts && !c.rebuilt {
					w.wantLog(append(want, w.source.batches[1:]...))
					return
				}
				w.wantCaughtUp()
				if n := w.countEvents(events.MirrorRebuilt); (n == 1) != c.rebuilt {
					w.Errorf("there are %d events of a rebuild, want one only if there was one (%v)", n, c.rebuilt)
				}
				if c.rebuilt {
					w.wantDiscarded(0, 30)
				}
			})
		})
	}
}

func TestAFollowerThatWasAwayDuringARebuildStartsAgainToo(t *testing.T) {
	run(t, func(w *world) {
		w.config = compacted
		w.config.DeleteRetentionMs = 1
		w.source.writeTo(30, "a")
		w.mirror()
		w.brokers[2].cutOff.Store(true)
		w.setISR(1)
		w.source.setDown(true)
		w.source.writeTo(60, "b")
		w.source.compactAway(0, 20)
		w.source.compactAway(30, 40)
		w.settle()
		w.source.setDown(false)
		w.settle()
		w.brokers[2].cutOff.Store(false)
		w.settle()
		w.wantCaughtUp()
	})
}

func TestAnEpochThatCompactionHasHiddenFromTheSourcesLeaderIsNoDivergence(t *testing.T) {
	run(t, func(w *world) {
		w.config = compacted
		w.source.writeTo(20, "a")
		w.source.elect(3)
		w.source.writeTo(30, "a")
		w.mirror()
		w.source.setDown(true)
		// The next leader has copied the log when no batch of epoch 3 was left.
		w.source.compactAway(20, 30)
		w.source.edit(func() { w.source.epochs = w.source.epochs.TruncateFromEnd(20) })
		w.source.elect(4)
		w.source.writeTo(40, "a")
		w.source.setDown(false)
		w.settle()
		if s := w.status(); s.HighWatermark != 40 || s.LagRecords != 0 {
			w.Errorf("the status is %+v with the failure %+v, want no lag at offset 40", s, s.Failure)
		}
	})
}

func TestABrokerKeepsNoConnectionWithoutAPartitionToCopy(t *testing.T) {
	run(t, func(w *world) {
		w.mirror()
		w.setState(extension.MirrorPromoted)
		if w.source.open != 0 {
			w.Errorf("%d connections are open after the promotion, want none", w.source.open)
		}
		w.apply(&metadata.RemoveTopicRecord{TopicID: topicID})
		if status := w.leader().mirrors.Status(); len(status) > 0 {
			w.Errorf("the status of a deleted topic is %+v, want none", status)
		}
	})
}

func TestABacklogStaysSmallAndNeverUnderstatesTheLag(t *testing.T) {
	t.Parallel()
	var b backlog
	began := time.Now()
	for i := range int64(1000) {
		b.add(i+1, 0, began.Add(time.Duration(i)*time.Second))
	}
	now := began.Add(1000 * time.Second)
	for highWatermark := range int64(1000) {
		exact := time.Duration(1000-highWatermark) * time.Second
		if got := b.age(highWatermark, now); got < exact || got > exact+100*time.Second {
			t.Fatalf("the lag at offset %d is %v, want a little more than %v", highWatermark, got, exact)
		}
	}
	if len(b) > maxSightings || b.age(1000, now) != 0 {
		t.Errorf("the backlog has %d entries and a final lag of %v, want at most %d and 0", len(b), b.age(1000, now), maxSightings)
	}
}

func TestATransactionWhoseMarkerIsNotCopiedYetDoesNotCountAsHanging(t *testing.T) {
	run(t, func(w *world) {
		w.source.add(tenRecords("open", &record.Producer{ID: 6}, true))
		w.mirror()
		w.setState(extension.MirrorFailed)
		w.pass(20 * time.Minute)
		if old := w.leader().replicas.OldTransactions(); len(old) > 0 {
			w.Errorf("the partitions %v have old transactions, want none in a mirror", old)
		}
	})
}
