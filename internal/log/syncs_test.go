package log

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"

	"github.com/stelelog/stele/internal/epoch"
	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/vfs"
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
		saved, err := epoch.Read(x.mem.CrashClone(vfs.LoseUnsynced, 0), x.dir+"/"+epoch.CheckpointName)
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
		return hs.adopt(must(fault.OpenFile("/"+logName(base), os.O_RDWR|os.O_CREATE, 0o644)), "/", base, logFile, false)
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
