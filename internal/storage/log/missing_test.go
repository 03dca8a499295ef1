package log

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

// fourSegments returns a log of four batches in a segment each. Offsets 0 and 1 are a transaction that offset 2 aborts.
func fourSegments(t *testing.T) *tester {
	x := newTester(t, Config{SegmentBytes: 100}).open()
	for _, b := range []record.Batch{idempotent(1, 0, 0, 1, true), idempotent(1, 0, 1, 1, true), nil,
		batch(1, 10, ts0)} {
		if b == nil {
			x.end(marker(1, 0, false, 0))
		} else if _, err := x.try(b, 0, AppendOptions{TxnVerified: true, Origin: OriginCoordinator}); err != nil {
			t.Fatal(err)
		}
	}
	x.log.SetHighWatermark(4)
	return x
}

func peerOf(l *Log) Peer {
	return Peer{Name: "peer", Read: func(offset int64) ([]byte, Removal, error) {
		v := l.View()
		defer v.Release()
		d, err := v.Read(offset, v.HighWatermark, 1<<20, true)
		if err != nil {
			return nil, Removal{}, err
		}
		batches, err := d.ReadAll(nil)
		return batches, Removal{}, err
	}}
}

func TestMissingSegmentIsDamageAndIsRepairedWithItsAbortedTransactions(t *testing.T) {
	t.Parallel()
	removeAll := func(x *tester, base int64) {
		for _, name := range cleanedFiles(base) {
			if x.exists(name) {
				x.remove(name)
			}
		}
	}
	for name, c := range map[string]struct {
		cleanup Cleanup
		base    int64
		damage  func(*tester, int64)
	}{
		"file removed": {CleanupDelete, 2,
			func(x *tester, base int64) { x.remove(segment.LogName(base)) }},
		"file emptied": {CleanupDelete, 2,
			func(x *tester, base int64) { x.put(segment.LogName(base), nil) }},
		"removed with its indexes":   {CleanupDelete, 2, removeAll},
		"first one with its indexes": {CleanupDelete, 0, removeAll},
		"first one, after a crash":   {CleanupDelete, 0, removeAll},
		"without a recovery point":   {CleanupDelete, 2, removeAll},
		"compacted log": {CleanupCompact, 1,
			func(x *tester, base int64) { x.remove(segment.LogName(base)) }},
		"just after its compaction": {CleanupCompact, 1, func(x *tester, base int64) {
			for _, name := range []string{segment.IndexName(base), segment.TimeIndexName(base), segment.LogName(base)} {
				x.put(name+segment.DeletedSuffix, nil)
			}
			x.remove(segment.LogName(base))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			intact, x := fourSegments(t), fourSegments(t).close()
			x.cfg.Cleanup = c.cleanup
			c.damage(x, c.base)
			reopen := func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = true, 0, 4, 4 }
			if strings.Contains(name, "crash") {
				x.open(recoverFrom(0)).close()
			}
			if strings.Contains(name, "recovery point") {
				reopen = func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = false, 0, -1, 4 }
			}
			x.open(reopen).close().open(reopen) // the evidence must outlast a restart
			v := x.log.View()
			_, err := v.Read(c.base, 4, 1000, true)
			v.Release()
			damaged := x.log.Damaged()
			if _, corrupt := errors.AsType[*CorruptError](err); !corrupt || len(damaged) != 1 ||
				damaged[0].From != c.base {
				t.Fatalf("the read returned %v and the damage is %+v, want offset %d to be damaged", err, damaged,
					c.base)
			}
			if err := x.log.Repair(damaged[0].Base, []Peer{peerOf(intact.log)}); err != nil {
				t.Fatal(err)
			}
			if got, want := x.offsets(), intact.offsets(); !slices.Equal(got, want) ||
				!slices.Equal(x.aborted(), intact.aborted()) {
				t.Errorf("the repaired log has offsets %v and aborted transactions %v, want %v and %v", got,
					x.aborted(),
					want, intact.aborted())
			}
		})
	}
}

// oneSegmentEach returns a log with a committed record of each leader epoch, each in a segment of its own.
func oneSegmentEach(t *testing.T, epochs ...int32) *tester {
	x := newTester(t, Config{SegmentBytes: 100}).open()
	for _, leaderEpoch := range epochs {
		if _, err := x.try(batch(1, 10, ts0), leaderEpoch, AppendOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	x.log.SetHighWatermark(int64(len(epochs)))
	return x
}

func TestEpochThatBeganInAMissingSegmentIsKeptIfThePeerHasCompactedItsFirstRecord(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		epochs  []int32
		missing int64
		want    string
	}{
		"a later segment":   {[]int32{1, 3, 3, 3}, 1, "{1:0, 3:1}"},
		"the first segment": {[]int32{3, 3, 3, 3}, 0, "{3:1}"},
	} {
		peer := oneSegmentEach(t, c.epochs...)
		compacted := Peer{Name: "compacted", Read: func(offset int64) ([]byte, Removal, error) {
			return peerOf(peer.log).Read(max(offset, c.missing+1))
		}}
		x := oneSegmentEach(t, c.epochs...).close()
		x.remove(segment.LogName(c.missing))
		x.open(func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = true, 0, 4, 4 })

		if err := x.log.Repair(x.log.Damaged()[0].Base, []Peer{compacted}); err == nil {
			t.Errorf("%s was repaired from a replica without its record, want an error", name)
		}
		expect(t, "the epochs without "+name, x.viewUntilEnd(t).Epochs.String(), c.want)
	}
}

func TestEpochThatBeganInAMissingSegmentIsRestoredFromAPeer(t *testing.T) {
	t.Parallel()
	intact, otherHistory := oneSegmentEach(t, 1, 3, 5, 5), oneSegmentEach(t, 1, 2, 4, 4)
	x := oneSegmentEach(t, 1, 3, 5, 5).close()
	x.remove(segment.LogName(1))
	x.remove(leaderepoch.CheckpointName)
	x.open(func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = true, 0, 4, 4 })
	base := x.log.Damaged()[0].Base

	if err := x.log.Repair(base, []Peer{peerOf(otherHistory.log)}); err == nil {
		t.Fatal("the log was repaired from a replica with other leader epochs, want an error")
	}
	damagedPeer := Peer{Name: "damaged", Read: func(offset int64) ([]byte, Removal, error) {
		data, removal, err := intact.fetch(offset)
		data[len(data)-1]++
		return data, removal, err
	}}
	if err := x.log.Repair(base, []Peer{damagedPeer}); err == nil {
		t.Fatal("the log was repaired from a replica with invalid CRCs, want an error")
	}
	expect(t, "the epochs after the failed repairs", x.viewUntilEnd(t).Epochs.String(), "{1:0, 5:2}")
	if err := x.log.Repair(base, []Peer{peerOf(intact.log)}); err != nil {
		t.Fatalf("the repair from an intact replica failed: %v", err)
	}
	got, want := x.log.View(), intact.log.View()
	defer got.Release()
	defer want.Release()
	if !got.Epochs.Equal(want.Epochs) {
		t.Errorf("the repaired log has the leader epochs %v, want %v", got.Epochs, want.Epochs)
	}
}

func TestDamagedIndexOfAbortedTransactionsIsRebuiltBeforeTheFirstRead(t *testing.T) {
	t.Parallel()
	otherProducer := index.FormatTxnEntries([]index.TxnEntry{{ProducerID: 9, LastOffset: 2, LastStableOffset: 3}})
	laterStart := index.FormatTxnEntries([]index.TxnEntry{{ProducerID: 1, FirstOffset: 1, LastOffset: 2, LastStableOffset: 3}})
	for name, content := range map[string][]byte{"emptied": nil, "another producer": otherProducer, "a later start": laterStart} {
		for _, isClean := range []bool{true, false} {
			t.Run(fmt.Sprint(name, ", clean shutdown: ", isClean), func(t *testing.T) {
				intact, x := fourSegments(t), fourSegments(t)
				succeed(t, x.log.Flush())
				if isClean {
					x.close()
				}
				x.put(segment.TxnIndexName(2), content)
				x.open(func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = isClean, 0, 4, 4 })
				if got, want := x.aborted(), intact.aborted(); !slices.Equal(got, want) {
					t.Errorf("the aborted transactions are %v, want %v", got, want)
				}
				expect(t, "the number of EventRebuilt", x.count(EventRebuilt), 1)
			})
		}
	}
}

func TestASegmentThatIsRemovedAmongKafkasGapsIsDamage(t *testing.T) {
	t.Parallel()
	x := oneSegmentEach(t, 0, 0, 0, 0, 0).close()
	x.cfg.Cleanup = CleanupCompact
	removeSegment := func(base int64) {
		for _, name := range cleanedFiles(base) {
			if x.exists(name) {
				x.remove(name)
			}
		}
	}
	cleanedTo := func(offset int64) func(*Options) {
		return func(o *Options) {
			o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark, o.CleanedTo = true, 0, 5, 5, offset
		}
	}
	removeSegment(2) // as Kafka's cleaner does
	expect(t, "the damage after Kafka's compaction", len(x.open(cleanedTo(3)).log.Damaged()), 0)
	x.close()
	removeSegment(3)
	expect(t, "the damage after Kafka has run and compacted again", len(x.open(cleanedTo(4)).log.Damaged()), 0)
	x.close()
	removeSegment(1)
	x.open(cleanedTo(4)).close().open(cleanedTo(4)) // the evidence must outlast a restart
	if damaged := x.log.Damaged(); len(damaged) != 1 || damaged[0].From != 1 {
		t.Errorf("the damage is %+v, want offset 1 to be missing", damaged)
	}
}

// abortedReplacement returns a compacted log with one batch per segment. Producer 1 commits a value of key k at offset 0, and
// aborts another at offset 2, with the marker at offset 3. The index of that segment is replaced by entries, as if
// that had happened while Apache Kafka had the log.
func abortedReplacement(t *testing.T, entries ...index.TxnEntry) *tester {
	x := newTester(t, compact(Config{SegmentBytes: 100})).open()
	for sequence, commit := range []bool{true, false} {
		o := record.BuilderOptions{Producer: producerOptions(1, int32(sequence)), Transactional: true}
		x.write(o, kv{"k", fmt.Sprint("committed: ", commit)})
		x.end(marker(1, 0, commit, 0))
	}
	x.append(exactlyKeyed(100, ts0, "other"))
	x.close().put(segment.TxnIndexName(3), index.FormatTxnEntries(entries))
	x.remove(extension.FileInventory)
	return x.open(func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = true, 0, 5, 5 })
}

func TestChangedIndexOfACompactedLogIsRebuiltByTheScrub(t *testing.T) {
	t.Parallel()
	for name, entry := range map[string]index.TxnEntry{
		"it shows aborted records":   {ProducerID: 9, FirstOffset: 2, LastOffset: 3, LastStableOffset: 4},
		"it hides committed records": {ProducerID: 1, FirstOffset: 0, LastOffset: 3, LastStableOffset: 4},
	} {
		t.Run(name, func(t *testing.T) {
			x := abortedReplacement(t, entry)
			x.scrub()
			if got := x.aborted(); len(got) != 1 || got[0].ProducerID != 1 || got[0].FirstOffset != 2 {
				t.Errorf("the aborted transactions are %v, want that of producer 1 from offset 2", got)
			}
		})
	}
}

func TestCompactionKeepsTheCommittedValueIfTheIndexLacksAnAbortedTransaction(t *testing.T) {
	t.Parallel()
	x := abortedReplacement(t, index.TxnEntry{ProducerID: 9, FirstOffset: 2, LastOffset: 3, LastStableOffset: 4})
	if _, err := x.pass(); !errors.Is(err, errTxnIndexDamaged) {
		t.Errorf("the pass returned %v, want it to stop at the damaged index", err)
	}
	x.scrub()
	x.log.damage.repaired.Store(false) // as the cleaner does when it chooses the log again
	x.mustPass()
	if got := x.table()["k"]; got != "committed: true" {
		t.Errorf("the key has the value %q, want the committed one", got)
	}
	// The cleaner has dropped the aborted records, which is no damage.
	x.scrub()
	expect(t, "the number of EventRebuilt", x.count(EventRebuilt), 1)
}

// The snapshots after the missing segment are above the high watermark, where a transactional log does not use them.
func TestTransactionThatBeganInAMissingSegmentStaysOpen(t *testing.T) {
	t.Parallel()
	x := fourSegments(t)
	for _, b := range []record.Batch{idempotent(2, 0, 0, 1, true), batch(1, 10, ts0)} {
		if _, err := x.try(b, 0, AppendOptions{TxnVerified: true, Origin: OriginCoordinator}); err != nil {
			t.Fatal(err)
		}
	}
	x.close().remove(segment.LogName(4))
	x.open(func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = true, 0, 6, 4 })
	x.log.SetHighWatermark(6)
	v := x.log.View()
	defer v.Release()
	if v.LastStableOffset != 4 {
		t.Errorf("the last stable offset is %d, want 4, where the open transaction began", v.LastStableOffset)
	}
}

func TestTruncationKeepsCommittedRecordsForTheGracePeriod(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/data").start()
	grace := Grace{Ms: time.Hour.Milliseconds()}
	b.dirs.SetGrace(grace)
	l, err := b.dirs.Place("").Create(kafka.TopicPartition{Topic: "t"}, topicID, Config{SegmentBytes: 200}, true)
	if err != nil {
		t.Fatal(err)
	}
	for range 8 {
		if _, err := l.AppendAsLeader(batch(1, 10, ts0), 0, AppendOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	l.SetHighWatermark(7)
	if err := l.TruncateTo(7, "uncommitted"); err != nil || len(b.dirs.Discarded()) > 0 {
		t.Fatalf("a truncation of uncommitted records kept %+v, want nothing: %v", b.dirs.Discarded(), err)
	}
	if err := l.TruncateTo(3, "unclean election"); err != nil {
		t.Fatal(err)
	}
	b.stop().start()
	b.dirs.SetGrace(grace)
	b.dirs.Housekeep(b.now.Add(59 * time.Minute))
	kept := b.dirs.Discarded()
	if len(kept) != 1 || !strings.HasSuffix(kept[0].Dir, deleteSuffix) {
		t.Fatalf("after a restart the directory keeps %+v, want one set of records", kept)
	}
	var offsets []int64
	_, err = ScanPartition(b.fs, kept[0].Dir, func(b record.Batch) error {
		offsets = append(offsets, b.BaseOffset())
		return nil
	})
	if want := []int64{3, 4, 5, 6}; err != nil || !slices.Equal(offsets, want) {
		t.Errorf("the kept files have offsets %v, want %v: %v", offsets, want, err)
	}
	b.dirs.Housekeep(b.now.Add(time.Hour))
	if _, err := vfs.ReadFile(b.fs, kept[0].Dir+"/"+discardedNote); !isNotExist(err) || len(b.dirs.Discarded()) > 0 {
		t.Errorf("after the grace period the records are still there: %v", err)
	}
	b.stop()
}

// In a compacted log, only the indexes show that a segment file was removed.
func TestMissingSegmentIsNoticedAlthoughAFullDiskHadNoSpaceForItsIndexes(t *testing.T) {
	t.Parallel()
	x := fourSegments(t).close()
	x.cfg.Cleanup = CleanupCompact
	x.onFault().Add(vfs.Rule{Kind: vfs.OpWrite, Name: segment.TimeIndexName(1), Count: -1})
	x.open(recoverFrom(0)).close()
	x.remove(segment.LogName(1))
	x.open(func(o *Options) { o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark = true, 0, 4, 4 })
	if damaged := x.log.Damaged(); len(damaged) != 1 || damaged[0].From != 1 {
		t.Errorf("the damage is %+v, want offset 1 to be damaged", damaged)
	}
}

// A power loss can undo the removal of any of the files that a compaction has replaced. Those that come back must not
// pass for the evidence that the new segment was deleted on purpose.
func TestMissingCompactedSegmentIsNoticedAlthoughAPowerLossBringsBackItsPredecessor(t *testing.T) {
	t.Parallel()
	for name, removeOldFiles := range map[string]func(*tester){
		"removed after the delay": func(x *tester) { x.log.DeleteDue(x.now.Add(time.Hour)) },
		"removed at startup":      func(x *tester) { must(Sweep(x.crash(vfs.LoseNothing, 0).fs, x.dir)) },
	} {
		t.Run(name, func(t *testing.T) {
			x := newTester(t, compact(Config{SegmentBytes: 200})).open()
			for _, key := range []string{"a", "a", "b"} {
				x.append(exactlyKeyed(100, ts0, key))
			}
			x.log.SetHighWatermark(3)
			x.mustPass()
			if err := x.log.Flush(); err != nil {
				t.Fatal(err)
			}
			removeOldFiles(x)
			for seed := range uint64(50) {
				y := x.fork(vfs.LoseAny, seed)
				y.remove(segment.LogName(0))
				y.open(recoverFrom(3))
				if damaged := y.log.Damaged(); len(damaged) != 1 || damaged[0].From != 0 {
					t.Fatalf("crash %d: the damage is %+v, want the first segment to be damaged", seed, damaged)
				}
			}
		})
	}
}
