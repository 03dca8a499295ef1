package replica

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

func TestProduceResultNamesItsPartitionAndHasOffsetsOnlyOnSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.configs["t"] = TopicConfig{MinISR: 1, Log: log.Config{LogAppendTime: true}}
		n.create("t", 2)
		n.mustProduce("t", 3)
		n.deleteTo(2)
		got := n.m.Produce(ProduceRequest{Acks: 1, Partitions: []ProducePartition{
			{Topic: "t", Records: recent(2)}, {TopicID: topicID("t"), Partition: 1, rejected: errOffline},
		}}).Results()
		want := []ProduceResult{
			{Topic: "t", BaseOffset: 3, LastOffset: 4, LogAppendTime: time.Now().UnixMilli(), LogStartOffset: 2},
			{
				TopicID: topicID("t"), Partition: 1, BaseOffset: -1, LastOffset: -1, LogAppendTime: -1,
				LogStartOffset: -1, Err: errOffline, Rejected: true,
			},
		}
		if !slices.Equal(got, want) {
			t.Errorf("the results are %+v, want %+v", got, want)
		}
	})
}

func TestPartitionsOfARequestShareOneLimitOfRecordErrors(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.configs["t"] = TopicConfig{MinISR: 1, Log: log.Config{Cleanup: log.CleanupCompact}} // records need keys
	n.create("t", 3)
	const invalid = record.MaxRecordErrors * 6 / 10
	req := ProduceRequest{Acks: 1}
	for p := range int32(3) {
		req.Partitions = append(req.Partitions, ProducePartition{Topic: "t", Partition: p, Records: recent(invalid)})
	}
	var got []int
	for _, result := range n.m.Produce(req).Results() {
		if err, ok := errors.AsType[*record.InvalidRecordError](result.Err); ok {
			got = append(got, len(err.Records))
		}
	}
	if want := []int{invalid, record.MaxRecordErrors - invalid, 1}; !slices.Equal(got, want) {
		t.Errorf("the partitions have %v record errors, want %v", got, want)
	}
}

func TestProduceStartsTheLeaderEpochsOfItsOtherPartitionsInParallel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newNodeWithFaults(t, nil)
		n.create("t", 5)
		n.mustProduce("t", 1) // the first partition has its epoch already
		slowEpochWrites(fault)
		req := ProduceRequest{Acks: 1}
		for p := range int32(6) { // the last is unknown
			req.Partitions = append(req.Partitions, ProducePartition{Topic: "t", Partition: p, Records: recent(1)})
		}
		req.Partitions[4].rejected = errOffline
		began := time.Now()
		n.m.Produce(req)
		if took := time.Since(began); took != 2*time.Millisecond {
			t.Errorf("the request took %v, want 1ms for the first new epoch and 1ms for the others", took)
		}
		if data, _ := vfs.ReadFile(n.fs, "/data/t-4/"+leaderepoch.CheckpointName); len(data) > 0 {
			t.Errorf("the rejected partition has the epoch checkpoint %q, want none", data)
		}
	})
}

func TestProducerIsThrottledByItsFullestDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newNodeWithFaults(t, []string{"/b"}, new(directoryReports).collect)
		n.createIn(dataDir, "t", 1)
		n.createIn(secondDir, "other", 1)
		fault.SetUsage("/data", 1<<40, 1<<20+200_000)
		n.m.o.Dirs.SetDiskLimits(diskspace.Limits{Soft: 1 << 36, Reserve: 1 << 20})
		settle(time.Second)
		d := n.m.Produce(ProduceRequest{Acks: 1, Partitions: []ProducePartition{
			{Topic: "t", Records: sizedBatch(100_000)}, {Topic: "other", Records: recent(1)},
		}})
		if err := d.Results()[0].Err; d.Throttle() <= 0 || err != nil {
			t.Errorf("the throttle is %v with the error %v, want a delay and no error", d.Throttle(), err)
		}
	})
}

func TestEachValueOfAcksWaitsOnlyForWhatItPromises(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, fault := newFlushingNode(t, 1, 2)
		flush := make(chan struct{})
		fault.Add(vfs.Rule{Kind: vfs.OpSync, Name: ".log", Before: func() { <-flush }})
		requests := []*DelayedProduce{
			n.request(acksNone, time.Hour, 0), n.request(acksLeader, time.Hour, 0), n.request(acksAll, time.Hour, 0),
			n.request(acksAll, time.Millisecond, 0),
		}
		want := func(when, want string) {
			t.Helper()
			settle(time.Millisecond)
			var got []string
			for _, d := range requests {
				if isDone(d) {
					got = append(got, kind(d.Results()[0].Err))
				} else {
					got = append(got, "waiting")
				}
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%s the requests are %s, want %s", when, got, want)
			}
		}
		want("at first", "NONE waiting waiting waiting")
		requests[3].pending[0].wake() // a wakeup may be spurious
		want("without a flush", "NONE waiting waiting waiting")
		close(flush)
		want("after the flush", "NONE NONE waiting REQUEST_TIMED_OUT")
		n.shadow(4, 0)
		want("after replication", "NONE NONE NONE REQUEST_TIMED_OUT")
		if !n.partition("t").wait.empty() {
			t.Error("a request still watches the partition, want no watch")
		}
	})
}

func TestTimeoutFailsOnlyThePartitionsThatAreNotAcknowledged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.create("t", 2, 1, 2)
		d := n.m.Produce(ProduceRequest{Acks: acksAll, Timeout: time.Second, Partitions: []ProducePartition{
			{Topic: "t", Records: recent(1)}, {Topic: "t", Partition: 1, Records: recent(1)},
		}})
		n.shadow(1, 0)
		<-d.Done()
		for _, a := range d.pending {
			a.wake() // a wakeup may come late
		}
		got, timeouts := d.Results(), n.counters.Counts().ProduceTimeouts
		if got[0].Err != nil || kind(got[1].Err) != "REQUEST_TIMED_OUT" || timeouts != 1 {
			t.Errorf("the results are %+v with %d timeouts, want NONE and REQUEST_TIMED_OUT with 1", got, timeouts)
		}
	})
}

func TestProduceIsDoneAtOnceWhileThePurgatoryIsFull(t *testing.T) {
	t.Parallel()
	n := newNode(t, func(o *Options) { o.MaxWaiting = 1 })
	n.create("t", 1, 1, 2)
	n.request(acksAll, time.Hour, 0)
	if d := n.request(acksAll, time.Hour, 0); !isDone(d) {
		t.Error("the second request waits, want it to time out at once")
	}
}

func TestOnlyTransactionalDataBatchesOfAProducerAreVerified(t *testing.T) {
	t.Parallel()
	var coordinator fakeCoordinator
	n := newNode(t, func(o *Options) { o.VerifyTxn = coordinator.verify })
	n.create("t", 1)
	for name, records := range map[string][]byte{
		"invalid": {1, 2, 3}, "idempotent": idempotent(8), "marker": endOf(8, 0, true, 0),
	} {
		req := ProduceRequest{Partitions: []ProducePartition{
			{Topic: "t", Records: txnBatch(7, 0, 0)}, {Topic: "t", Records: records},
		}}
		if err := n.m.AdmitTransaction(t.Context(), &req, "tx"); err != nil {
			t.Errorf("%s: the request is rejected with %v, want the batch to be left to Produce", name, err)
		}
	}
	req := ProduceRequest{Acks: 1, Partitions: []ProducePartition{{Topic: "late", Records: txnBatch(7, 0, 0)}}}
	n.must(n.m.AdmitTransaction(t.Context(), &req, "tx"))
	n.create("late", 1)
	if got := n.m.Produce(req).Results()[0]; kind(got.Err) != "UNKNOWN_TOPIC_OR_PARTITION" || !got.Rejected {
		t.Errorf("a batch that could not be verified has the result %+v, want UNKNOWN_TOPIC_OR_PARTITION", got)
	}
}
