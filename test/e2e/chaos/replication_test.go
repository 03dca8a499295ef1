//go:build chaos

package chaos

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Topics with offset gaps.
const (
	compactedTopic     = "balances"
	transactionalTopic = "payments"
)

// TestReplicationUnderFire: three nodes under 8 idempotent producers and 4 groups are killed with -9, stopped and
// continued, cut off from each other and from clients, and their disks are filled. No acknowledged record is lost,
// doubled or out of order in any replica, no leader epoch and no committed offset falls, and every offset that a
// consumer skipped is a control batch, an aborted or a compacted record.
func TestReplicationUnderFire(t *testing.T) {
	c := newBusyCluster(t)
	c.start()
	c.underFire(faultDuration(t, 70*time.Second), func() {})
}

// newBusyCluster is newCluster with frequent checkpoints, snapshots, compaction and preferred elections.
func newBusyCluster(t *testing.T) *cluster {
	return newCluster(t, "replica.high.watermark.checkpoint.interval.ms=1000",
		"log.flush.offset.checkpoint.interval.ms=1300", "log.initial.task.delay.ms=1",
		"metadata.log.max.record.bytes.between.snapshots=20000", "log.cleaner.backoff.ms=1000",
		"leader.imbalance.check.interval.seconds=5")
}

// underFire injects faults under load, calls afterRound whenever the cluster has recovered, stops the nodes and checks
// their logs.
func (c *cluster) underFire(length time.Duration, afterRound func()) {
	t := c.t
	random, history := source(t), newHistory()
	t.Cleanup(func() {
		if t.Failed() {
			history.keep(filepath.Join(c.front.dir, "history.json"))
		}
	})
	topics := []string{"orders", "clicks", compactedTopic, transactionalTopic}
	gapless, written, withGaps := topics[:2], topics[:3], topics[2:]
	createTopics(t, c.front, 3, 3, topics...)
	// A replica cannot deduplicate a batch that was compacted before it fetched it, so the compaction lag exceeds every
	// fault.
	lag := min(max(length/2, 50*time.Second), 90*time.Second)
	c.command([]string{"config", "set", "--yes", "--topic", compactedTopic, "cleanup.policy=compact",
		fmt.Sprint("min.compaction.lag.ms=", lag.Milliseconds())})
	c.settled("at the start", topics...)

	const pace = 150 * time.Millisecond
	checker, audit := newChecker(t, c.front, history, gapless...), newAudit(history)
	writers, readers := newLoad(history, pace), newLoad(history, 2*pace)
	readers.audit = audit
	writers.startProducers(c.front, 8, written)
	writers.goes(func() { writers.commitAndAbort(c.front) })
	readers.startGroups(c.front, topics)
	t.Cleanup(writers.cancel)
	t.Cleanup(readers.cancel)

	all := append(topics, "__consumer_offsets", "__transaction_state")
	c.settled("under load", all...)
	c.runFaults(random, length, slices.Concat(nodeFaults, diskFaults), all, func(when string) {
		checker.check(when, false)
		afterRound()
	})

	writers.cancel()
	// The other groups stay ahead of the cleaner. A new group reads the compacted log.
	late := groupMember(c.front, "late", withGaps)
	readers.goes(func() { readers.consume(readers.stopped, late, "late") })
	audit.awaitEnd(t, "late", compactedTopic)
	for i := range 4 {
		audit.awaitEnd(t, fmt.Sprintf("group-%d", i), written...)
	}
	readers.cancel()
	c.settled("at the end", all...)
	checker.check("at the end", true)
	c.finish()
	t.Logf("%d records acknowledged, %d read by groups", writers.writes.Load(), readers.reads.Load())
	audit.take(t, c.nodes, length > lag)
}

// commitAndAbort writes transactions, and aborts every third. After any error it begins again as a new producer, which
// ends the transaction that was open.
func (o *load) commitAndAbort(n *node) {
	tick := time.NewTicker(3 * o.pace)
	defer tick.Stop()
	for seq := 0; o.stopped.Err() == nil; {
		c := n.client(kgo.TransactionalID("payer"), kgo.DefaultProduceTopic(transactionalTopic))
		for err := error(nil); err == nil && o.stopped.Err() == nil; seq++ {
			<-tick.C
			err = o.payment(c, fmt.Sprintf("%spayer-%06d", idempotentPrefix, seq), seq%3 != 0)
		}
		c.Close()
	}
}

// payment runs a transaction of one record.
func (o *load) payment(c *kgo.Client, key string, end kgo.TransactionEndTry) error {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	defer context.AfterFunc(ctx, c.Close)() // the only way to abandon an in-flight record
	if err := c.BeginTransaction(); err != nil {
		return err
	}
	r, err := c.ProduceSync(ctx, &kgo.Record{Key: []byte(key), Value: valueOf(key, 100)}).First()
	if err != nil {
		return err
	}
	o.writes.Add(1)
	o.history.acknowledged(acked{topicPartition{r.Topic, r.Partition}, r.Offset, key})
	return c.EndTransaction(ctx, end)
}
