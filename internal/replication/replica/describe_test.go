package replica

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/diskspace"
)

func TestLogDirectoriesListTheirOnlineReplicasInOrder(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	const partitions, stopped = 12, 4
	n.create("t", partitions)
	var want []ReplicaDescription
	for id := range int32(partitions) {
		p, err := n.m.Partition("t", id)
		n.must(err)
		if id == stopped {
			p.stop(errOffline)
		} else {
			want = append(want, ReplicaDescription{Topic: "t", Partition: id})
		}
	}
	if got := n.m.DescribeLogDirs()[0].Replicas; !slices.Equal(got, want) {
		t.Errorf("the replicas are %+v, want %+v", got, want)
	}
}

func TestFutureReplicaIsListedWithItsLagWhileItsSourceIsOnline(t *testing.T) {
	t.Parallel()
	n := moving(t)
	n.create("t", 1, 1, 2)
	n.produceAcks("t", 1, recent(3))
	mv, future := n.manualMove()
	mv.mustRound(t, future)
	n.produceAcks("t", 1, recent(2))
	if got, want := n.replicas(), []string{"/b future lag 2", "/data live lag 0"}; !slices.Equal(got, want) {
		t.Errorf("the replicas are %q, want %q", got, want)
	}
	mv.p.stop(errOffline)
	if got := n.replicas(); got != nil {
		t.Errorf("the replicas of a stopped partition are %q, want none", got)
	}
}

func TestEachLogDirectoryHasItsOwnDiskSpaceAndGrowth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newNodeWithFaults(t, []string{"/b"})
		usable := map[string]int64{"/b": 1 << 38, "/data": 1 << 39}
		for path, bytes := range usable {
			fault.SetUsage(path, 1<<40, bytes)
		}
		n.m.o.Dirs.SetDiskLimits(diskspace.Limits{Soft: 2, Reserve: 1})
		n.create("t", 1)
		n.mustProduce("t", 5)
		settle(2 * time.Second)
		described := n.m.DescribeLogDirs()
		for _, d := range described {
			if d.DiskSpace == nil || d.DiskSpace.Usable != usable[d.Path] {
				t.Errorf("%s has the disk space %+v, want %d usable bytes", d.Path, d.DiskSpace, usable[d.Path])
			}
		}
		if got := described[1].Growing; len(got) != 1 || got[0].Topic != "t" {
			t.Errorf("the growing topics in /data are %+v, want t", got)
		}
	})
}

func TestUnreadIgnoresRecordsAboveEitherBound(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	for _, timestamp := range []int64{100, 200, 300} {
		n.produceAcks("t", 1, batch(timestamp))
	}
	n.fetch(replicate(2, 2))
	for bound, want := range map[int64][]int64{1: {100}, 3: {100, 200}} {
		times := n.partition("t").Unread([]int64{0, 1, 2}, bound, new(Lookups(10)))
		got := slices.DeleteFunc(times.Timestamps, func(timestamp int64) bool { return timestamp == extension.TimeNoRecord })
		if !slices.Equal(got, want) {
			t.Errorf("below %d and the high watermark 2, the timestamps are %v, want %v", bound, got, want)
		}
	}
}

// idempotent builds the first batch of a producer.
func idempotent(producerID int64) []byte {
	b := record.NewBuilder(record.BuilderOptions{Producer: &record.Producer{ID: producerID}})
	if err := b.Append(time.Now().UnixMilli(), nil, []byte("v"), nil); err != nil {
		panic(err)
	}
	return b.Bytes()
}

func TestStatsCountEachPartitionByItsISR(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	for _, topic := range []string{"full", "at", "under"} {
		n.configs[topic] = TopicConfig{MinISR: 2}
		n.create(topic, 1, 1, 2, 3)
		n.produceAcks(topic, 1, idempotent(7))
	}
	n.setISR("at", 1, 2)
	n.setISR("under", 1)
	n.create("followed", 1, 2, 1)
	want := Stats{Partitions: 4, Leaders: 3, UnderReplicated: 2, AtMinISR: 1, UnderMinISR: 1, Producers: 3}
	if got := n.m.Stats(); got != want {
		t.Errorf("the statistics are %+v, want %+v", got, want)
	}
}
