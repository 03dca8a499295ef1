package log

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/segment"
)

func TestSyncsOfNewLogsAndNewLeaderEpochs(t *testing.T) {
	t.Parallel()
	const logs = 10
	fault, syncs := vfs.NewFault(vfs.NewMem()), 0
	d := must(OpenDirs(DirsOptions{FS: fault, Paths: []string{"/data"}}))
	defer d.Abandon()
	fault.Watch(func(op vfs.Operation) *vfs.Failure {
		if op.Kind == vfs.OpSync || op.Kind == vfs.OpSyncDir {
			syncs++
		}
		return nil
	})
	expect := func(what string, want int) {
		t.Helper()
		if syncs != want {
			t.Errorf("%s: %d syncs, want %d", what, syncs, want)
		}
		syncs = 0
	}
	places := map[kafka.TopicPartition]*Place{}
	for p := range int32(logs) {
		tp := kafka.TopicPartition{Topic: "t", Partition: p}
		places[tp] = d.Place("")
		places[tp].Prepare(tp, topicID, true)
	}
	for tp, place := range places {
		must(place.Create(tp, topicID, Config{}, true))
	}
	expect("creation", 2*logs+1)
	for e, want := range []int{0, logs} {
		for _, l := range d.Logs() {
			must(l.AppendAsLeader(batch(1, 100, d.o.Now().UnixMilli()), int32(e), AppendOptions{}))
		}
		expect(fmt.Sprint("leader epoch ", e), want)
	}
}

func TestAFlushMakesTheEpochCheckpointDurable(t *testing.T) {
	t.Parallel()
	x := newTester(t, Config{}).open()
	for e := range int32(2) {
		must(x.log.AppendAsLeader(batch(1, 100, ts0), e, AppendOptions{}))
		if err := x.log.Flush(); err != nil {
			t.Fatal(err)
		}
		saved, err := leaderepoch.Read(x.mem.CrashClone(vfs.LoseUnsynced, 0), x.dir+"/"+leaderepoch.CheckpointName)
		if err != nil || saved.Len() != int(e)+1 {
			t.Errorf("leader epoch %d: after power loss the checkpoint is %v, error %v", e, saved, err)
		}
	}
}

// The sync of an evicted file must not block other files, and its error must reach the next Sync.
func TestEvictionSyncsOutsideTheCacheLock(t *testing.T) {
	t.Parallel()
	fault := vfs.NewFault(vfs.NewMem())
	hs := NewHandles(fault, minHandles)
	create := func(base int64) vfs.File {
		return hs.adopt(must(fault.OpenFile("/"+segment.LogName(base), os.O_RDWR|os.O_CREATE, 0o644)), "/", base,
			logFile, finalName)
	}
	var files []vfs.File
	for base := range int64(minHandles) {
		files = append(files, create(base))
		must(files[base].WriteAt([]byte("dirty"), 0))
	}
	var stats HandleStats
	fault.Watch(func(op vfs.Operation) *vfs.Failure {
		if op.Kind != vfs.OpSync {
			return nil
		}
		if !hs.mu.TryLock() {
			t.Error("the cache is locked during the sync")
			return nil
		}
		hs.mu.Unlock()
		stats = hs.Stats()
		return &vfs.Failure{Err: syscall.EIO}
	})
	create(minHandles)
	fault.Watch(func(vfs.Operation) *vfs.Failure { return nil })
	failed := 0
	for _, f := range files {
		if errors.Is(f.Sync(), syscall.EIO) {
			failed++
		}
	}
	if failed != 1 || stats.Open != minHandles || hs.Stats().Open != minHandles {
		t.Errorf("%d files report the error, want 1; %+v during the sync, %+v after it", failed, stats, hs.Stats())
	}
}

// A preallocated segment has a size without having records, so it must never survive a power loss without the topic ID.
func TestTheTopicIDIsDurableBeforeAPreallocatedSegmentExists(t *testing.T) {
	t.Parallel()
	mem := vfs.NewMem()
	fault, checked := vfs.NewFault(mem), false
	d := must(OpenDirs(DirsOptions{FS: fault, Paths: []string{"/data"}}))
	defer d.Abandon()
	fault.Add(vfs.Rule{Kind: vfs.OpTruncate, Name: segment.LogName(0), Count: 1, Before: func() {
		checked = true
		if id, err := ReadPartitionMetadata(mem.CrashClone(vfs.LoseUnsynced, 0), "/data/t-0"); id != topicID {
			t.Errorf("after power loss the topic ID is %v, error %v; want %v", id, err, topicID)
		}
	}})
	must(d.Create(kafka.TopicPartition{Topic: "t"}, topicID, Config{Preallocate: true, SegmentBytes: 1 << 10}, "",
		true))
	if !checked {
		t.Error("no segment was preallocated")
	}
}

func TestLoadRemovesAnUnwantedDirectoryOnlyIfItsCreationWasInterrupted(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		files  []string // all empty
		strays int
	}{
		{nil, 0},
		{[]string{PartitionMetadataName, PartitionMetadataName + ".tmp"}, 0},
		{[]string{PartitionMetadataName, segment.LogName(0)}, 1},
		{[]string{PartitionMetadataName + ".bak"}, 1},
		{[]string{"orders-0/" + segment.LogName(0)}, 1}, // an operator's backup, with a name like a partition's
	} {
		mem := vfs.NewMem()
		if err := mem.MkdirAll("/data/t-0", 0o755); err != nil {
			t.Fatal(err)
		}
		for _, name := range c.files {
			if err := mem.MkdirAll(filepath.Dir("/data/t-0/"+name), 0o755); err != nil {
				t.Fatal(err)
			}
			must(mem.OpenFile("/data/t-0/"+name, os.O_RDWR|os.O_CREATE, 0o644)).Close()
		}
		d := must(OpenDirs(DirsOptions{FS: mem, Paths: []string{"/data"}}))
		must(d.Load(t.Context(), func(kafka.TopicPartition, [16]byte) Verdict { return Verdict{Reason: "deleted"} }))
		d.Abandon()
		var left []string
		for _, e := range must(mem.ReadDir("/data")) {
			if e.IsDir() {
				left = append(left, e.Name())
			}
		}
		if len(left) != c.strays || slices.Contains(left, "t-0") {
			t.Errorf("files %v: directories %v are left, want %d strays", c.files, left, c.strays)
		}
	}
}
