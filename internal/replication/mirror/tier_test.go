package mirror

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// useTier makes the topic tiered, with two batches in a segment. Uploaded segments are deleted from the disks at once.
func (w *world) useTier() {
	w.config = log.Config{Tiered: true, SegmentBytes: int32(len(tenRecords("old", nil, false))) * 2, RetentionMs: -1}
	w.tiering = tier.TopicConfig{Enabled: true, LocalRetentionMs: -1, LocalRetentionBytes: 1}
}

// wantReadable checks that a consumer gets exactly the source's batches, from whichever tier.
func (w *world) wantReadable() {
	w.Helper()
	for _, want := range w.source.batches {
		result := w.leader().replicas.Fetch(w.Context(), replica.FetchRequest{
			ReplicaID: partitionstate.ConsumerID, MinBytes: 1, MaxBytes: 1, MaxWait: time.Minute,
			Partitions: []replica.FetchPartition{
				{Topic: "t", CurrentLeaderEpoch: -1, FetchOffset: want.BaseOffset(), LastFetchedEpoch: -1, MaxBytes: 1},
			},
		})
		w.must(result.Partitions[0].Err)
		got, err := result.Partitions[0].Records.ReadAll(nil)
		result.Release()
		if err != nil || !bytes.HasPrefix(got, want) {
			w.Fatalf("offset %d has %d other bytes (%v), want the source's batch", want.BaseOffset(), len(got), err)
		}
	}
}

// wantStored checks that the store has the offsets [from, to), and that no conflict was reported.
func (w *world) wantStored(from, to int64) {
	w.Helper()
	m, _, err := tier.Bucket{Store: w.store, ClusterID: "c"}.Manifest(w.Context(), kafka.TopicIDPartition{TopicID: topicID})
	w.must(err)
	if conflicts := w.countEvents(events.RemoteLogConflict); m.LogStart != from || m.End() != to || conflicts > 0 {
		w.Errorf("the store has the offsets %d to %d after %d conflicts, want %d to %d and none",
			m.LogStart, m.End(), conflicts, from, to)
	}
}

func TestAMirrorIsTieredAcrossLeaderChangesAndMissedRanges(t *testing.T) {
	run(t, func(w *world) {
		w.useTier()
		w.source.writeTo(50, "old")
		w.mirror()
		w.elect(2)
		w.source.elect(1)
		w.source.writeTo(90, "old")
		w.settle()
		w.wantStored(0, 80)
		if start := w.positions(2).LocalLogStart; start == 0 {
			w.Errorf("the local log starts at 0, want the uploaded segments to be deleted")
		}
		w.wantReadable()

		w.setState(extension.MirrorPaused)
		w.source.writeTo(200, "old")
		w.source.deleteBefore(150)
		w.setState(extension.MirrorFollowing)
		w.settle()
		w.wantStored(150, 190)
		w.wantReadable()
	})
}

func TestAFailbackKeepsTheRemoteRecordsBelowTheDivergence(t *testing.T) {
	run(t, func(w *world) {
		w.useTier()
		w.createWritable()
		for offset := int64(0); offset < 130; offset += 10 {
			b := tenRecords("old", nil, false)
			w.must(w.produce(b).Err)
			if offset < 70 { // which is in the middle of an object
				w.source.add(b.Clone())
			}
		}
		w.settle()
		if start := w.positions(1).LocalLogStart; start <= 70 {
			w.Fatalf("the local log starts at %d, want the divergence to be only in the remote tier", start)
		}
		w.source.elect(50_000)
		w.source.writeTo(90, "new")
		w.setState(extension.MirrorRewinding)
		w.settle()
		if s := w.status(); !s.Rewound || s.LagRecords != 0 || len(s.Missed) > 0 {
			w.Fatalf("the status is %+v, want it to be rewound and to have caught up", s)
		}
		if most := 3 * len(w.source.batches[0]); w.source.fetchedBytes > most {
			w.Errorf("%d bytes were fetched, want at most %d", w.source.fetchedBytes, most)
		}
		w.setState(extension.MirrorFollowing)
		w.wantStored(0, 80)
		w.wantReadable()
		w.elect(2)
		w.wantReadable()
	})
}

func TestABackupFollowsAMirrorThroughARewindingAndARebuild(t *testing.T) {
	run(t, func(w *world) {
		w.config = compacted
		w.tiering = tier.TopicConfig{BackupInterval: time.Second}
		w.failOver(50)
		w.wantStored(0, 50)
		w.setState(extension.MirrorRewinding)
		w.setState(extension.MirrorFollowing)
		w.wantStored(0, 20)

		w.source.setDown(true)
		w.source.writeTo(60, "new")
		w.source.compactAway(0, 30)
		w.pass(2 * time.Minute)
		w.source.setDown(false)
		w.settle()
		w.settle()
		w.wantCaughtUp()
		w.wantStored(0, 60)
	})
}

func TestARewindingCopiesAgainWhatCompactionHasRemovedInFavourOfTheTail(t *testing.T) {
	for _, compactedBy := range []int32{1, 2} {
		t.Run(map[int32]string{1: "on the leader", 2: "on the follower"}[compactedBy], func(t *testing.T) {
			run(t, func(w *world) {
				w.config = compacted
				w.config.SegmentBytes = int32(len(tenRecords("old", nil, false)))
				w.failOver(50)
				w.compact(compactedBy)
				if first := w.batches(compactedBy)[0]; first.BaseOffset() < 20 && first.Count() > 0 {
					w.Fatalf("the log is %s, want the first records to be compacted away", describeBatches([]record.Batch{first}))
				}
				w.setState(extension.MirrorRewinding)
				w.wantCaughtUp()
			})
		})
	}
}

func TestARewindingCopiesAgainWhatTheSourceHadCompactedAway(t *testing.T) {
	run(t, func(w *world) {
		w.config = compacted
		w.source.writeTo(50, "old")
		beforeCompaction := slices.Clone(w.source.batches)
		w.source.compactAway(10, 20)
		w.mirror()
		// The source elects a replica that has neither compacted nor the records from 30 on.
		w.source.edit(func() { w.source.batches = beforeCompaction })
		w.source.restartAt(30, 3)
		w.setState(extension.MirrorRewinding)
		w.wantCaughtUp()
	})
}

func TestARewindingThatRemovesACommitMarkerRestoresTheValuesThatItsTransactionHadReplaced(t *testing.T) {
	for _, compactedBy := range []int32{1, 2} {
		t.Run(fmt.Sprint("compacted by broker ", compactedBy), func(t *testing.T) {
			run(t, func(w *world) {
				inTransaction := tenRecords("new", &record.Producer{ID: 5}, true)
				w.config = compacted
				w.config.SegmentBytes = int32(len(inTransaction))
				w.source.add(tenRecords("old", nil, false))
				w.source.add(inTransaction)
				w.source.add(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 5, Commit: true}, 0))
				w.mirror()
				w.compact(compactedBy)
				if first := w.batches(compactedBy)[0]; first.BaseOffset() == 0 && first.Count() > 0 {
					w.Fatal("the first records are still there, want them to be compacted away")
				}
				w.source.restartAt(20, 3)
				w.source.add(record.NewEndTxnBatch(record.EndTxnMarker{ProducerID: 5}, 0))
				w.setState(extension.MirrorRewinding)
				w.wantCaughtUp()
			})
		})
	}
}

// compact runs a broker's log cleaner for a minute.
func (w *world) compact(id int32) {
	ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
	defer cancel()
	options := log.CleanerOptions{Threads: 1, DedupeBufferBytes: 1 << 20, LoadFactor: 0.9, Backoff: time.Second}
	log.NewCleaner(w.brokers[id].dirs, options).Run(ctx)
}
