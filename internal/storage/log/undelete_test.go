package log

import (
	"errors"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/segment"
)

var (
	deletedPartition = kafka.TopicPartition{Topic: "t"}
	errNoCopy        = errors.New("no copy")
)

// startWithGrace is start with a grace period, and with metadata in which t-0 gets the verdict.
func (b *broker) startWithGrace(verdict Verdict) *broker {
	b.t.Helper()
	d, err := OpenDirs(b.options())
	if err != nil {
		b.t.Fatal(err)
	}
	b.dirs = d
	d.SetGrace(Grace{Ms: time.Hour.Milliseconds()})
	failed, err := d.Load(b.t.Context(), func(kafka.TopicPartition, [16]byte) Verdict { return verdict })
	if err != nil || len(failed) > 0 {
		b.t.Fatal(err, failed)
	}
	return b
}

// undeletedVerdict is that of a replica on which an election relies.
var undeletedVerdict = Verdict{
	Keep: true, Config: DefaultConfig(), Required: true, Assigned: "/data", TopicID: topicID, LastCopy: true,
}

// withDeletedRecords returns a stopped broker whose log t-0 has the offsets [2, 5). Only a checkpoint has its start.
func withDeletedRecords(t *testing.T) *broker {
	b := newBroker(t, "/data").startWithGrace(undeletedVerdict)
	l := b.create("t", 0, DefaultConfig())
	b.produce("t", 0, 5)
	if err := l.AdvanceLogStart(2, "test"); err != nil {
		t.Fatal(err)
	}
	return b.stop()
}

// placeUndeleted does what the replica manager does for an undeleted partition.
func (b *broker) placeUndeleted() *Place {
	note, kept := b.dirs.Restorables()[kafka.TopicIDPartition{TopicID: topicID}]
	place := b.dirs.Place("/data")
	if kept {
		place = b.dirs.PlaceRestored(note)
	}
	place.IfMissing, place.LastCopy = errNoCopy, true
	return place
}

func (b *broker) expectUndeleted() {
	b.t.Helper()
	l, err := b.placeUndeleted().Create(deletedPartition, topicID, DefaultConfig(), false)
	if err != nil {
		b.t.Fatal(err)
	}
	v := l.View()
	defer v.Release()
	if v.LogStartOffset != 2 || v.HighWatermark != 5 || v.EndOffset != 5 {
		b.t.Fatalf("the log has [%d, %d) with the high watermark %d, want [2, 5) and 5", v.LogStartOffset,
			v.EndOffset, v.HighWatermark)
	}
}

func TestUndeletedLogKeepsItsOffsetsAfterAPowerLossAtAnyStep(t *testing.T) {
	var place *Place
	steps := []func(*broker) error{
		func(b *broker) error { return b.dirs.DeleteRestorable(deletedPartition) },
		func(b *broker) error { return b.dirs.CheckpointPositions() },
		func(b *broker) error {
			// A later topic has the name for a while, and leaves its own entries in the checkpoints.
			_, err := b.dirs.Create(deletedPartition, [16]byte{8}, DefaultConfig(), "", true)
			b.produce("t", 0, 1)
			return errors.Join(err, b.dirs.CheckpointPositions(), b.dirs.DeleteRestorable(deletedPartition))
		},
		func(b *broker) error {
			place = b.placeUndeleted()
			place.Prepare(deletedPartition, topicID, false)
			return b.fs.SyncDir("/data")
		},
		func(*broker) error {
			_, err := place.Create(deletedPartition, topicID, DefaultConfig(), false)
			return err
		},
	}
	for done := range len(steps) + 1 {
		t.Run(fmt.Sprint("after ", done, " steps"), func(t *testing.T) {
			b := withDeletedRecords(t).startWithGrace(undeletedVerdict)
			for _, step := range steps[:done] {
				if err := step(b); err != nil {
					t.Fatal(err)
				}
			}
			b.kill(vfs.LoseUnsynced).startWithGrace(undeletedVerdict).expectUndeleted()
			b.kill(vfs.LoseUnsynced).startWithGrace(undeletedVerdict).expectUndeleted()
			b.stop()
		})
	}
}

func TestLogOfATopicThatWasDeletedWhileTheBrokerWasDownCanBeUndeleted(t *testing.T) {
	b := withDeletedRecords(t).startWithGrace(Verdict{Restorable: true})
	if kept := b.dirs.Discarded(); len(kept) != 1 || kept[0].From != 2 || kept[0].To != 5 || kept[0].Bytes == 0 {
		t.Fatalf("got %+v, want the offsets [2, 5) to be kept", kept)
	}
	b.stop().startWithGrace(undeletedVerdict).expectUndeleted()
	b.stop()
}

func TestDiskThatIsFullForAMomentDoesNotTurnADeletionIntoAPurge(t *testing.T) {
	b := withDeletedRecords(t)
	b.fs = vfs.NewFault(b.mem, vfs.Rule{Kind: vfs.OpWrite, Name: discardedNote, Err: syscall.ENOSPC})
	b.startWithGrace(undeletedVerdict)
	if err := b.dirs.DeleteRestorable(deletedPartition); err != nil {
		t.Errorf("the deletion returned %v, want it to succeed", err)
	}
	b.dirs.Housekeep(b.dirs.o.Now())
	b.stop().startWithGrace(undeletedVerdict).expectUndeleted()
	b.stop()
}

func TestDeletionFreesADiskThatStaysFull(t *testing.T) {
	b := withDeletedRecords(t)
	b.fs = vfs.NewFault(b.mem, vfs.Rule{Kind: vfs.OpWrite, Name: discardedNote, Err: syscall.ENOSPC, Count: -1})
	b.startWithGrace(undeletedVerdict)
	if err := b.dirs.DeleteRestorable(deletedPartition); err != nil {
		t.Errorf("the deletion returned %v, want it to succeed", err)
	}
	b.dirs.Housekeep(b.dirs.o.Now().Add(unsavedNoteLimit))
	expect(t, "the number of kept logs", len(b.dirs.Restorables()), 0)
	b.expectNoPartitionDirectory()
	b.stop()
}

func (b *broker) expectNoPartitionDirectory() {
	b.t.Helper()
	entries, err := b.mem.ReadDir("/data")
	if err != nil {
		b.t.Fatal(err)
	}
	for _, e := range entries {
		if _, _, isPartition := parseDirName(e.Name()); isPartition && e.IsDir() {
			b.t.Errorf("%s is left, want its space to be freed", e.Name())
		}
	}
}

// deletedOnAFullDisk returns a running broker that has deleted t-0 and had no space for the note, which it will lack for
// as many attempts as given, or always if that is -1.
func deletedOnAFullDisk(t *testing.T, attempts int) *broker {
	b := withDeletedRecords(t)
	b.fs = vfs.NewFault(b.mem, vfs.Rule{Kind: vfs.OpWrite, Name: discardedNote, Err: syscall.ENOSPC, Count: attempts})
	b.startWithGrace(undeletedVerdict)
	if err := errors.Join(b.dirs.DeleteRestorable(deletedPartition), b.dirs.CheckpointPositions()); err != nil {
		t.Fatal(err)
	}
	return b
}

func TestCrashWhileTheDiskIsFullDoesNotTurnADeletionIntoAPurge(t *testing.T) {
	verdicts := map[string]Verdict{"still deleted": {Restorable: true}, "undeleted meanwhile": undeletedVerdict}
	for name, verdict := range verdicts {
		t.Run(name, func(t *testing.T) {
			b := deletedOnAFullDisk(t, 1).kill(vfs.LoseUnsynced).startWithGrace(verdict)
			b.expectUndeleted()
			b.stop()
		})
	}
}

func TestFullDiskDoesNotPurgeALogWhoseTopicWasUndeleted(t *testing.T) {
	b := deletedOnAFullDisk(t, 2)
	defer b.stop()
	b.dirs.ProtectRestorables(func(Discarded) bool { return true })
	b.dirs.dirs[0].lowSpace.Store(true)
	b.dirs.Housekeep(b.dirs.o.Now().Add(unsavedNoteLimit))
	b.expectUndeleted()
}

func TestLackOfFileDescriptorsDoesNotTurnADeletionIntoAPurge(t *testing.T) {
	b := withDeletedRecords(t)
	b.fs = vfs.NewFault(b.mem, vfs.Rule{Kind: vfs.OpWrite, Name: discardedNote, Err: syscall.EMFILE, Count: 2})
	b.startWithGrace(undeletedVerdict)
	defer b.stop()
	if err := b.dirs.DeleteRestorable(deletedPartition); err != nil {
		t.Fatal(err)
	}
	b.dirs.Housekeep(b.dirs.o.Now().Add(unsavedNoteLimit))
	b.expectUndeleted()
}

func TestRenameThatFreesAFullDiskTakesItsSpaceFromTheReserveFile(t *testing.T) {
	deleteRecords := func(b *broker) error {
		l, _ := b.dirs.Log("t", 0)
		return l.TruncateFullyAndStartAt(9, "test")
	}
	steps := map[string]func(*broker) error{
		deleteSuffix:          func(b *broker) error { return b.dirs.Delete(deletedPartition, Delete) },
		segment.DeletedSuffix: deleteRecords,
	}
	for suffix, step := range steps {
		t.Run(suffix, func(t *testing.T) {
			b := withDeletedRecords(t)
			reserve := make([]byte, diskspace.MaxBallast)
			if err := vfs.WriteFileAtomic(b.mem, "/data/"+diskspace.BallastName, reserve); err != nil {
				t.Fatal(err)
			}
			b.fs = vfs.NewFault(b.mem, vfs.Rule{Kind: vfs.OpRename, Name: suffix, Err: syscall.ENOSPC})
			b.startWithGrace(undeletedVerdict)
			defer b.stop()
			if err := step(b); err != nil || len(b.dirs.Offline()) > 0 {
				t.Fatalf("got %v and the offline directories %v, want the deletion to succeed", err, b.dirs.Offline())
			}
			expect(t, "the size of the reserve file", diskspace.Ballast(b.mem, "/data"),
				diskspace.MaxBallast-diskspace.BallastSlice)
		})
	}
}

func TestStopIsNotCleanWhileADeletedLogWaitsForSpaceUnflushed(t *testing.T) {
	b := deletedOnAFullDisk(t, 1).stop().startWithGrace(undeletedVerdict)
	defer b.stop()
	expect(t, "whether the last stop was clean", b.dirs.dirs[0].clean, false)
}

func TestNewTopicTakesTheNameOfADeletedOneOnlyOnceThatIsKept(t *testing.T) {
	b := deletedOnAFullDisk(t, 2)
	defer b.stop()
	if _, err := b.dirs.Create(deletedPartition, [16]byte{8}, DefaultConfig(), "", true); !IsFull(err) {
		t.Fatalf("got %v, want the error of the full disk", err)
	}
	l, err := b.dirs.Create(deletedPartition, [16]byte{8}, DefaultConfig(), "", true)
	if err != nil {
		t.Fatal(err)
	}
	v := l.View()
	expect(t, "the end offset of the new topic", v.EndOffset, 0)
	v.Release()
	if err := b.dirs.DeleteRestorable(deletedPartition); err != nil {
		t.Fatal(err)
	}
	b.expectUndeleted()
}

func TestStartOnAFullDiskKeepsADeletedTopicOnlyIfSpaceReturns(t *testing.T) {
	start := func(t *testing.T, attempts int) *broker {
		b := withDeletedRecords(t)
		b.fs = vfs.NewFault(b.mem, vfs.Rule{Kind: vfs.OpWrite, Name: discardedNote, Err: syscall.ENOSPC, Count: attempts})
		return b.startWithGrace(Verdict{Restorable: true})
	}
	t.Run("space returns", func(t *testing.T) {
		b := start(t, 1)
		defer b.stop()
		b.expectUndeleted()
	})
	t.Run("the disk stays full", func(t *testing.T) {
		b := start(t, -1)
		defer b.stop()
		b.dirs.Housekeep(b.dirs.o.Now().Add(unsavedNoteLimit))
		b.expectNoPartitionDirectory()
	})
}

func TestFailingDiskDoesNotTurnADeletionIntoAPurge(t *testing.T) {
	b := withDeletedRecords(t)
	b.fs = vfs.NewFault(b.mem, vfs.Rule{Kind: vfs.OpWrite, Name: discardedNote, Err: syscall.EIO})
	b.startWithGrace(undeletedVerdict)
	if err := b.dirs.DeleteRestorable(deletedPartition); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want the error of the disk", err)
	}
	b.kill(vfs.LoseNothing).startWithGrace(Verdict{Restorable: true})
	b.stop().startWithGrace(undeletedVerdict).expectUndeleted()
	b.stop()
}

func TestLogThatIsPurgedDuringAnUndeleteIsNotReplacedByAnEmptyOne(t *testing.T) {
	b := withDeletedRecords(t).startWithGrace(Verdict{Restorable: true})
	defer b.stop()
	place := b.placeUndeleted()
	b.dirs.PurgeRestorables(func(Discarded) bool { return true })
	b.dirs.Housekeep(b.now)
	if _, err := place.Create(deletedPartition, topicID, DefaultConfig(), false); err != errNoCopy {
		t.Errorf("got %v, want %v", err, errNoCopy)
	}
}

func TestOldestDeletedTopicsAreDeletedBeyondTheLimitOfBytes(t *testing.T) {
	b := newBroker(t, "/data").startWithGrace(undeletedVerdict)
	defer b.stop()
	var size int64
	for _, topic := range []string{"old", "middle", "new"} {
		l := b.create(topic, 0, DefaultConfig())
		b.produce(topic, 0, 1)
		size = l.Size()
		if err := b.dirs.DeleteRestorable(kafka.TopicPartition{Topic: topic}); err != nil {
			t.Fatal(err)
		}
		b.advance(time.Second)
	}
	b.dirs.SetGrace(Grace{Ms: time.Hour.Milliseconds(), MaxBytes: 2 * size})
	b.dirs.Housekeep(b.now)
	if kept := b.dirs.Discarded(); len(kept) != 2 || kept[0].Topic != "new" || kept[1].Topic != "middle" {
		t.Errorf("got %+v, want the topics new and middle", kept)
	}
}

func TestDeletedTopicThatExceedsTheLimitOfBytesAloneDisplacesNoOther(t *testing.T) {
	b := newBroker(t, "/data").startWithGrace(undeletedVerdict)
	defer b.stop()
	var size int64
	for _, tp := range []kafka.TopicPartition{
		{Topic: "small"}, {Topic: "large"}, {Topic: "large", Partition: 1}, {Topic: "large", Partition: 2},
	} {
		l, err := b.dirs.Create(tp, [16]byte{tp.Topic[0]}, DefaultConfig(), "", true)
		if err != nil {
			t.Fatal(err)
		}
		b.produce(tp.Topic, tp.Partition, 1)
		size = l.Size()
		if err := b.dirs.DeleteRestorable(tp); err != nil {
			t.Fatal(err)
		}
		b.advance(time.Second)
	}
	b.dirs.SetGrace(Grace{Ms: time.Hour.Milliseconds(), MaxBytes: 2 * size})
	b.dirs.Housekeep(b.now)
	if kept := b.dirs.Discarded(); len(kept) != 2 || kept[1].Topic != "small" {
		t.Errorf("got %+v, want the topic small and one partition of large", kept)
	}
}

func TestATenantThatDeletesManyTopicsDisplacesOnlyItsOwn(t *testing.T) {
	b := newBroker(t, "/data").startWithGrace(undeletedVerdict)
	defer b.stop()
	var size int64
	for _, topic := range []string{"a1", "b1", "b2", "b3", "b4"} {
		tp := kafka.TopicPartition{Topic: topic}
		l, err := b.dirs.Create(tp, [16]byte{topic[0], topic[1]}, DefaultConfig(), "", true)
		if err != nil {
			t.Fatal(err)
		}
		b.produce(topic, 0, 1)
		size = l.Size()
		if err := b.dirs.DeleteRestorable(tp); err != nil {
			t.Fatal(err)
		}
		b.advance(time.Second)
	}
	b.dirs.AssignRestorables(func(id kafka.UUID) fair.Owner { return fair.Owner(id[:1]) })
	b.dirs.SetGrace(Grace{Ms: time.Hour.Milliseconds(), MaxBytes: 3 * size})
	b.dirs.Housekeep(b.now)
	if kept := b.dirs.Discarded(); len(kept) != 3 || kept[1].Topic != "b3" || kept[2].Topic != "a1" {
		t.Errorf("got %+v, want the topics b4, b3 and a1", kept)
	}
}
