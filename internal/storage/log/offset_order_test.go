package log

import (
	"context"
	"errors"
	"math"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

// A batch's CRC does not cover its base offset, so only the order of the offsets shows such damage.
func TestCleanerDoesNotRewriteABatchWithADamagedBaseOffset(t *testing.T) {
	t.Parallel()
	for name, damaged := range map[string][8]byte{
		"far too high":    {2: 1, 7: 2},
		"in the next one": {7: 3},
		"too low":         {7: 1},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBroker(t, "/d1").start()
			partition := kafka.TopicPartition{Topic: "t", Partition: 0}
			l, err := b.dirs.Create(partition, topicID, compact(Config{SegmentBytes: 300}), "", true)
			if err != nil {
				t.Fatal(err)
			}
			for _, key := range []string{"a", "a", "b", "c", "d", "e"} {
				info, err := l.AppendAsLeader(exactlyKeyed(200, ts0, key), 0, AppendOptions{})
				if err != nil {
					t.Fatal(err)
				}
				l.SetHighWatermark(info.LastOffset + 1)
			}
			f, err := b.fs.OpenFile("/d1/t-0/"+segment.LogName(2), os.O_RDWR, 0)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			if _, err := f.WriteAt(damaged[:], 0); err != nil {
				t.Fatal(err)
			}
			size := l.Size()

			cleaner := NewCleaner(b.dirs, DefaultCleanerOptions())
			_, _ = cleaner.CleanOne(context.Background()) // the statistics have its error
			if why, ok := cleaner.Stats().Uncleanable[partition]; !ok || why.Offset != 2 || l.Size() != size {
				t.Errorf("uncleanable: %v, %+v, with %d of %d bytes left; want the log unchanged and uncleanable at offset 2",
					ok, why, l.Size(), size)
			}
		})
	}
}

func TestPassIsAbortedIfTheLogWasTruncatedSinceItWasChosen(t *testing.T) {
	t.Parallel()
	x := newTester(t, compact(Config{SegmentBytes: 300})).open()
	for range 4 {
		if _, err := x.try(exactlyKeyed(200, ts0, "k"), 0, AppendOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	x.log.SetHighWatermark(4)
	// The option is applied between the choice of the dirty range and the pass.
	_, err := x.pass(func(*cleanOptions) {
		if err := x.log.TruncateTo(0, "test"); err != nil {
			t.Fatal(err)
		}
	})
	if !errors.Is(err, errCleanAborted) {
		t.Errorf("the pass returned %v, want it to be aborted", err)
	}
}

// A follower of a heavily compacted log can get a batch that is too far ahead for the index of any earlier segment.
func TestFollowerAppendsAcrossAGapThatNeedsANewBaseOffset(t *testing.T) {
	t.Parallel()
	const far = math.MaxInt32 + 100
	at := func(offset int64) record.Batch {
		b := batch(1, 10, ts0)
		b.SetBaseOffset(offset)
		b.SetPartitionLeaderEpoch(0)
		return b
	}
	x := newTester(t, compact(Config{}))
	faults := vfs.NewFault(x.mem)
	x.fs = faults
	x.open()
	if _, err := x.log.AppendAsFollower(at(0), 0); err != nil {
		t.Fatal(err)
	}

	faults.Watch(func(op vfs.Operation) *vfs.Failure {
		if op.Kind == vfs.OpWrite && op.Name == x.dir+"/"+segment.LogName(far) {
			return &vfs.Failure{Err: syscall.ENOSPC}
		}
		return nil
	})
	if _, err := x.log.AppendAsFollower(at(far), 0); err == nil {
		t.Fatal("the append succeeded on a full disk, want an error")
	}
	if err := x.log.flushSealed(); err != nil {
		t.Fatal(err)
	}
	if got := x.log.RecoveryPoint(); got > 1 {
		t.Errorf("the recovery point is %d, want at most the log end offset 1", got)
	}

	faults.Watch(func(vfs.Operation) *vfs.Failure { return nil })
	if _, err := x.log.AppendAsFollower(at(far), 0); err != nil {
		t.Fatal(err)
	}
	x.log.SetHighWatermark(far + 1)
	if got, want := x.offsets(), []int64{0, far}; !slices.Equal(got, want) {
		t.Errorf("the log has the offsets %v, want %v", got, want)
	}
}
