package log

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/diskspace"
)

// smallVolume is a volume whose free space depends on the segment files in /a.
type smallVolume struct {
	vfs.FS
	size int64
	// leastFree is the lowest free space with which a file was renamed, as a cleaned segment is once it is complete.
	leastFree int64
}

func (v *smallVolume) Usage(string) (total, usable int64, err error) {
	usable = v.size
	partitions, _ := v.ReadDir("/a")
	for _, partition := range partitions {
		files, _ := v.ReadDir(filepath.Join("/a", partition.Name()))
		for _, file := range files {
			if info, err := file.Info(); err == nil && strings.Contains(file.Name(), ".log") {
				usable -= info.Size()
			}
		}
	}
	return v.size, usable, nil
}

func (v *smallVolume) Rename(from, to string) error {
	_, free, _ := v.Usage("")
	v.leastFree = min(v.leastFree, free)
	return v.FS.Rename(from, to)
}

const smallReserve = 2000

// crowdedBroker has a volume of 100 kB, and a compacted log of 77 batches of 1 kB with that many different keys.
func crowdedBroker(t *testing.T, segmentBytes int32, keys int) (*broker, *smallVolume, *Cleaner) {
	b := newBroker(t, "/a")
	volume := &smallVolume{FS: b.mem, size: 100_000, leastFree: 100_000}
	b.fs = volume
	b.start()
	t.Cleanup(func() { b.stop() })
	appendKeys(t, b.create("large", 0, compact(Config{SegmentBytes: segmentBytes, FileDeleteDelayMs: 60_000})), 77, keys)
	b.dirs.SetDiskLimits(diskspace.Limits{Soft: 5000, Reserve: smallReserve})
	return b, volume, NewCleaner(b.dirs, DefaultCleanerOptions())
}

func appendKeys(t *testing.T, l *Log, batches, keys int) {
	for i := range batches {
		info, err := l.AppendAsLeader(exactlyKeyed(1000, ts0, fmt.Sprint(i%keys)), 0, AppendOptions{})
		succeed(t, err)
		l.SetHighWatermark(info.LastOffset + 1)
	}
}

func TestCleanerNeedsRoomOnlyForWhatItKeepsOfOneSegment(t *testing.T) {
	t.Parallel()
	for segmentBytes, keys := range map[int32]int{10_000: 60, 70_000: 5} {
		_, volume, c := crowdedBroker(t, segmentBytes, keys)
		if cleaned, err := c.CleanOne(t.Context()); !cleaned || volume.leastFree < smallReserve {
			t.Errorf("with %d keys the pass returned %v and left %d bytes free, want it to complete above the reserve",
				keys, err, volume.leastFree)
		}
	}
}

func TestCleanerWaitsForRoomAndCleansOtherLogsMeanwhile(t *testing.T) {
	t.Parallel()
	b, volume, c := crowdedBroker(t, 70_000, 60)
	appendKeys(t, b.create("small", 0, compact(Config{SegmentBytes: 2000})), 3, 1)
	for range 4 {
		c.CleanOne(t.Context())
	}
	expect(t, "whether the reserve stayed free", volume.leastFree >= smallReserve, true)
	expect(t, "the number of passes", c.Stats().Passes, 1)
	expect(t, "the number of reported logs", len(c.Stats().Uncleanable), 1)
	expect(t, "the number of warnings", b.warnings(), 1)

	volume.size *= 2
	c.CleanOne(t.Context())
	expect(t, "the number of passes on a larger volume", c.Stats().Passes, 2)
	expect(t, "the number of reported logs on a larger volume", len(c.Stats().Uncleanable), 0)
}

func TestCleanerCanFreeADiskThatIsFullAlready(t *testing.T) {
	t.Parallel()
	b, _, c := crowdedBroker(t, 70_000, 5)
	b.dirs.SetDiskLimits(diskspace.Limits{Reserve: 25_000})
	_, err := c.CleanOne(t.Context())
	succeed(t, err)
}
