package settings

import (
	"errors"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness/virtual"
)

func TestFullBrokerKeepsItsReserveAndHandsOverLeadership(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "log.dir.reserve.bytes=2000000", "min.insync.replicas=2", "1:http.listen=n1:9644",
			"leader.imbalance.check.interval.seconds=1")
		c.Must(c.startWithTopic(3))
		setFree := func(bytes int64, ids ...int) kmsg.MetadataResponseTopicPartition {
			for _, id := range ids {
				c.Node(id).FS.SetUsage("/data", 100_000_000, bytes)
			}
			advance(8)
			return c.partitions("t")[0]
		}
		if p := setFree(1_000_000, 1); p.Leader != 2 || len(p.ISR) != 2 ||
			!strings.Contains(c.get("/readyz"), "reserve") {
			t.Fatalf("node 1 is full: %+v, /readyz %q", p, c.get("/readyz"))
		}
		_, err := c.send(virtual.Address(2), c.produceRequest(sized(100_000)), time.Second)
		c.Must(err)
		advance(2)
		if sizes := c.sizes("/data/t-0", ".log"); sizes[0] != 0 {
			t.Errorf("the follower wrote %v bytes into the reserve", sizes)
		}
		before := setFree(1_000_000, 2, 3)
		if p := setFree(1_000_000); p.Leader < 0 || p.LeaderEpoch != before.LeaderEpoch || len(p.ISR) != 2 {
			t.Errorf("all nodes are full: %+v, earlier %+v; want a stable leader and ISR", p, before)
		}
		if p := setFree(90_000_000, 1, 2, 3); p.Leader != 1 || len(p.ISR) != 3 || !c.has(0) ||
			c.get("/readyz") != "ready\n" {
			t.Errorf("space was freed: %+v, /readyz %q", p, c.get("/readyz"))
		}
		setFree(1_000_000, 2, 3)
		for _, topic := range []string{"a", "b", "c", "d", "e"} {
			c.autoCreate(topic)
			if p := c.partitions(topic)[0]; p.Leader != 1 {
				t.Errorf("a new partition was placed on a full broker: %+v", p)
			}
		}
		if p := setFree(1_000_000, 1); p.Leader != 1 || c.get("/readyz") != "ready\n" {
			t.Errorf("a full leader without a successor must stay ready: %+v, /readyz %q", p, c.get("/readyz"))
		}
	})
}

// The batch is rewritten by the cleaner and searched by timestamp after the record size limit was lowered.
func TestHugeCompressedRecordIsReadInBoundedMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		c.Must(c.startWithTopic(1))
		c.alterTopic("segment.ms=1000")
		huge, timestamp := make([]byte, 48<<20), time.Now().Add(-time.Minute).UnixMilli()
		b := record.NewBuilder(record.BuilderOptions{Codec: record.Zstd})
		c.Must(errors.Join(b.Append(timestamp, huge[:5000], huge[:1], nil),
			b.Append(timestamp, huge[:5000], huge[:2], nil),
			b.Append(timestamp, huge, huge, nil)))
		req := c.produceRequest(message{})
		req.Topics[0].Partitions[0].Records = b.Bytes()
		c.Must(c.do(req))
		c.write(1, sized(1))

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		c.alterTopic("cleanup.policy=compact", "max.decompressed.message.bytes=1000")
		advance(3)
		for _, target := range []int64{timestamp, timestamp + 1, -3} {
			partitions := []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: target}}
			c.Must(c.do(&kmsg.ListOffsetsRequest{
				Version: 7, ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: partitions}},
			}))
		}
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > uint64(len(huge)) {
			t.Errorf("%d MiB allocated", allocated>>20)
		}
		if batches, err := c.fetch(0); err != nil || batches[0].Count() != 2 {
			t.Errorf("the batch was not compacted to its two distinct keys: %v", err)
		}
		m := sized(900) // the limit applies to each record, not to the batch
		m.Codec, m.keys = record.Zstd, 10
		c.write(1, m)
	})
}

func TestBuiltInAssignorsCanBeNamedByClass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "group.consumer.assignors=org.apache.kafka.coordinator.group.assignor.RangeAssignor")
		c.Must(c.startWithTopic(1))
		c.coordinators()
		c.Must(c.do(heartbeatRequest("g", "a")))
		if name := c.describeGroup().AssignorName; name != "range" {
			t.Errorf("assignor %q, want range", name)
		}
	})
}
