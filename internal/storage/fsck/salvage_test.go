package fsck

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/segment"
)

// salvage runs Salvage on a log that was flushed up to the given offset.
func (x *tester) salvage(flushed int64, execute bool) []Loss {
	x.t.Helper()
	points := log.FormatCheckpoint(map[kafka.TopicPartition]int64{{Topic: "t"}: flushed})
	if err := vfs.ReplaceFileSynced(x.mem, "/data/"+log.RecoveryPointCheckpoint, points); err != nil {
		x.t.Fatal(err)
	}
	losses, err := Salvage(x.fs, x.dir, execute, x.now)
	if err != nil {
		x.t.Fatal(err)
	}
	return losses
}

// committed returns the offsets that a read_committed consumer receives, by the algorithm of Kafka's clients.
func (x *tester) committed() (offsets []int64) {
	x.t.Helper()
	x.log.SetHighWatermark(x.leo())
	v := x.log.View()
	stable := v.LastStableOffset
	v.Release()
	pending, dropping := x.aborted(), map[int64]bool{}
	for next := int64(0); next < stable; {
		for _, b := range x.read(next, stable, 1<<20, true) {
			next = b.NextOffset()
			pending = slices.DeleteFunc(pending, func(a log.AbortedTxn) bool {
				dropping[a.ProducerID] = dropping[a.ProducerID] || a.FirstOffset <= b.LastOffset()
				return a.FirstOffset <= b.LastOffset()
			})
			if m, isMarker, _ := record.ParseEndTxnMarker(b); isMarker {
				dropping[m.ProducerID] = dropping[m.ProducerID] && m.Commit
			} else if !dropping[b.ProducerID()] {
				for i := range int64(b.Count()) {
					offsets = append(offsets, b.BaseOffset()+i)
				}
			}
		}
	}
	return offsets
}

func withoutLosses(offsets []int64, losses []Loss) []int64 {
	return slices.DeleteFunc(slices.Clone(offsets), func(o int64) bool {
		return slices.ContainsFunc(losses, func(l Loss) bool { return l.From <= o && o < l.To })
	})
}

// randomTransactions returns a flushed log in which three producers interleave transactions.
func randomTransactions(t *testing.T, rng *rand.Rand, bumpEpochs bool) *tester {
	c := log.DefaultConfig()
	c.SegmentBytes = 1500
	x := newTester(t, c).open()
	var open [3]bool
	var epochs [3]int16
	var sequences [3]int32
	end := func(p int) {
		if bumpEpochs {
			epochs[p], sequences[p] = epochs[p]+1, 0
		}
		x.end(marker(int64(p), epochs[p], rng.IntN(2) == 0, 0))
		open[p] = false
	}
	for range 60 {
		if p := rng.IntN(3); open[p] && rng.IntN(2) == 0 {
			end(p)
		} else {
			x.append(idempotent(int64(p), epochs[p], sequences[p], 2, true))
			open[p], sequences[p] = true, sequences[p]+2
		}
	}
	for p := range open {
		if open[p] && rng.IntN(4) > 0 {
			end(p)
		}
	}
	return x.commit()
}

// zero overwrites a random range of a random segment, as a failed sector would.
func (x *tester) zero(rng *rand.Rand) {
	names, _ := segment.ListFiles(x.fs, x.dir)
	names = slices.DeleteFunc(names, func(n string) bool { return !strings.HasSuffix(n, ".log") })
	name := names[rng.IntN(len(names))]
	data := slices.Clone(x.file(name))
	from := rng.IntN(len(data) - 40)
	clear(data[from:min(len(data), from+40+rng.IntN(400))])
	x.put(name, data)
}

func TestSalvageKeepsTheEndOffsetAndLeavesUnflushedDataToRecovery(t *testing.T) {
	t.Parallel()
	x := newReplica(t, 0).crash(vfs.LoseNothing, 0)
	x.flip(12, 4*replicaBatch-1, 1)
	o := x.options()
	o.RecoveryPoint, o.LastCopy = 24, true
	if _, err := log.Open(o); !log.IsDamagedFlushed(err) {
		t.Fatalf("recovery would assign the offsets again: %v", err)
	}
	if losses := x.salvage(21, true); len(losses) > 0 {
		t.Errorf("above the recovery point: %v", losses)
	}
	if losses := x.salvage(24, true); len(losses) != 1 || x.open(recoverFrom(24)).leo() != 24 {
		t.Errorf("below it: %v, end offset %d", losses, x.leo())
	}
}

func TestSalvageKeepsTheOutcomeOfEveryTransaction(t *testing.T) {
	t.Parallel()
	restored := 0
	for seed := range uint64(300) {
		rng := rand.New(rand.NewPCG(seed, 0))
		x := randomTransactions(t, rng, seed%2 == 0)
		before, end := x.committed(), x.leo()
		x.close().zero(rng)
		if seed%3 == 0 {
			x.zero(rng)
		}
		losses := x.salvage(end, true)
		if problems, err := Verify(x.fs, x.open(clean).close().dir); len(problems) > 0 || err != nil {
			t.Fatalf("seed %d: %v, %v", seed, problems, err)
		}
		// A new follower has only the batches.
		for _, reopen := range []func(){func() { x.open(clean) }, x.rebuildEverything} {
			reopen()
			got, want := x.committed(), withoutLosses(before, losses)
			// If all records of an open transaction are lost, it no longer holds back later ones.
			if x.leo() != end || len(got) < len(want) || !slices.Equal(got[:len(want)], want) {
				t.Fatalf("seed %d: after %v:\n%v, want\n%v", seed, losses, got, want)
			}
			x.close()
		}
		restored += strings.Count(fmt.Sprint(losses), "marker is restored")
	}
	if restored < 20 {
		t.Errorf("only %d commit markers were restored", restored)
	}
}

// rebuildEverything opens the closed log from its segments alone.
func (x *tester) rebuildEverything() {
	names, _ := segment.ListFiles(x.fs, x.dir)
	for _, n := range names {
		if strings.HasSuffix(n, "index") || strings.HasSuffix(n, ".snapshot") {
			x.remove(n)
		}
	}
	x.open(recoverFrom(0))
}

func TestSalvageAfterACrashExposesNoAbortedRecord(t *testing.T) {
	t.Parallel()
	x := newTester(t, log.DefaultConfig()).open()
	x.append(idempotent(7, 0, 0, 2, true))
	at := len(x.file(segment.LogName(0)))
	x.end(marker(7, 1, false, 0))
	x.append(idempotent(7, 1, 0, 2, true))
	x.end(marker(7, 2, true, 0))
	x.commit().crash(vfs.LoseNothing, 0).flip(0, at+70, 1)
	if x.exists(segment.TxnIndexName(0)) {
		x.remove(segment.TxnIndexName(0))
	}
	losses := x.salvage(6, true)
	if got := x.open(recoverFrom(6), lastCopy).committed(); !slices.Equal(got, []int64{3, 4}) ||
		!strings.Contains(fmt.Sprint(losses), "may have been committed") {
		t.Errorf("offsets %v after %v", got, losses)
	}
}

func TestAnInterruptedSalvageCanBeRepeated(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(1, 0))
	x := randomTransactions(t, rng, false)
	before, end := x.committed(), x.leo()
	x.close().flip(0, 700, 1)
	want := withoutLosses(before, x.salvage(end, false))
	var images []*tester
	x.onFault().Watch(func(vfs.Operation) *vfs.Failure {
		images = append(images, x.fork(vfs.LoseUnsynced, 0), x.fork(vfs.LoseNothing, 0))
		return nil
	})
	x.salvage(end, true)
	for i, y := range images {
		y.salvage(end, true)
		if got := y.open(clean).committed(); !slices.Equal(got, want) {
			t.Fatalf("image %d: %v, want %v", i, got, want)
		}
	}
}

// The marker and the transaction index are lost with the segment, while the snapshot shows no open transaction.
func TestSalvageOfAMissingSegmentDoesNotCommitAnAbortedTransaction(t *testing.T) {
	t.Parallel()
	for _, cut := range []int{0, 5} { // bytes that the previous segment has lost
		x := newTester(t, log.Config{SegmentBytes: 200, TimestampBeforeMaxMs: 1 << 60}).open()
		x.append(idempotent(7, 0, 0, 2, true))
		x.append(idempotent(7, 0, 2, 2, true))
		x.end(marker(7, 0, false, 0))
		x.commit().close()
		reopen := func() (err error) {
			o := x.options()
			o.RecoveryPoint, o.HighWatermark, o.Clean, o.LastCopy = 5, 5, true, true
			x.log, err = log.Open(o)
			return err
		}
		x.remove(segment.LogName(4))
		first := x.file(segment.LogName(0))
		x.put(segment.LogName(0), first[:len(first)-cut])
		if err := reopen(); !log.IsDamagedFlushed(err) {
			t.Fatal(err)
		}
		losses := x.salvage(5, true)
		if err := reopen(); err != nil {
			t.Fatal(err)
		}
		if got := x.committed(); len(got) > 0 || !strings.Contains(fmt.Sprint(losses), "may have been committed") {
			t.Errorf("cut %d: read_committed delivers %v after salvaging %v", cut, got, losses)
		}
	}
}

func TestASalvagedFileExpiresWithTheNextSegment(t *testing.T) {
	x := randomTransactions(t, rand.New(rand.NewPCG(1, 1)), false)
	end := x.leo()
	x.close()
	written := x.now.Add(-time.Hour)
	for _, name := range must(segment.ListFiles(x.fs, x.dir)) {
		x.fs.SetModTime(x.dir+"/"+name, written)
	}
	x.remove(segment.LogName(0))
	x.salvage(end, true)
	if got := must(x.fs.Stat(x.dir + "/" + segment.LogName(0))).ModTime(); !got.Equal(written) {
		t.Errorf("retention counts from %v, want %v like for the later segments", got, written)
	}
}
