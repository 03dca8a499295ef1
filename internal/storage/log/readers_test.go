package log

import (
	"context"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/diskspace"
)

// smallDisk is a file system whose free space follows from the sizes of its files.
type smallDisk struct {
	*vfs.Mem
	capacity int64
}

func (d smallDisk) Usage(string) (total, usable int64, err error) {
	return d.capacity, max(0, d.capacity-d.sizeOf("/a")), nil
}

func (d smallDisk) sizeOf(dir string) (size int64) {
	entries, _ := d.ReadDir(dir)
	for _, e := range entries {
		if path := filepath.Join(dir, e.Name()); e.IsDir() {
			size += d.sizeOf(path)
		} else if info, err := d.Stat(path); err == nil {
			size += info.Size()
		}
	}
	return size
}

// retentionWorld is a broker with a few logs on a small disk, and the schedule of the replica manager.
type retentionWorld struct {
	*broker
	logs []*Log
	// written has the time of each record, by log and offset.
	written [][]time.Time
}

func newRetentionWorld(t *testing.T, capacity int64, limits diskspace.Limits, c Config) *retentionWorld {
	w := &retentionWorld{broker: newBroker(t, "/a"), written: make([][]time.Time, 3)}
	w.mem.SetClock(w.clock)
	w.fs = smallDisk{w.mem, capacity}
	o := w.options()
	o.Limits = limits
	w.dirs = must(OpenDirs(o))
	must(w.dirs.Load(context.Background(), keepAll))
	for id := range int32(len(w.written)) {
		w.logs = append(w.logs, must(w.dirs.Create(kafka.TopicPartition{Topic: "t", Partition: id}, topicID, c, "/a", true)))
	}
	return w
}

const retentionEvery = 10 // seconds

func (w *retentionWorld) passSecond(second int) {
	w.advance(time.Second)
	if isShort := w.dirs.CheckDiskSpace(w.now); second%retentionEvery == 0 || (isShort && second%5 == 0) {
		for _, l := range w.logs {
			must(l.Retain(w.now))
		}
	}
	w.dirs.ReclaimKept(w.now)
	w.dirs.Housekeep(w.now)
}

func (w *retentionWorld) write(log, size int) (isAccepted bool) {
	_, err := w.logs[log].AppendAsLeader(batch(1, size, w.now.UnixMilli()), 0, AppendOptions{Alone: true})
	if err == nil {
		w.written[log] = append(w.written[log], w.now)
	}
	return err == nil
}

// Two brokers get the same writes. On one of them retention waits for readers that come and go.
func TestWaitingCostsNoWriteAndEndsWithinItsLimit(t *testing.T) {
	t.Parallel()
	var keptSeconds, earlyDeletions, compared int
	for seed := range uint64(40) {
		random := rand.New(rand.NewPCG(seed, 21))
		plainConfig := Config{
			SegmentBytes: 8000, RetentionMs: 20_000 + random.Int64N(40_000), FileDeleteDelayMs: 1 + random.Int64N(20_000),
		}.complete()
		plainConfig.SegmentMs = 5000
		waitingConfig := plainConfig
		waitingConfig.ReaderWaitMs = 10_000 + random.Int64N(200_000)
		capacity := 150_000 + random.Int64N(700_000)
		limits := []diskspace.Limits{{Soft: -1, Reserve: -1}, {Reserve: -1}, {Soft: 30_000, Reserve: 10_000}}[seed%3]
		plain, waiting := newRetentionWorld(t, capacity, limits, plainConfig), newRetentionWorld(t, capacity, limits, waitingConfig)
		needed := make([]int64, len(plain.logs))
		for second, isSame := 0, true; second < 400 && isSame; second++ {
			for range random.IntN(4) {
				log, size := random.IntN(len(plain.logs)), 200+random.IntN(2500)
				// After the first rejection the two have different records, and cannot be compared any more.
				if isSame = isSame && plain.write(log, size); isSame && !waiting.write(log, size) {
					t.Fatalf("seed %d, second %d: a write was rejected, want it accepted as it is without the wait", seed, second)
				}
			}
			if log := random.IntN(150); log < len(needed) {
				needed[log] = int64(len(waiting.written[log]))
				waiting.logs[log].SetNeededFrom(needed[log])
			}
			warnings := waiting.warnings()
			starts := waiting.starts()
			plain.passSecond(second)
			waiting.passSecond(second)
			for i, start := range waiting.starts() {
				keptSeconds += min(1, len(waiting.logs[i].KeptForReaders()))
				limit := time.Duration(waitingConfig.RetentionMs+waitingConfig.ReaderWaitMs) * time.Millisecond
				// A segment has the records of SegmentMs, and goes at the next run of retention.
				const slack = (5 + retentionEvery + 1) * time.Second
				if start < int64(len(waiting.written[i])) && waiting.now.Sub(waiting.written[i][start]) > limit+slack {
					t.Fatalf("seed %d, second %d: offset %d is %v old, want it deleted after %v", seed, second, start,
						waiting.now.Sub(waiting.written[i][start]), limit)
				}
				if start > max(needed[i], starts[i]) && waiting.now.Sub(waiting.written[i][start-1]) <= limit {
					if waiting.warnings() == warnings {
						t.Fatalf("seed %d, second %d: offset %d is unread and within the limit, want it kept or a warning", seed, second, start-1)
					}
					earlyDeletions++
				}
			}
			compared++
		}
	}
	t.Logf("%d seconds compared, %d with kept segments, %d deletions for space", compared, keptSeconds, earlyDeletions)
	if keptSeconds < 1000 || earlyDeletions < 100 {
		t.Errorf("segments were kept in %d seconds and deleted for space %d times, want both often", keptSeconds, earlyDeletions)
	}
}

func (w *retentionWorld) starts() (offsets []int64) {
	for _, l := range w.logs {
		offsets = append(offsets, l.cur.Load().LogStartOffset)
	}
	return offsets
}

func TestRetentionBytesDoesNotWaitForReaders(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{SegmentBytes: 100, RetentionMs: 1000, RetentionBytes: 200, ReaderWaitMs: 60_000}).open()
	for range 4 {
		x.append(exactly(100, ts0))
	}
	must(x.log.Retain(x.now.Add(30 * time.Second)))
	expect(t, "the log start", x.log.cur.Load().LogStartOffset, 2)
	expect(t, "the number of kept segments", len(x.log.KeptForReaders()), 2)
}
