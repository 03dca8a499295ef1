package log

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// salvage runs Salvage on a log that was flushed up to the given offset.
func (x *tester) salvage(flushed int64, execute bool) []Loss {
	x.t.Helper()
	points := FormatCheckpoint(map[kafka.TopicPartition]int64{{Topic: "t"}: flushed})
	if err := vfs.ReplaceFileSynced(x.mem, "/data/"+RecoveryPointCheckpoint, points); err != nil {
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
			pending = slices.DeleteFunc(pending, func(a AbortedTxn) bool {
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

func lastCopy(o *Options) { o.LastCopy = true }

func TestRecoveryOfTheLastCopyRemovesNoIntactRecord(t *testing.T) {
	t.Parallel()
	crashed := newReplica(t, 3)
	all := crashed.committed()
	for pos := range 4 * replicaBatch { // every byte of the active segment
		from := int64(12 + pos/replicaBatch*3)
		x := crashed.fork(vfs.LoseNothing, 0)
		x.flip(12, pos, 0x10)
		damaged := x.file(segment.LogName(12))
		o := x.options()
		o.RecoveryPoint, o.LastCopy = 24, true
		_, err := Open(o)
		if !IsDamagedFlushed(err) || !bytes.Equal(x.file(segment.LogName(12)), damaged) {
			t.Fatalf("byte %d: %v, %d bytes are left", pos, err, len(x.file(segment.LogName(12))))
		}
		want := []Loss{{Segment: segment.LogName(12), From: from, To: from + 3, Bytes: int64(replicaBatch)}}
		if got := x.salvage(24, false); fmt.Sprint(got) != fmt.Sprint(want) ||
			!bytes.Equal(x.file(segment.LogName(12)), damaged) {
			t.Fatalf("byte %d: the dry run found %v", pos, got)
		}
		losses := x.salvage(24, true)
		x.open(recoverFrom(24), lastCopy)
		if got := x.committed(); x.leo() != 24 || !slices.Equal(got, withoutLosses(all, want)) ||
			!bytes.Equal(x.file(losses[0].Original), damaged) || len(x.scrub()) > 0 {
			t.Fatalf("byte %d: offsets %v, end offset %d", pos, got, x.leo())
		}
	}
}

// Its log end offset would otherwise win an election of the most complete log.
func TestRecoveryTruncatesAtADamagedBaseOffset(t *testing.T) {
	t.Parallel()
	x := newReplica(t, 0).crash(vfs.LoseNothing, 0)
	x.flip(12, replicaBatch+6, 1)
	if x.open(recoverFrom(24)); x.leo() != 15 {
		t.Errorf("the log ends at %d", x.leo())
	}
}

func TestRecoveryOfTheLastCopyReportsWhereItEnds(t *testing.T) {
	t.Parallel()
	for name, pos := range map[string]int{"a record": 70, "the last length": 3*replicaBatch + 9} {
		x := newReplica(t, 3).crash(vfs.LoseNothing, 0)
		x.flip(12, pos, 1)
		o := x.options()
		o.RecoveryPoint, o.LastCopy = 22, true
		_, err := Open(o)
		if e, ok := errors.AsType[*DamagedFlushedError](err); !ok || e.LastEpoch != 3 ||
			e.EndOffset != map[bool]int64{true: 24, false: 22}[pos == 70] {
			t.Errorf("%s: %v, %+v", name, err, e)
		}
	}
}
