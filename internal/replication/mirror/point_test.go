package mirror

import (
	"log/slog"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// pointAt returns a restore point at which the partition had the offsets [start, end).
func pointAt(id string, start, end int64) *extension.StoredPoint {
	position := extension.PointPosition{Start: start, End: end, Stable: end}
	return &extension.StoredPoint{
		StoredPointInfo: extension.StoredPointInfo{ID: id, Sequence: end}, Link: "dr",
		SourcePoint: extension.SourcePoint{
			Topics: []extension.PointTopic{{Topic: "t", ID: topicID, Partitions: []extension.PointPosition{position}}},
		},
	}
}

func (w *world) storePoint(point *extension.StoredPoint) {
	for _, b := range w.brokers {
		w.must(b.points.Store(point))
	}
}

func (w *world) confirmPoint(id string, allowSkips bool) {
	for _, b := range w.brokers {
		b.points.Confirm("dr", extension.StoredPointInfo{ID: id}, allowSkips)
	}
}

// goBack starts the truncation of a forced promotion.
func (w *world) goBack(end int64, committing ...int64) {
	w.topic.Target = extension.PointTarget{Point: "first", Ends: []int64{end}, Committing: committing}
	w.setState(extension.MirrorPromoting)
}

// wantOffsets lets the brokers settle, and checks that both logs have the offsets [start, end).
func (w *world) wantOffsets(start, end int64) {
	w.Helper()
	w.settle()
	for _, id := range w.state.Replicas {
		if pos := w.positions(id); pos.LogStart != start || pos.End != end {
			w.Fatalf("broker %d has %+v, want the offsets %d to %d; the status is %+v", id, pos, start, end, w.status())
		}
	}
}

func TestTheLogStartWaitsUntilAllBrokersHaveALaterRestorePoint(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(50, "old")
		w.mirror()
		w.storePoint(pointAt("first", 10, 30))
		w.source.deleteBefore(40)
		w.wantOffsets(10, 50)
		w.storePoint(pointAt("second", 40, 50))
		w.wantOffsets(10, 50)
		w.confirmPoint("second", false)
		w.wantOffsets(40, 50)
	})
}

func TestWithoutARestorePointTheLogStartWaitsForTheGroupOffsets(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(50, "old")
		w.mirror()
		w.leader().points.NoteGroupsAsOf("dr", time.Now().Add(-time.Millisecond))
		w.settle()
		w.source.deleteBefore(40)
		w.wantOffsets(0, 50)
		w.leader().points.NoteGroupsAsOf("dr", time.Now())
		w.wantOffsets(40, 50)
	})
}

func TestASkipThatWouldRuinTheRestorePointWaits(t *testing.T) {
	for name, release := range map[string]func(*world){
		"until the link allows it": func(w *world) { w.confirmPoint("first", true) },
		"for a limited time":       func(w *world) { w.pass(maxSkipDelay) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				w.source.writeTo(30, "old")
				w.mirror()
				w.storePoint(pointAt("first", 0, 30))
				w.setState(extension.MirrorPaused)
				w.source.writeTo(90, "old")
				w.source.deleteBefore(70)
				w.setState(extension.MirrorFollowing)
				w.wantOffsets(0, 30)
				release(w)
				w.settle()
				w.wantOffsets(70, 90)
			})
		})
	}
}

func TestNoReplicaCompactsBeyondTheRestorePoint(t *testing.T) {
	run(t, func(w *world) {
		w.config = log.Config{Cleanup: log.CleanupCompact, SegmentBytes: int32(len(tenRecords("old", nil, false)))}
		w.mirror()
		w.storePoint(pointAt("first", 0, 20))
		for end := int64(10); end <= 50; end += 10 {
			w.source.writeTo(end, "old")
			w.settle()
		}
		for id, b := range w.brokers {
			l, _ := b.dirs.Log("t", 0)
			if d, _, err := l.Dirtiness(time.Now()); err != nil || d.Uncleanable != 20 {
				w.Errorf("broker %d may compact up to offset %d (%v), want 20", id, d.Uncleanable, err)
			}
		}
	})
}

func TestAPromotionToARestorePointCommitsOnlyTheDecidedTransactions(t *testing.T) {
	run(t, func(w *world) {
		w.source.add(tenRecords("decided", &record.Producer{ID: 5}, true))
		w.source.add(tenRecords("undecided", &record.Producer{ID: 6}, true))
		w.source.add(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 5, Commit: true}, 0))
		w.source.add(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 6, Commit: true}, 0))
		w.mirror()
		w.source.setDown(true)
		w.goBack(20, 5)
		w.wantDiscarded(20, 22)
		w.setState(extension.MirrorPromoted)
		w.wantPromoted(&extension.PromotedPartition{
			End: 20, SourceEnd: -1, Aborted: []extension.AbortedTransaction{{ProducerID: 6, FirstOffset: 10}},
		})

		// The next leader must not go back to the point again.
		w.must(w.produce(tenRecords("local", nil, false)).Err)
		w.elect(2)
		w.wantOffsets(0, 32)
	})
}

func TestAPartitionIsAtTheRestorePointOnlyWithItsFollowersAndItsBackup(t *testing.T) {
	run(t, func(w *world) {
		w.tiering = tier.TopicConfig{BackupInterval: time.Second}
		w.source.writeTo(50, "old")
		w.mirror()
		w.settle()
		w.wantStored(0, 50)
		w.brokers[2].cutOff.Store(true)
		w.goBack(30)
		if w.status().Rewound {
			w.Fatal("the leader reports the truncation as complete, want it to wait for its follower")
		}
		w.elect(2)
		w.wantOffsets(0, 30)
		w.wantStored(0, 30)
		if s := w.status(); !s.Rewound {
			w.Errorf("the status is %+v, want a complete truncation", s)
		}
	})
}

func TestTheStoredPointSurvivesARestartAndNeverChangesDuringAPromotion(t *testing.T) {
	run(t, func(w *world) {
		w.source.writeTo(50, "old")
		w.mirror()
		w.storePoint(pointAt("first", 0, 30))
		if w.leader().points.Store(pointAt("earlier", 0, 20)) == nil {
			w.Error("an earlier point was stored, want an error")
		}
		w.setState(extension.MirrorPromoting)
		if w.leader().points.Store(pointAt("later", 0, 50)) == nil {
			w.Error("a point was stored during a promotion, want an error")
		}
		restarted := OpenPointKeeper(w.leader().disk, "/data", slog.New(slog.DiscardHandler))
		if got := restarted.Latest("dr"); got == nil || got.ID != "first" {
			w.Errorf("after a restart the point is %+v, want the first", got)
		}
	})
}
