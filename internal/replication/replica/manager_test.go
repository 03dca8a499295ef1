package replica

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

func TestOptionsHaveKafkasDefaults(t *testing.T) {
	t.Parallel()
	n := moving(t)
	n.m.DirectoryOffline("/c", errOffline)
	o := Options{Dirs: n.m.o.Dirs, Directories: map[kafka.UUID]string{dataDir: "/data/"}}.complete()
	schedule := Schedule{
		HighWatermarkCheckpointInterval: 5 * time.Second, CheckpointInterval: time.Minute,
		RetentionInterval: 5 * time.Minute, ProducerExpiryInterval: 10 * time.Minute, InitialDelay: 30 * time.Second,
	}
	for name, c := range map[string]struct{ got, want any }{
		"Schedule":      {o.Schedule, schedule},
		"TxnMaxTimeout": {o.TxnMaxTimeout, 15 * time.Minute},
		"FetchBackoff":  {o.FetchBackoff, time.Second},
		"MoveThreads":   {o.MoveThreads, 3},
		"Directories":   {o.Directories[dataDir], "/data"},
		"Logger":        {o.Logger, slog.Default()},
		"Counters":      {o.Counters != nil, true},
	} {
		if c.got != c.want {
			t.Errorf("%s is %v, want %v", name, c.got, c.want)
		}
	}
	o = Options{MoveThreads: 1, FetchBackoff: time.Nanosecond}.complete()
	if o.MoveThreads != 1 || o.FetchBackoff != firstBackoff {
		t.Errorf("MoveThreads is %d and FetchBackoff %v, want 1 and %v", o.MoveThreads, o.FetchBackoff, firstBackoff)
	}
}

func TestManagerKnowsNoPartitionBeforeLoad(t *testing.T) {
	t.Parallel()
	dirs, err := log.OpenDirs(log.DirsOptions{FS: vfs.NewMem(), Paths: []string{"/data"}})
	if err != nil {
		t.Fatal(err)
	}
	m := New(Options{Dirs: dirs})
	defer m.Close(t.Context(), -1)
	if _, err := m.Partition("t", 0); kind(err) != "UNKNOWN_TOPIC_OR_PARTITION" {
		t.Errorf("the partition gives %v, want UNKNOWN_TOPIC_OR_PARTITION", err)
	}
}

func TestCloseWaitsForABackgroundTask(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		finished := false
		n := newNode(t, func(o *Options) {
			o.AlterPartition = func(
				kafka.UUID, partitionstate.AlterPartition,
				func(partitionstate.AlterOutcome, partitionstate.LeaderAndISR),
			) {
				<-time.After(time.Minute)
				finished = true
			}
		})
		n.create("t", 1, 1, 2)
		settle(time.Minute) // the follower lags, so the scheduler proposes a shrink
		n.must(n.m.Close(t.Context(), -1))
		if !finished {
			t.Error("Close has returned during the task, want it to wait")
		}
		n.m.Apply(n.img, nil) // does not block
	})
}
