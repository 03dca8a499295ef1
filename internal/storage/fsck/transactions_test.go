package fsck

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/index"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// abortedThenOpen returns a closed log in which producer 7 has an aborted transaction at the offsets 0 to 2, and an
// open one at 3 and 4.
func abortedThenOpen(t *testing.T) *tester {
	x := newTester(t, log.DefaultConfig()).open()
	x.append(idempotent(7, 1, 0, 2, true))
	x.end(marker(7, 1, false, 0))
	x.append(idempotent(7, 1, 2, 2, true))
	return x.commit().close()
}

func TestVerifyNamesWhatAnIndexOrSnapshotGetsWrong(t *testing.T) {
	t.Parallel()
	snapshot := func(change func(*producer.Table)) func(*tester) {
		return func(x *tester) {
			table := must(producer.ParseSnapshot(x.file(segment.SnapshotName(5))))
			change(&table)
			x.put(segment.SnapshotName(5), producer.FormatSnapshot(&table))
		}
	}
	aborted := func(entries ...index.TxnEntry) func(*tester) {
		return func(x *tester) { x.put(segment.TxnIndexName(0), index.FormatTxnEntries(entries)) }
	}
	times := func(offset int32, padding int) func(*tester) {
		return func(x *tester) {
			data := index.FormatTimeEntries([]index.TimeEntry{{Timestamp: ts0 + 1, RelativeOffset: offset}})
			x.put(segment.TimeIndexName(0), append(data, make([]byte, padding)...))
		}
	}
	for _, c := range []struct {
		want   string // empty if there is no problem
		change func(*tester)
	}{
		{"", func(*tester) {}},
		{"", times(1, 2*index.TimeEntrySize)},
		{"no batch ends at this offset", times(3, 0)},
		{"ends at 4", func(x *tester) {
			last := len(x.file(segment.LogName(0))) - len(idempotent(7, 1, 2, 2, true))
			entry := index.OffsetEntry{RelativeOffset: 3, Position: int32(last)}
			x.put(segment.IndexName(0), index.FormatOffsetEntries([]index.OffsetEntry{entry}))
		}},
		{"from offset 0 is missing", aborted()},
		{"from offset 0 is missing", aborted(index.TxnEntry{ProducerID: 8, LastOffset: 2})},
		{"from offset 0 is missing", aborted(index.TxnEntry{ProducerID: 7, FirstOffset: 1, LastOffset: 2})},
		{"no marker at the end", aborted(index.TxnEntry{ProducerID: 7, LastOffset: 4})},
		{"has epoch 0, but its batches have epoch 1", snapshot(func(p *producer.Table) { p.ByID[7].Epoch = 0 })},
		{"the snapshot says -1", snapshot(func(p *producer.Table) { p.ByID[7].TxnFirstOffset = -1 })},
		{"the snapshot has offset 1", snapshot(func(p *producer.Table) {
			*p = producer.Table{}
			p.Appended(idempotent(7, 1, 0, 2, true), 0)
		})},
		{"at or above the snapshot's own offset", func(x *tester) {
			x.put(segment.SnapshotName(3), x.file(segment.SnapshotName(5)))
		}},
		{"begins below the end offset 5", func(x *tester) { x.put(segment.LogName(4), nil) }},
	} {
		x := abortedThenOpen(t)
		c.change(x)
		problems := must(Verify(x.fs, x.dir))
		if (c.want == "") != (len(problems) == 0) || !strings.Contains(fmt.Sprint(problems), c.want) {
			t.Errorf("Verify found %v, want %q", problems, c.want)
		}
	}
}

func TestSalvageRefusesToGuessWithoutATransactionIndex(t *testing.T) {
	t.Parallel()
	x := abortedThenOpen(t)
	x.salvage(5, false) // writes the recovery point
	x.put(segment.TxnIndexName(0), []byte("damaged"))
	if _, err := Salvage(x.fs, x.dir, true, x.now); err == nil || !strings.Contains(err.Error(), "is damaged too") {
		t.Errorf("Salvage returned %v, want an error about the transaction index", err)
	}
}

// After a crash there is no snapshot that shows whether the damaged batch was the marker of the open transaction.
func TestSalvageReportsATransactionWhoseOutcomeIsUncertain(t *testing.T) {
	t.Parallel()
	for want, finish := range map[string]func(*tester){
		"is taken as committed":    func(x *tester) { x.end(marker(7, 0, true, 0)) },
		"is taken as aborted":      func(x *tester) { x.end(marker(7, 0, false, 0)) },
		"may have lost its marker": func(x *tester) { x.append(idempotent(7, 0, 2, 1, true)) },
	} {
		x := newTester(t, log.DefaultConfig()).open()
		x.append(idempotent(7, 0, 0, 2, true))
		second := len(x.file(segment.LogName(0)))
		x.append(batch(1, 100, ts0))
		finish(x)
		x.commit().crash(vfs.LoseNothing, 0).flip(0, second+70, 1)
		if x.exists(segment.TxnIndexName(0)) {
			x.remove(segment.TxnIndexName(0))
		}
		if losses := x.salvage(4, true); len(losses) != 1 || !strings.Contains(fmt.Sprint(losses), want) {
			t.Errorf("Salvage gave up %v, want one loss whose transaction %s", losses, want)
		}
	}
}

func TestSalvageFillsASegmentWhoseFileIsGone(t *testing.T) {
	t.Parallel()
	x := newReplica(t, 3).close()
	x.remove(segment.LogName(0))
	if problems := must(Verify(x.fs, x.dir)); !strings.Contains(fmt.Sprint(problems), "the segment file is missing") {
		t.Errorf("Verify found %v, want the missing file", problems)
	}
	for _, execute := range []bool{false, true} {
		losses := x.salvage(24, execute)
		if len(losses) != 1 || losses[0].From != 0 || losses[0].To != 12 || x.exists(segment.LogName(0)) != execute {
			t.Fatalf("execute %t: gave up %v, want the offsets 0 to 11, and a new file only if executed",
				execute, losses)
		}
	}
	got := x.open(recoverFrom(24), lastCopy).committed()
	if want := []int64{12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23}; !slices.Equal(got, want) {
		t.Errorf("the log has the offsets %v, want %v", got, want)
	}
}
