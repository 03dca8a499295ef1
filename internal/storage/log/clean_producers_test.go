package log

import (
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/segment"
)

func rollNow(t *testing.T, x *tester) {
	t.Helper()
	x.log.mu.Lock()
	defer x.log.mu.Unlock()
	succeed(t, x.log.roll(x.log.leo))
}

// A replica that copies a compacted log learns each producer's sequence from the batches that remain. If it is elected
// before it has copied a producer's uncommitted batches, the producer sends those again.
func TestACopyOfTheCommittedRecordsAcceptsTheRetryOfAnUncommittedBatch(t *testing.T) {
	t.Parallel()
	batchOfProducer := func(sequence int32, key string) record.Batch {
		return keyed(ts0, record.BuilderOptions{Producer: producerOptions(1, sequence)}, kv{key, "value"})
	}
	// Six are more than the producer state remembers.
	for _, uncommitted := range []int32{1, 6} {
		leader := newTester(t, compact(DefaultConfig())).open()
		leader.append(batchOfProducer(0, "kept"))
		leader.append(batchOfProducer(1, "superseded"))
		leader.append(keyed(ts0, record.BuilderOptions{}, kv{"superseded", "newer"}))
		rollNow(t, leader)
		for i := range uncommitted {
			_, err := leader.log.AppendAsLeader(batchOfProducer(2+i, "in flight"), 0, AppendOptions{})
			succeed(t, err)
		}
		leader.mustPass()

		successor := newTester(t, compact(DefaultConfig())).open()
		view := leader.viewUntilEnd(t)
		for _, b := range readAll(t, view) {
			if b.BaseOffset() < view.HighWatermark {
				successor.replicate(b.Clone())
			}
		}
		if _, err := successor.try(batchOfProducer(2, "in flight"), 1, AppendOptions{}); err != nil {
			t.Errorf("with %d uncommitted batches, expected the new leader to accept the retry of the first: %v", uncommitted, err)
		}

		// The header is not needed once the log is committed to its end.
		leader.append(keyed(ts0, record.BuilderOptions{}, kv{"another", "value"}))
		rollNow(t, leader)
		leader.mustPass()
		if second := leader.batches()[1]; second != "2-2 2:superseded=newer" {
			t.Errorf("expected the next pass to remove the empty batch at offset 1, but the second batch is %q", second)
		}
	}
}

// failingOpens is a file system on which the files with a suffix cannot be opened while err is set.
type failingOpens struct {
	vfs.FS
	suffix string
	err    error
}

func (f *failingOpens) OpenFile(name string, flag int, mode os.FileMode) (vfs.File, error) {
	if f.err != nil && strings.HasSuffix(name, f.suffix) {
		return nil, f.err
	}
	return f.FS.OpenFile(name, flag, mode)
}

func TestCompactionKeepsTheDirectoryOnlineIfOnlyASnapshotOrADescriptorIsLacking(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		suffix   string
		err      error
		succeeds bool
	}{
		{".snapshot", syscall.ENOENT, true},
		{".snapshot", syscall.EMFILE, false},
		{segment.CleanedSuffix, syscall.EMFILE, false},
	} {
		x := newTester(t, compact(DefaultConfig()))
		disk := &failingOpens{FS: x.mem, suffix: c.suffix}
		x.fs = disk
		x.open()
		x.append(keyed(ts0, record.BuilderOptions{}, kv{"key", "older"}))
		x.append(keyed(ts0, record.BuilderOptions{}, kv{"key", "newer"}))
		rollNow(t, x)
		_, err := x.log.AppendAsLeader(keyed(ts0, record.BuilderOptions{}, kv{"key", "uncommitted"}), 0, AppendOptions{})
		succeed(t, err)

		disk.err = c.err
		_, err = x.pass()
		disk.err = nil
		if (err == nil) != c.succeeds {
			t.Errorf("%s with %v: expected success to be %t, but the pass returned %v", c.suffix, c.err, c.succeeds, err)
		}
		if x.count(EventOffline) > 0 {
			t.Errorf("%s with %v: expected the log directory to stay online: %v", c.suffix, c.err, err)
		} else if !c.succeeds {
			x.mustPass()
		}
	}
}
