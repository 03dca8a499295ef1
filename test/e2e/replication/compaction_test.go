package replication

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
)

// connect returns a client that bootstraps from one broker.
func (c *cluster) connect(broker int32, opts ...kgo.Opt) *kgo.Client {
	c.t.Helper()
	cl, err := kgo.NewClient(append(opts, kgo.SeedBrokers(c.brokers[broker].Addr), kgo.ProducerLinger(0),
		kgo.MetadataMinAge(20*time.Millisecond), kgo.RecordDeliveryTimeout(waitTimeout))...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(cl.Close)
	return cl
}

// transaction is a transactional producer with an open transaction.
type transaction struct {
	c *cluster
	*kgo.Client
}

// begin starts a transaction that writes key=value to topic t.
func (c *cluster) begin(id, key, value string) transaction {
	c.t.Helper()
	txn := transaction{c, c.connect(1, kgo.TransactionalID(id))}
	txn.begin(key, value)
	return txn
}

func (x transaction) begin(key, value string) {
	x.c.t.Helper()
	if err := x.BeginTransaction(); err != nil {
		x.c.t.Fatal(err)
	}
	x.c.put(x.Client, key, []byte(value))
}

func (x transaction) end(commit kgo.TransactionEndTry) {
	x.c.t.Helper()
	if err := x.EndTransaction(x.c.t.Context(), commit); err != nil {
		x.c.t.Fatal(err)
	}
}

// put writes one record to topic t and returns its offset. A nil value is a tombstone.
func (c *cluster) put(cl *kgo.Client, key string, value []byte) int64 {
	c.t.Helper()
	r, err := cl.ProduceSync(c.t.Context(), &kgo.Record{Topic: "t", Key: []byte(key), Value: value}).First()
	if err != nil {
		c.t.Fatal(err)
	}
	return r.Offset
}

// table returns the keys and values that a read_committed consumer of topic t has after the record at offset last.
func (c *cluster) table(last int64) map[string]string {
	c.t.Helper()
	cl := c.connect(2, kgo.ConsumeTopics("t"), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeout)
	defer cancel()
	table := map[string]string{}
	for at := int64(-1); at < last; {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			c.t.Fatal(err)
		}
		for r := range fetches.RecordsAll() {
			if at = r.Offset; r.Value == nil {
				delete(table, string(r.Key))
			} else {
				table[string(r.Key)] = string(r.Value)
			}
		}
	}
	return table
}

// A follower stops with three open transactions and a key that is then deleted. The leader compacts the markers and
// the tombstone away. The follower returns and is cleanly elected.
func TestAReplicaThatMissedCompactedMarkersAndTombstonesServesTheSameRecords(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, "log.cleaner.backoff.ms=10", "producer.id.expiration.check.interval.ms=50")
	c.create("t", []int32{1, 2}, "cleanup.policy=compact", "delete.retention.ms=1", "segment.ms=1",
		"min.cleanable.dirty.ratio=0", "min.insync.replicas=1")
	// The coordinator is on the broker that stays up, so that no client depends on a failover.
	c.create(kafka.TransactionTopic, []int32{1}, "cleanup.policy=compact")
	plain := c.connect(1, kgo.DisableIdempotentWrite())
	c.put(plain, "deleted", []byte("old"))
	aborts, commits, idle := c.begin("a", "aborted", "x"), c.begin("c", "committed", "1"), c.begin("i", "idle", "1")
	c.brokers[2].stop()
	c.led("t", 1, 1)

	c.put(plain, "deleted", nil)
	aborts.end(kgo.TryAbort)
	commits.end(kgo.TryCommit)
	idle.end(kgo.TryCommit)
	c.put(plain, "committed", []byte("2"))
	c.put(plain, "idle", []byte("2"))
	aborts.begin("second", "1") // this marker would commit the aborted record
	aborts.end(kgo.TryCommit)
	// A marker is kept until its producer expires. An earlier expiry could fail a transaction's verification.
	altered, err := kadm.NewClient(plain).AlterBrokerConfigs(t.Context(),
		[]kadm.AlterConfig{{Name: "producer.id.expiration.ms", Value: new("1")}})
	if err != nil || altered[0].Err != nil {
		t.Fatal(altered, err)
	}
	c.until("the leader has removed the tombstone and three markers", func() (bool, string) {
		c.put(plain, "filler", []byte("x"))
		raw, _, err := c.read(1, "t", 0)
		markers := 0
		for b := range record.Batches(raw) {
			if b.IsControl() && b.Count() > 0 {
				markers++
			}
		}
		left := slices.Sorted(maps.Values(values(t, raw)))
		return err == nil && markers == 1 && strings.HasPrefix(strings.Join(left, ","), "1,2,2,x"),
			fmt.Sprint(markers, " markers, values ", left, err)
	})
	last := c.put(plain, "filler", []byte("x"))

	c.brokers[2].Run(t)
	c.led("t", 1, 1, 2)
	c.brokers[1].stop()
	c.led("t", 2, 2)
	req := kmsg.NewPtrListOffsetsRequest()
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Timestamp, req.IsolationLevel = -1, 1
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: "t", Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	c.until("no transaction is open on the new leader", func() (bool, string) {
		stable := must[*kmsg.ListOffsetsResponse](c, 2, req).Topics[0].Partitions[0].Offset
		return stable == last+1, fmt.Sprintf("last stable offset %d, want %d", stable, last+1)
	})
	want := map[string]string{"committed": "2", "idle": "2", "second": "1", "filler": "x"}
	if got := c.table(last); !maps.Equal(got, want) {
		t.Errorf("read_committed yields %v, want %v", got, want)
	}
	if got := c.brokers[2].metric("stele_compaction_rebuilds_total"); got != "1" {
		t.Errorf("stele_compaction_rebuilds_total is %q, want 1", got)
	}
}

// Broker 2 copies a log from which broker 1 has removed a value in favour of a newer one. An unclean election of broker 3
// loses the newer one. Broker 2 is then elected cleanly, and must have the value that broker 3 has served.
func TestACopyOfACompactedLogHasTheValuesThatAnUncleanElectionBringsBack(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "log.cleaner.backoff.ms=10")
	c.create("t", []int32{1, 2, 3}, "cleanup.policy=compact", "segment.ms=1", "min.cleanable.dirty.ratio=0",
		"min.insync.replicas=1", "unclean.leader.election.enable=true")
	c.brokers[2].stop()
	c.led("t", 1, 1, 3)
	producer := c.connect(1, kgo.DisableIdempotentWrite())
	c.put(producer, "k", []byte("old"))
	last := c.put(producer, "last", []byte("common"))
	c.brokers[3].stop()
	c.led("t", 1, 1)
	c.put(producer, "k", []byte("lost"))
	c.until("the leader has removed the old value", func() (bool, string) {
		c.put(producer, "filler", []byte("x"))
		raw, _, err := c.read(1, "t", 0)
		left := slices.Collect(maps.Values(values(t, raw)))
		return err == nil && !slices.Contains(left, "old"), fmt.Sprint("values ", left, err)
	})
	// A replica that compacts its copy would know from its own cleaner what it relies on.
	altered, err := kadm.NewClient(producer).AlterTopicConfigs(t.Context(),
		[]kadm.AlterConfig{{Name: "min.cleanable.dirty.ratio", Value: new("1")}}, "t")
	if err != nil || altered[0].Err != nil {
		t.Fatal(altered, err)
	}
	c.brokers[2].Run(t)
	c.led("t", 1, 1, 2)

	c.brokers[2].stop()
	c.led("t", 1, 1)
	c.brokers[1].stop()
	c.brokers[3].Run(t)
	c.led("t", 3, 3)
	c.brokers[2].Run(t)
	c.led("t", 3, 2, 3)
	c.brokers[3].stop()
	c.led("t", 2, 2)
	if got, want := c.table(last), (map[string]string{"k": "old", "last": "common"}); !maps.Equal(got, want) {
		t.Errorf("broker 2 serves %v, want %v", got, want)
	}
}

// A consumer has stopped at offset 2, in the second leader epoch. Compaction removes all records of that epoch, and the partition
// moves to broker 3. The consumer then validates its position (KIP-320).
func TestAPositionInACompactedEpochIsStillValidAfterThePartitionHasMoved(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "log.cleaner.backoff.ms=10")
	c.create("t", []int32{1}, "cleanup.policy=compact", "segment.ms=1", "min.cleanable.dirty.ratio=0", "min.insync.replicas=1")
	moveTo := func(broker int32) state {
		if err := c.reassign("t", broker); err != nil {
			t.Fatal(err)
		}
		return c.led("t", broker, broker)
	}
	producer := c.connect(1, kgo.DisableIdempotentWrite())
	c.put(producer, "kept", []byte("first"))
	lastRead := moveTo(2)
	position := c.put(producer, "k", []byte("superseded")) + 1
	moveTo(1)
	c.until("the leader has removed the record", func() (bool, string) {
		c.put(producer, "k", []byte("new"))
		raw, _, err := c.read(1, "t", 0)
		left := slices.Collect(maps.Values(values(t, raw)))
		return err == nil && !slices.Contains(left, "superseded"), fmt.Sprint("values ", left, err)
	})
	moveTo(3)

	request := kadm.OffsetForLeaderEpochRequest{"t": {0: lastRead.epoch}}
	c.until(fmt.Sprintf("leader epoch %d ends at offset %d", lastRead.epoch, position), func() (bool, string) {
		responses, err := kadm.NewClient(producer).OffsetForLeaderEpoch(t.Context(), request)
		end := responses["t"][0]
		return end.LeaderEpoch == lastRead.epoch && end.EndOffset == position, fmt.Sprint(end, err)
	})
}

func TestACompactedSegmentThatIsRemovedWithItsIndexesIsRepaired(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 2, "log.cleaner.backoff.ms=10", "log.initial.task.delay.ms=0")
	c.create("t", []int32{1, 2}, "cleanup.policy=compact", "internal.segment.bytes=200", "min.cleanable.dirty.ratio=0",
		"min.insync.replicas=1")
	producer := c.connect(1, kgo.DisableIdempotentWrite(), kgo.ProducerBatchCompression(kgo.NoCompression()))
	fillsASegment := make([]byte, 100)
	for _, key := range "aabcde" {
		c.put(producer, string(key), fillsASegment)
	}
	c.until("broker 2 has compacted its first segment", func() (bool, string) {
		data, err := os.ReadFile(c.brokers[2].segment("t", 0))
		return err == nil && len(data) < len(fillsASegment), fmt.Sprint(len(data), " bytes ", err)
	})
	c.brokers[2].stop()
	for _, suffix := range []string{".log", ".index", ".timeindex"} {
		if err := os.Remove(strings.TrimSuffix(c.brokers[2].segment("t", 3), ".log") + suffix); err != nil {
			t.Fatal(err)
		}
	}
	c.brokers[2].Run(t)
	c.untilMetric(2, "stele_log_repaired_segments_total", "1")
	c.led("t", 1, 1, 2)
	c.brokers[1].stop()
	c.led("t", 2, 2)
	if keys := slices.Sorted(maps.Keys(c.table(5))); len(keys) != 5 {
		t.Errorf("broker 2 serves the keys %v, want a to e", keys)
	}
}
