package log

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// withKeys returns a compacted log with one committed record for each key, and two records in each segment.
func withKeys(t *testing.T, keys string, epochOf func(offset int) int32) *tester {
	x := newTester(t, compact(Config{SegmentBytes: 200})).open()
	for offset, key := range keys {
		must(x.try(exactlyKeyed(100, ts0, string(key)), epochOf(offset), AppendOptions{}))
	}
	x.log.SetHighWatermark(x.leo())
	return x
}

func inOneEpoch(int) int32 { return 0 }

func TestCopyOfACompactedLogHasEveryLeaderEpoch(t *testing.T) {
	t.Parallel()
	x := withKeys(t, "aaaaaaaaaaaaa", func(offset int) int32 { return int32(offset / 3) })
	x.mustPass()
	copied := newTester(t, x.cfg).open()
	for copied.leo() < x.leo() {
		for _, b := range x.read(copied.leo(), x.leo(), 1<<20, true) {
			copied.replicate(b)
		}
	}
	expect(t, "epochs of the copy", copied.viewUntilEnd(t).Epochs.String(), "{0:0, 1:3, 2:6, 3:9, 4:12}")
}

func TestEmptyBatchesDoNotAccumulate(t *testing.T) {
	t.Parallel()
	x := withKeys(t, "a", inOneEpoch)
	for range 50 {
		for range 4 {
			x.append(exactlyKeyed(100, ts0, "a"))
		}
		x.log.SetHighWatermark(x.leo())
		x.mustPass()
	}
	if batches := x.batches(); len(batches) > 8 {
		t.Errorf("after 50 passes over one key the batches are %v, want at most 8", batches)
	}
}

// reopenWithout starts a closed log after the removal of some segments with their indexes, and returns the damaged offsets.
func (x *tester) reopenWithout(logStart, cleanedTo int64, bases ...int64) string {
	for _, base := range bases {
		x.remove(segment.LogName(base))
		x.remove(segment.IndexName(base))
		x.remove(segment.TimeIndexName(base))
	}
	x.open(clean, func(o *Options) { o.LogStart, o.CleanedTo = logStart, cleanedTo })
	defer x.close()
	damaged := ""
	for _, d := range x.log.Damaged() {
		damaged += fmt.Sprintf("[%d, %d)", d.From, d.To)
	}
	return damaged
}

func TestCompactedSegmentThatIsRemovedWithItsIndexesIsDamage(t *testing.T) {
	t.Parallel()
	x := withKeys(t, "azbzczdze", inOneEpoch)
	x.mustPass()
	x.close()
	expect(t, "damage of the whole log", x.reopenWithout(0, 8), "")
	expect(t, "damage without a segment", x.reopenWithout(0, 8, 2), "[2, 4)")

	neverCleaned := withKeys(t, "abcde", inOneEpoch).close()
	expect(t, "damage before the first pass", neverCleaned.reopenWithout(0, -1, 2), "[2, 4)")
}

func TestGapsThatKafkaHasLeftAreNoDamageButLaterOnesAre(t *testing.T) {
	t.Parallel()
	x := withKeys(t, "azbzczdze", inOneEpoch)
	x.mustPass()
	x.close()
	const kafkasLogStart = -1 // Kafka checkpoints none
	expect(t, "damage after Kafka has stopped", x.reopenWithout(kafkasLogStart, 8, 2), "")
	expect(t, "damage at the next start", x.reopenWithout(0, 8), "")
	expect(t, "damage without a later segment", x.reopenWithout(0, 8, 6), "[6, 8)")
}

func TestReadersFindTheRecordsAfterManyEmptyBatches(t *testing.T) {
	t.Parallel()
	x := withKeys(t, "b"+strings.Repeat("a", 99)+"z", func(offset int) int32 { return int32(offset) })
	x.mustPass()
	v := x.viewUntilEnd(t)
	expect(t, "the next record", nextRecord(v, 1), 99)
	expect(t, "the time of the next record", v.TimestampAt(99), ts0)
	firstOffset := func(bound int64) int64 {
		data := must(v.ReadPastEmpty(1, bound, 1<<20, true))
		return record.Batch(must(data.ReadAll(nil))).BaseOffset()
	}
	expect(t, "the start of a read", firstOffset(v.HighWatermark), 99)
	expect(t, "the start of a read that finds no record", firstOffset(50), 49)
	run := must(v.Read(2, v.HighWatermark, 1<<20, true))
	expect(t, "the bytes before the second empty batch", run.BeforeEmptyRun().Length, record.HeaderSize)
}

func TestACopyThatStartsWithAnEmptyBatchRollsByTheTimeOfItsRecords(t *testing.T) {
	t.Parallel()
	for _, restart := range []bool{false, true} {
		c := DefaultConfig()
		c.Cleanup, c.SegmentMs = CleanupCompact, 1000
		x := newTester(t, c).open()
		x.replicate(record.NewEmptyBatch(0, 0, 0))
		x.append(exactlyKeyed(100, ts0, "a"))
		if restart {
			x.close().open(clean)
		}
		x.append(exactlyKeyed(100, ts0+2000, "a"))
		expect(t, "the number of segments", len(x.viewUntilEnd(t).Segments()), 2)
	}
}

// compactedWithout returns a compacted replica that has lost the segment at base.
func compactedWithout(t *testing.T, base int64) *tester {
	x := withKeys(t, "azbzczdze", inOneEpoch)
	x.mustPass()
	x.close().remove(segment.LogName(base))
	return x.open(clean, func(o *Options) { o.LogStart, o.CleanedTo = 0, 8 }).commit()
}

func TestCompactedReplicasThatLackDifferentSegmentsRepairEachOther(t *testing.T) {
	t.Parallel()
	first, second := compactedWithout(t, 0), compactedWithout(t, 4)
	succeed(t, first.repairFrom(second))
	succeed(t, second.repairFrom(first))
	expect(t, "the keys of the first replica", len(first.table()), 6)
	expect(t, "the keys of the second replica", len(second.table()), 6)
}

func TestARepairCopiesASalvageOnlyOverRecordsThatAreLostHereToo(t *testing.T) {
	t.Parallel()
	salvaged := newTester(t, compact(Config{SegmentBytes: 200})).open()
	salvaged.replicate(record.NewSalvagedBatch(0, 1, 0))
	for _, key := range "bzczdze" {
		salvaged.append(exactlyKeyed(100, ts0, string(key)))
	}
	salvaged.commit().mustPass()
	succeed(t, compactedWithout(t, 0).repairFrom(salvaged))

	hasTheRecords := compactedWithout(t, 4)
	if err := hasTheRecords.repairFrom(salvaged); !strings.Contains(fmt.Sprint(err), "has given up offsets 0 to 1") {
		t.Errorf("the repair returned %v, want it to reject the salvaged replica", err)
	}
	expect(t, "the first record", nextRecord(hasTheRecords.viewUntilEnd(t), 0), 0)
}

func TestASegmentThatCompactionHasDroppedBeforeAGapIsNoDamageEvenIfTheInventoryCannotBeWritten(t *testing.T) {
	t.Parallel()
	x := withKeys(t, "abzzccdze", inOneEpoch).close()
	expect(t, "damage after Kafka has stopped", x.reopenWithout(-1, 6, 4), "")
	p := x.probed()
	x.cfg.SegmentBytes = 400 // so that only the first two segments become one
	x.open(func(o *Options) {
		o.Clean, o.LogStart, o.RecoveryPoint, o.HighWatermark, o.CleanedTo = true, 0, 9, 9, 0
	})
	p.interrupt = func(operation string) error {
		if strings.HasPrefix(operation, "create "+extension.FileInventory) {
			return syscall.ENOSPC
		}
		return nil
	}
	x.mustPass()
	x.open(func(o *Options) { o.LogStart, o.RecoveryPoint, o.HighWatermark, o.CleanedTo = 0, 9, 9, 0 })
	expect(t, "the damage after a crash", len(x.log.Damaged()), 0)
}
