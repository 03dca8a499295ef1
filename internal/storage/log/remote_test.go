package log

import (
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/producer"
)

// openTiered opens the log /d/t-0 without checkpoints. Each batch gets a segment of its own.
func openTiered(t *testing.T, fsys vfs.FS) *Log {
	t.Helper()
	c := DefaultConfig()
	c.Tiered, c.SegmentBytes = true, 100
	l, err := Open(Options{
		FS: fsys, Dir: "/d/t-0", Config: c, RecoveryPoint: -1, LogStart: -1, HighWatermark: -1,
		Logger: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// fourProducers appends offsets 0 to 3 in epoch 1, each from another producer.
func fourProducers(t *testing.T, disk *vfs.Mem, fsys vfs.FS) *Log {
	if err := disk.MkdirAll("/d", 0o755); err != nil || disk.SyncDir("/") != nil {
		t.Fatal(err)
	}
	l := openTiered(t, fsys)
	for id := range int64(4) {
		b := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: id}})
		_ = b.Append(time.Now().UnixMilli(), nil, nil, nil) // cannot fail
		if _, err := l.AppendAsLeader(b.Bytes(), 1, AppendOptions{Alone: true}); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Flush(); err != nil {
		t.Fatal(err)
	}
	return l
}

func describeTiered(l *Log) string {
	v := l.View()
	defer v.Release()
	return fmt.Sprintf("%d %d %d %v %d", v.LogStartOffset, v.LocalLogStartOffset, v.EndOffset, v.Epochs,
		l.ProducerCount())
}

// afterEachCrash calls check with the log that is recovered after a power loss before each file operation of change,
// and after the last one.
func afterEachCrash(t *testing.T, change func(*Log) error, check func(recovered *Log, completed bool)) {
	disk := vfs.NewMem()
	fault := vfs.NewFault(disk)
	l := fourProducers(t, disk, fault)
	crash := func(completed bool) {
		for seed := range uint64(8) {
			check(openTiered(t, disk.CrashClone(vfs.LoseSome, seed)), completed)
		}
		check(openTiered(t, disk.CrashClone(vfs.LoseUnsynced, 0)), completed)
	}
	fault.Watch(func(vfs.Operation) *vfs.Failure { crash(false); return nil })
	if err := change(l); err != nil {
		t.Fatal(err)
	}
	crash(true)
}

func TestCrashDuringOffloadKeepsTheLogStartEpochsAndProducers(t *testing.T) {
	afterEachCrash(t, func(l *Log) error { return offloadBelow(l, 3) }, func(l *Log, completed bool) {
		v := l.View()
		defer v.Release()
		if got := describeTiered(l); got != fmt.Sprint("0 ", v.LocalLogStartOffset, " 4 {1:0} 4") ||
			(completed && v.LocalLogStartOffset != 3) {
			t.Fatalf("recovered %s", got)
		}
	})
}

func TestCrashDuringARebuildLeavesAPrefixOrTheNewState(t *testing.T) {
	epochs, _ := leaderepoch.New(leaderepoch.Entry{Epoch: 1}, leaderepoch.Entry{Epoch: 5, StartOffset: 50})
	one := map[int64]*producer.State{9: {ID: 9, TxnFirstOffset: -1}}
	snapshot := producer.FormatSnapshot(&producer.Table{ByID: one})
	afterEachCrash(t, func(l *Log) error {
		return l.StartAfterRemote(Remote{End: 100, Epochs: epochs}, snapshot, "test", Delete)
	}, func(l *Log, completed bool) {
		v := l.View()
		defer v.Release()
		if got := describeTiered(l); got != "0 100 100 {1:0, 5:50} 1" && (completed || v.EndOffset > 4) {
			t.Fatalf("recovered %s", got)
		}
	})
}

func offloadBelow(l *Log, end int64) error {
	v := l.View()
	defer v.Release()
	return l.Offload(v, end, Delete)
}

func TestOffloadRejectsAComparisonFromBeforeATruncation(t *testing.T) {
	disk := vfs.NewMem()
	l := fourProducers(t, disk, disk)
	checked := l.View()
	defer checked.Release()
	if err := l.TruncateTo(3, "test"); err != nil {
		t.Fatal(err)
	}
	if err := l.Offload(checked, 2, Delete); !errors.Is(err, ErrTruncated) {
		t.Errorf("Offload returned %v and left %s, want ErrTruncated", err, describeTiered(l))
	}
}

// A higher log start offset would make this replica, as leader, delete the remote records below it.
func TestTruncationBelowTheLocalLogKeepsTheLogStart(t *testing.T) {
	disk := vfs.NewMem()
	l := fourProducers(t, disk, disk)
	if err := offloadBelow(l, 3); err != nil {
		t.Fatal(err)
	}
	if err := l.TruncateTo(2, "test"); err != nil || describeTiered(l) != "0 0 0 {} 0" {
		t.Errorf("%s, %v", describeTiered(l), err)
	}
}
