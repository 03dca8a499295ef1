package replica

import (
	"errors"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
)

func TestNewLogsAreAllWrittenBeforeAnyIsSynced(t *testing.T) {
	t.Parallel()
	n, fault := newNodeWithFaults(t, nil)
	fault.Trace()
	const partitions = syncsAtOnce + 1
	n.create("t", partitions)
	made := map[string]bool{}
	for _, operation := range fault.Operations() {
		if strings.HasPrefix(operation, "sync") {
			break
		}
		if strings.HasPrefix(operation, "mkdir /data/t-") {
			made[operation] = true
		}
	}
	if len(made) != partitions {
		t.Errorf("%d directories were made before the first sync, want all %d", len(made), partitions)
	}
}

func TestLogIsCreatedInItsAssignedDirectoryEvenIfThePartitionIsOld(t *testing.T) {
	t.Parallel()
	var reports directoryReports
	n := moving(t, reports.collect)
	n.replay(&metadata.TopicRecord{Name: "t", TopicID: topicID("t")}, &metadata.PartitionRecord{
		TopicID: topicID("t"), Replicas: []int32{1}, ISR: []int32{1}, Leader: 1, PartitionEpoch: 3,
		Directories: []kafka.UUID{secondDir},
	})
	if got := n.partition("t").directory(); got != "/b" {
		t.Errorf("the log is in %s, want /b", got)
	}
	reports.want(t)
}

func TestFailureToOpenALogIsReportedAccordingToItsCause(t *testing.T) {
	t.Parallel()
	tiered := &log.StorageError{Err: ErrTiered}
	corrupt := &log.CorruptError{Err: errors.New("the epochs fall")}
	damaged := &log.CorruptError{Err: &log.DamagedFlushedError{From: 3, To: 7}}
	offline := &log.StorageError{Dir: "/b", Err: syscall.EIO, Offline: true}
	lost := []string{"lost"}
	for name, c := range map[string]struct {
		before, now     error
		dir             kafka.UUID
		reports, events []string
	}{
		"corrupt":                     {now: corrupt, dir: dataDir, reports: lost},
		"corrupt, and lost already":   {before: corrupt, now: corrupt, dir: kafka.DirLost, reports: lost},
		"tiered again":                {before: tiered, now: tiered, dir: dataDir, reports: lost},
		"tiered, and lost already":    {before: tiered, now: tiered, dir: kafka.DirLost},
		"damaged":                     {now: damaged, reports: lost, events: []string{"segment-damaged t-0!"}},
		"damaged again":               {before: damaged, now: damaged, reports: lost},
		"the whole directory is gone": {now: offline, reports: []string{"/b failed"}},
	} {
		t.Run(name, func(t *testing.T) {
			var reports directoryReports
			n := moving(t, reports.collect)
			a := assignment{
				&metadata.Topic{Name: "t"},
				&metadata.Partition{Replicas: []int32{1, 2}, Directories: []kafka.UUID{c.dir, kafka.DirUnassigned}},
			}
			n.m.replicas.setOpenError(a.name(), c.before)
			n.m.recordOpenFailure(a, c.now)
			reports.want(t, c.reports...)
			n.wantEvents(c.events...)
		})
	}
}

// failToOpen creates topic t on a full disk, and then frees the disk. The replicas stay closed until the next retry.
func (n *node) failToOpen(fault *vfs.Fault, partitions int32) {
	n.t.Helper()
	fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: "/t-", Count: -1})
	n.create("t", partitions)
	fault.Clear()
	n.wantOffline(int(partitions))
}

func (n *node) wantOffline(want int) {
	n.t.Helper()
	if got := n.m.Stats().Offline; got != want {
		n.t.Errorf("%d replicas are offline, want %d", got, want)
	}
}

func TestReplicasOpenWithinASecondOfFreeSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newNodeWithFaults(t, nil)
		n.failToOpen(fault, applyLines+2)
		settle(time.Second)
		n.wantOffline(0)
		n.mustProduce("t", 1)
		n.wantLogged(1, `"partition state messages suppressed" partitions=2`)
	})
}

func TestOpenIsNotRetriedAfterCloseOrBeforeTheFirstApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newNodeWithFaults(t, nil)
		n.failToOpen(fault, 1)
		_, full := n.m.Partition("t", 0)
		n.must(n.m.Close(t.Context(), -1))
		n.m.retryUnopened()
		if _, err := n.m.Partition("t", 0); err != full {
			t.Errorf("after Close the partition gives %v, want the earlier error %q", err, full)
		}
		n.start()
		n.m.replicas.setOpenError(kafka.TopicPartition{Topic: "t"}, full)
		n.m.retryUnopened()
		n.wantOffline(1)
	})
}

func TestOpenErrorLastsAsLongAsTheAssignment(t *testing.T) {
	reassign := metadata.NewPartitionChange(topicID("t"), 0)
	reassign.Replicas, reassign.ISR, reassign.Leader = []int32{2}, []int32{2}, 2
	reassign.Directories = make([]kafka.UUID, 1)
	for name, c := range map[string]struct {
		change  metadata.Record
		offline int
	}{
		"topic deleted":    {&metadata.RemoveTopicRecord{TopicID: topicID("t")}, 0},
		"reassigned":       {reassign, 0},
		"unrelated change": {&metadata.RegisterBrokerRecord{BrokerID: 2}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n, fault := newNodeWithFaults(t, nil)
				n.failToOpen(fault, 1)
				n.replay(c.change)
				n.wantOffline(c.offline)
			})
		})
	}
}

func TestPartitionOfAnUnknownTopicHasNoAssignment(t *testing.T) {
	t.Parallel()
	if a, ok := assignmentOf(metadata.EmptyImage(), kafka.TopicPartition{Topic: "t"}); ok {
		t.Errorf("the assignment is %+v, want none", a)
	}
}

func TestSnapshotWithFewerPartitionsDropsTheOthers(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 2)
	n.m.Apply(imageWith(t, metadata.RegisterBrokerRecord{}, metadata.PartitionRecord{Leader: 1, ISR: []int32{1}}), nil)
	if _, err := n.m.Partition("t", 1); kind(err) != "UNKNOWN_TOPIC_OR_PARTITION" {
		t.Errorf("the partition gives %v, want UNKNOWN_TOPIC_OR_PARTITION", err)
	}
	n.wantLogged(1, `cause="partition deleted"`)
}

func TestDeletionOfATopicWithoutLocalReplicasDropsNothing(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("elsewhere", 1, 2)
	n.deleteTopic("elsewhere")
	n.replay(&metadata.TopicRecord{Name: "brief", TopicID: topicID("brief")},
		&metadata.RemoveTopicRecord{TopicID: topicID("brief")})
	n.wantLogged(0, "replica deleted")
}

func TestFailureToDeleteAReplicaIsLoggedAndFailsItsDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports directoryReports
		n, fault := newNodeWithFaults(t, []string{"/b"}, reports.collect)
		n.createIn(dataDir, "t", 1)
		n.createIn(dataDir, "other", 1)
		n.deleteTopic("other")
		n.wantLogged(0, "failed to delete replica")
		fault.Add(vfs.Rule{Kind: vfs.OpRename, Name: "/data/t-0", Count: -1, Err: syscall.EIO})
		n.deleteTopic("t")
		synctest.Wait()
		n.wantLogged(1, "failed to delete replica")
		reports.want(t, "/data failed")
	})
}

func TestFailedDirectoryStopsOnlyItsPartitionsWithTheOriginalError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports directoryReports
		n := moving(t, reports.collect)
		n.createIn(dataDir, "t", 1)
		n.createIn(secondDir, "other", 1)
		cause := &log.StorageError{Dir: "/data", Op: "sync", Err: syscall.EIO, Offline: true}
		n.m.DirectoryOffline("/data", cause)
		synctest.Wait()
		if _, err := n.m.Partition("t", 0); err != error(cause) {
			t.Errorf("the partition gives %v, want %q", err, cause)
		}
		n.mustProduce("other", 1)
		reports.want(t, "/data failed")
	})
}

func TestParallelWorkIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		forEachParallel(make([]int, syncsAtOnce+1), func(int) { <-time.After(time.Second) })
		if took := time.Since(began); took != 2*time.Second {
			t.Errorf("one item more than the limit took %v, want two rounds of a second", took)
		}
	})
}
