package fsck

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/storage/segment"
)

// failEachOperation calls run on copies of x, in each of which another file operation fails. It expects run to return
// that error, unless the operation's description contains one of optional.
func failEachOperation(x *tester, optional []string, run func(*tester) error, after func(*tester, string)) {
	x.t.Helper()
	for n := 0; ; n++ {
		y := x.fork(vfs.LoseNothing, 0)
		seen, failed := 0, ""
		y.onFault().Watch(func(op vfs.Operation) *vfs.Failure {
			if seen++; seen != n+1 {
				return nil
			}
			failed = op.String()
			return &vfs.Failure{Err: syscall.EIO}
		})
		err := run(y)
		if failed == "" {
			return
		}
		isOptional := slices.ContainsFunc(optional, func(part string) bool { return strings.Contains(failed, part) })
		if !isOptional && !errors.Is(err, syscall.EIO) {
			x.t.Errorf("got %v after a failure of %s, want EIO", err, failed)
		}
		after(y, failed)
	}
}

func TestTheReadingToolsReportAnIOError(t *testing.T) {
	t.Parallel()
	x := abortedThenOpen(t)
	nothing := func(*tester, string) {}
	failEachOperation(x, []string{log.CleanShutdownName}, func(y *tester) error {
		_, err := Verify(y.fs, y.dir)
		return err
	}, nothing)
	failEachOperation(x, nil, func(y *tester) error {
		_, err := ScanPartition(y.fs, y.dir, func(record.Batch) error { return nil })
		return err
	}, nothing)
}

func TestSalvageReportsAnIOErrorAndCanBeRepeated(t *testing.T) {
	t.Parallel()
	x := newReplica(t, 3).close()
	x.flip(0, replicaBatch+70, 1)
	x.salvage(24, false) // writes the recovery point
	optional := []string{log.CleanShutdownName, ".snapshot", leaderepoch.CheckpointName}
	failEachOperation(x, optional, func(y *tester) error {
		_, err := Salvage(y.fs, y.dir, true, y.now)
		return err
	}, func(y *tester, failed string) {
		if strings.HasPrefix(failed, "write") && y.exists(segment.LogName(0)+segment.TmpSuffix) {
			t.Errorf("after a failure of %s the incomplete file remains, want it removed", failed)
		}
		y.salvage(24, true)
		if got := y.open(clean).committed(); len(got) != 21 || slices.Contains(got, 3) {
			t.Errorf("after a failure of %s the log has the offsets %v, want all but 3 to 5", failed, got)
		}
	})
}

func TestVerifyReportsAMalformedFile(t *testing.T) {
	t.Parallel()
	for _, name := range []string{
		segment.IndexName(0), segment.TimeIndexName(0), segment.TxnIndexName(0), leaderepoch.CheckpointName,
	} {
		x := abortedThenOpen(t)
		x.put(name, []byte("bad"))
		if problems := must(Verify(x.fs, x.dir)); len(problems) != 1 || problems[0].File != name {
			t.Errorf("Verify found %v, want one problem in %s", problems, name)
		}
	}
}

func TestWithoutTheEpochCheckpointAHoleContinuesThePreviousEpoch(t *testing.T) {
	t.Parallel()
	x := newReplica(t, 3).close()
	x.flip(0, replicaBatch+70, 1)
	x.remove(leaderepoch.CheckpointName)
	x.salvage(24, true)
	for _, b := range x.open(clean).read(0, 12, 1<<20, true) {
		if b.PartitionLeaderEpoch() != 3 {
			t.Errorf("the batch at %d has leader epoch %d, want 3", b.BaseOffset(), b.PartitionLeaderEpoch())
		}
	}
}

func TestSalvageAddsNoMarkerBeforeAnIntactAbortMarker(t *testing.T) {
	t.Parallel()
	x := abortedThenOpen(t).open(clean)
	damaged := len(x.file(segment.LogName(0)))
	x.append(idempotent(7, 1, 4, 1, true))
	x.end(marker(7, 1, false, 0))
	x.commit().close().flip(0, damaged+65, 1)
	losses := x.salvage(7, true)
	if got := x.open(clean).committed(); len(got) > 0 || len(losses) != 1 || len(losses[0].Notes) > 0 {
		t.Errorf("read_committed delivers %v after %v, want nothing, and one loss without notes", got, losses)
	}
}

// Such a snapshot does not show that the transaction indexes are complete, so it cannot prove a commit.
func TestSalvageIgnoresASnapshotThatIsDamagedOrNotFlushed(t *testing.T) {
	t.Parallel()
	for offset, snapshot := range map[int64][]byte{3: []byte("bad"), 4: producer.FormatSnapshot(&producer.Table{})} {
		x := newTester(t, log.DefaultConfig()).open()
		x.append(idempotent(7, 0, 0, 2, true))
		damaged := len(x.file(segment.LogName(0)))
		x.end(marker(7, 0, false, 0))
		x.commit().crash(vfs.LoseNothing, 0).flip(0, damaged+70, 1)
		x.put(segment.TxnIndexName(0), nil)
		x.put(segment.SnapshotName(offset), snapshot)
		if losses := x.salvage(3, false); !strings.Contains(fmt.Sprint(losses), "may have lost its marker") {
			t.Errorf("with the snapshot at %d Salvage gave up %v, want the transaction left open", offset, losses)
		}
	}
}
