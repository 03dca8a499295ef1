package log

import (
	"context"
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
)

var firstPartition = kafka.TopicPartition{Topic: "t"}

// withFaults starts the broker on a file system that can inject faults.
func (b *broker) withFaults() *vfs.Fault {
	faults := vfs.NewFault(b.mem)
	b.fs = faults
	b.start()
	return faults
}

// subdirectories returns the names of the directories in path that end in suffix.
func (b *broker) subdirectories(path, suffix string) (names []string) {
	for _, e := range must(b.mem.ReadDir(path)) {
		if e.IsDir() && strings.HasSuffix(e.Name(), suffix) {
			names = append(names, e.Name())
		}
	}
	return names
}

func endOffset(l *Log) int64 {
	v := l.View()
	defer v.Release()
	return v.EndOffset
}

func TestOnlyAnErrorOtherThanAFullDiskTakesADirectoryOffline(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		kind vfs.OpKind
		path string
		do   func(*broker) error
	}{
		"checkpoint": {vfs.OpCreate, "/d1/" + HighWatermarkCheckpoint, func(b *broker) error {
			return b.dirs.CheckpointHighWatermarks()
		}},
		"new log": {vfs.OpMkdir, "/d1/u-0", func(b *broker) error {
			_, err := b.dirs.Create(kafka.TopicPartition{Topic: "u"}, topicID, Config{}, "/d1", true)
			return err
		}},
	} {
		for cause, want := range map[error][]string{syscall.ENOSPC: nil, syscall.EIO: {"/d1"}} {
			b := newBroker(t, "/d1", "/d2")
			faults := b.withFaults()
			b.create("t", 0, Config{})
			b.produce("t", 0, 1)
			faults.Add(vfs.Rule{Kind: c.kind, Name: c.path, Err: cause})
			if err := c.do(b); !errors.Is(err, cause) || !slices.Equal(b.dirs.Offline(), want) {
				t.Errorf("%s: got %v with %v offline, want %v with %v offline",
					name, err, b.dirs.Offline(), cause, want)
			}
			b.dirs.Abandon()
		}
	}
}

func TestACheckpointThatGetsNoFileDescriptorIsWrittenNextTime(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d1")
	faults := b.withFaults()
	defer b.dirs.Abandon()
	b.create("t", 0, Config{})
	b.produce("t", 0, 1)
	faults.Add(vfs.Rule{Kind: vfs.OpCreate, Name: "/d1/" + HighWatermarkCheckpoint, Err: syscall.EMFILE})
	if err := b.dirs.CheckpointHighWatermarks(); !errors.Is(err, syscall.EMFILE) {
		t.Fatalf("got %v, want EMFILE", err)
	}
	if err := b.dirs.CheckpointHighWatermarks(); err != nil || len(b.dirs.Offline()) > 0 {
		t.Errorf("got %v with %v offline, want the retry to succeed in an online directory", err, b.dirs.Offline())
	}
}

// The marker would make the next start skip the recovery that the log still needs.
func TestAShutdownIsNotCleanWhileALogAwaitsRecovery(t *testing.T) {
	t.Parallel()
	unusable := errors.New("its settings are invalid")
	for _, wasClean := range []bool{false, true} {
		b := newBroker(t, "/d1").start()
		b.create("t", 0, Config{})
		b.produce("t", 0, 3)
		b.check(b.dirs.CheckpointPositions())
		if wasClean {
			b.stop()
		} else {
			b.kill(vfs.LoseNothing)
		}
		b.dirs = must(OpenDirs(b.options()))
		failed := must(b.dirs.Load(context.Background(), func(kafka.TopicPartition, [16]byte) Verdict {
			return Verdict{Keep: true, Unusable: unusable}
		}))
		if failed[firstPartition] != unusable {
			t.Errorf("Load failed with %v, want %v", failed, unusable)
		}
		_, err := b.stop().fs.Stat("/d1/" + CleanShutdownName)
		if marked := err == nil; marked != wasClean {
			t.Errorf("the marker exists: %t, want %t, as after the shutdown before", marked, wasClean)
		}
		if got := b.file("/d1/" + HighWatermarkCheckpoint); !strings.Contains(got, "t 0 3\n") {
			t.Errorf("the checkpoint is %q, want it to keep the high watermark 3", got)
		}
	}
}

func TestAnUnreadableTopicIDTakesTheDirectoryOfflineAndKeepsTheLog(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d1", "/d2").start()
	b.create("t", 0, Config{})
	b.stop()
	b.fs = vfs.NewFault(b.mem, vfs.Rule{Kind: vfs.OpOpen, Name: PartitionMetadataName, Err: syscall.EIO, Count: -1})
	d := must(OpenDirs(b.options()))
	defer d.Abandon()
	failed := must(d.Load(context.Background(), func(kafka.TopicPartition, [16]byte) Verdict { return Verdict{} }))
	if !errors.Is(failed[firstPartition], syscall.EIO) || !slices.Equal(d.Offline(), []string{"/d1"}) {
		t.Errorf("Load failed with %v and %v offline, want EIO and /d1 offline", failed, d.Offline())
	}
	if got := b.subdirectories("/d1", ""); !slices.Equal(got, []string{"t-0"}) {
		t.Errorf("/d1 has %v, want t-0 under its own name", got)
	}
}

func TestAMoveToAnUnsuitableDirectoryIsRejected(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d1", "/d2", "/d3").start()
	defer b.stop()
	b.dirs.Cordon([]string{"/d2"})
	b.dirs.MarkOffline("/d3", syscall.EIO)
	for _, c := range []struct {
		topic, path string
		want        error
	}{
		{strings.Repeat("t", 249), "/d1", ErrTopicNameTooLong},
		{"t", "/elsewhere", ErrUnknownLogDir},
		{"t", "/d2", ErrCordoned},
		{"t", "/d3", syscall.EIO},
		{"t", "/d1", ErrClosed}, // there is no current log
	} {
		if _, err := b.dirs.CreateFuture(kafka.TopicPartition{Topic: c.topic}, c.path, 0); !errors.Is(err, c.want) {
			t.Errorf("the move to %s returned %v, want %v", c.path, err, c.want)
		}
	}
}

func TestAFailedPromotionKeepsTheCurrentLog(t *testing.T) {
	t.Parallel()
	for name, rule := range map[string]vfs.Rule{
		"flush of the future log":   {Kind: vfs.OpSync, Name: futureSuffix},
		"rename of the future log":  {Kind: vfs.OpRename, Name: "/d2/t-0"},
		"reopening":                 {Kind: vfs.OpReadDir, Name: "/d2/t-0"},
		"rename of the current log": {Kind: vfs.OpRename, Name: deleteSuffix},
	} {
		b := newBroker(t, "/d1", "/d2")
		faults := b.withFaults()
		current := b.create("t", 0, Config{})
		b.produce("t", 0, 1)
		future := must(b.dirs.CreateFuture(firstPartition, "/d2", 0))
		must(future.AppendAsFollower(at(batch(1, 100, ts0), 0), 0))
		rule.Err, rule.Count = syscall.EIO, -1
		faults.Add(rule)
		err := b.dirs.Promote(firstPartition, func(*Log) { t.Errorf("%s: the future log was installed", name) })
		_, stillMoving := b.dirs.Future(firstPartition)
		if l, _ := b.dirs.Log("t", 0); !errors.Is(err, syscall.EIO) || l != current || stillMoving {
			t.Errorf("%s: Promote returned %v, want EIO, the same current log and no future log", name, err)
		}
		b.kill(vfs.LoseNothing).start()
		if dir, _ := b.dirs.DirOf(firstPartition); dir != "/d1" || endOffset(b.dirs.Logs()[0]) != 1 {
			t.Errorf("%s: after a restart the log is in %s, want its record in /d1", name, dir)
		}
		b.stop()
	}
}

func TestACancelledMoveLeavesNoFiles(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d1", "/d2").start()
	defer b.stop()
	b.create("t", 0, Config{})
	if future := must(b.dirs.CreateFuture(firstPartition, "/d2", 7)); endOffset(future) != 7 {
		t.Errorf("the future log starts at %d, want 7", endOffset(future))
	}
	b.check(b.dirs.DropFuture(firstPartition))
	b.dirs.Housekeep(b.now)
	if left := b.subdirectories("/d2", ""); len(left) > 0 {
		t.Errorf("/d2 has %v, want nothing", left)
	}
	if err := b.dirs.Promote(firstPartition, nil); !errors.Is(err, ErrClosed) {
		t.Errorf("Promote returned %v, want ErrClosed", err)
	}
}

// It may be the only copy that is left of the replica.
func TestAFutureLogWithoutACurrentLogIsKept(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d1", "/d2").start()
	b.create("t", 0, Config{})
	must(b.dirs.CreateFuture(firstPartition, "/d2", 0))
	b.stop().paths = []string{"/d2"}
	defer b.start().stop()
	b.dirs.Housekeep(b.now.Add(time.Hour))
	if !b.dirs.HasOrphanedFuture(firstPartition, topicID) || b.dirs.HasOrphanedFuture(firstPartition, [16]byte{8}) {
		t.Error("want an orphaned future log of this topic ID and of no other")
	}
	if kept := b.subdirectories("/d2", futureSuffix); len(kept) != 1 || len(b.dirs.Futures()) > 0 {
		t.Errorf("/d2 has %v and %d future logs are open, want one closed future log", kept, len(b.dirs.Futures()))
	}
}

func TestADeletedTopicIsKeptForExactlyTheGracePeriod(t *testing.T) {
	t.Parallel()
	const hour = 3600_000
	for name, c := range map[string]struct {
		then  func(*broker)
		after time.Duration
		kept  int
	}{
		"before its end": {func(*broker) {}, time.Hour - time.Millisecond, 1},
		"at its end":     {func(*broker) {}, time.Hour, 0},
		"purged":         {func(b *broker) { b.dirs.SetGrace(Grace{Ms: hour, PurgeBefore: ts0 + 1}) }, 0, 0},
		"earlier purge":  {func(b *broker) { b.dirs.SetGrace(Grace{Ms: hour, PurgeBefore: ts0}) }, 0, 1},
		"low disk space": {func(b *broker) { b.dirs.dirs[0].lowSpace.Store(true) }, 0, 0},
		"damaged note": {func(b *broker) {
			b.mem.SetClock(func() time.Time { return b.now })
			b.check(vfs.ReplaceFile(b.fs, b.dirs.Discarded()[0].Dir+"/"+discardedNote, nil))
			b.stop().start().dirs.SetGrace(Grace{Ms: hour})
			expect(t, "whether the deletion counts as requested", b.dirs.Discarded()[0].Requested, true)
		}, 30 * time.Minute, 1},
	} {
		b := newBroker(t, "/d1").start()
		b.dirs.SetGrace(Grace{Ms: hour})
		b.create("t", 0, Config{})
		b.produce("t", 0, 3)
		b.check(b.dirs.Delete(firstPartition, Discard))
		c.then(b)
		b.dirs.Housekeep(b.now.Add(c.after))
		if onDisk := b.subdirectories("/d1", deleteSuffix); len(onDisk) != c.kept || len(b.dirs.Discarded()) != c.kept {
			t.Errorf("%s: the disk has %v and the list %v, want %d of each", name, onDisk, b.dirs.Discarded(), c.kept)
		}
		b.stop()
	}
}

func TestAMalformedPartitionMetadataFileIsRejected(t *testing.T) {
	t.Parallel()
	for _, content := range []string{
		"version: x\ntopic_id: BwAAAAAAAAAAAAAAAAAAAA",
		"version: -1\ntopic_id: BwAAAAAAAAAAAAAAAAAAAA",
		"0\ntopic_id: BwAAAAAAAAAAAAAAAAAAAA",
		"version: 0\nBwAAAAAAAAAAAAAAAAAAAA",
		"version: 0\ntopic_id: BwAA",
		"version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAA",
	} {
		if id, err := parsePartitionMetadata([]byte(content)); err == nil {
			t.Errorf("%q has the topic ID %v, want an error", content, id)
		}
	}
}

// Only an open log can be compared with the leader's, which shows whether it has the last copy of committed records.
func TestAMovedLogStaysInPlaceIfItsDiskFailsWhileItIsOpened(t *testing.T) {
	t.Parallel()
	b := newBroker(t, "/d1", "/d2").start()
	b.create("t", 0, Config{})
	b.produce("t", 0, 1)
	b.kill(vfs.LoseNothing)
	faults := vfs.NewFault(b.mem)
	faults.Add(vfs.Rule{Kind: vfs.OpCreate, Name: ".snapshot", Err: syscall.EIO})
	b.fs = faults
	dirs := must(OpenDirs(b.options()))
	defer dirs.Abandon()
	must(dirs.Load(t.Context(), func(kafka.TopicPartition, [16]byte) Verdict { return Verdict{Moved: true} }))
	if _, err := b.mem.Stat("/d1/t-0"); err != nil || !slices.Equal(dirs.Offline(), []string{"/d1"}) {
		t.Errorf("got %v with %v offline, want the log under its own name in an offline /d1", err, dirs.Offline())
	}
}
