package mirror

import (
	"errors"
	"fmt"
	"hash/crc32"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

// leavingSourceWritable makes a promotion treat its source like Apache Kafka, with a short wait.
var leavingSourceWritable = mirror.PromoteOptions{Silence: 100 * time.Millisecond}

// writeOnce sends one Produce request for orders to broker 1, and returns the error in the response.
func (c *cluster) writeOnce(value string) error {
	c.t.Helper()
	topics, err := c.admin.ListTopics(c.context(), orders)
	must(c.t, err)
	req := kmsg.ProduceRequest{Acks: -1, TimeoutMillis: int32(timeout.Milliseconds()), Topics: []kmsg.ProduceRequestTopic{{
		Topic: orders, TopicID: topics[orders].ID, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batchOf(value)}},
	}}}
	resp, err := req.RequestWith(c.context(), c.client.Broker(1))
	must(c.t, err)
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

// batchOf returns a record batch with one short value, and without a producer ID.
func batchOf(value string) []byte {
	const bytesThroughLength, bytesThroughCRC = 12, 21
	record := kmsg.Record{Value: []byte(value)}
	record.Length = int32(len(record.AppendTo(nil)) - 1)
	now := time.Now().UnixMilli()
	batch := kmsg.RecordBatch{
		Magic: 2, FirstTimestamp: now, MaxTimestamp: now, ProducerID: -1, ProducerEpoch: -1, FirstSequence: -1,
		NumRecords: 1, Records: record.AppendTo(nil),
	}
	encoded := batch.AppendTo(nil)
	batch.Length = int32(len(encoded) - bytesThroughLength)
	batch.CRC = int32(crc32.Checksum(encoded[bytesThroughCRC:], crc32.MakeTable(crc32.Castagnoli)))
	return batch.AppendTo(nil)
}

func (c *cluster) demote() error {
	_, err := mirror.Demote(c.context(), c.client, link, mirror.PromoteOptions{Source: c.connector()}, false)
	return err
}

func TestForgottenClientsOfASteleSourceGetRetriableErrorsEvenAfterItsRestart(t *testing.T) {
	source, destination := mirrored(t, 4, 1)
	source.commit("billing", 2, 0)
	destination.promote(mirror.PromoteOptions{})
	source.awaitEvent(events.MirrorWritesStopped)

	impatient := connect(t, source.addrs, kgo.RequestRetries(0))
	offsets := kadm.Offsets{}
	offsets.AddOffset(orders, 0, 4, 0)
	err := impatient.admin.CommitAllOffsets(source.context(), "billing", offsets)
	if !errors.Is(err, kerr.CoordinatorLoadInProgress) {
		t.Errorf("a commit at the source got %v, want COORDINATOR_LOAD_IN_PROGRESS", err)
	}
	must(t, source.Restart(source.context(), 1))
	restarted := source.asOperator()
	restarted.awaitEnd(4)
	if err := restarted.writeOnce("forgotten"); !errors.Is(err, kerr.NotEnoughReplicas) {
		t.Errorf("a write at the source got %v, want NOT_ENOUGH_REPLICAS", err)
	}

	must(t, destination.demote())
	restarted.write("resumed", 1)
	destination.awaitSameBytes(restarted, orders, 0)
}

func TestAPromotionCanBeUndoneUntilARecordIsWritten(t *testing.T) {
	source, destination := mirrored(t, 4, 2)
	destination.promote(leavingSourceWritable)
	source.write("forgotten", 4)
	destination.awaitEnds(4, 8)

	must(t, destination.demote())
	destination.awaitStatus("no lag", caughtUp)
	destination.promote(mirror.PromoteOptions{})
	destination.write("new", 1)
	harness.Contains(t, fmt.Sprint(destination.demote()), "orders-0 has got records since its promotion")
	destination.write("later", 1)
	destination.expectLog(values("old", 4), values("forgotten", 4), values("new", 1), values("later", 1))
}

func TestUndoingAForcedPromotionRemovesItsMarkersButNoRecords(t *testing.T) {
	source, destination := mirrored(t, 1, 1)
	force := func() {
		_, err := mirror.ForcePromotion(destination.context(), destination.client, link, mirror.ForceOptions{KeepAll: true})
		must(t, err)
	}
	bank := source.newClient(kgo.TransactionalID("bank"))
	must(t, bank.BeginTransaction())
	source.writeWith(bank, "booked", 1)
	destination.awaitEnd(2)
	force()
	must(t, bank.EndTransaction(source.context(), kgo.TryCommit))
	must(t, destination.demote())
	destination.expectLog(values("old", 1), values("booked", 1))

	force()
	destination.write("new", 1)
	harness.Contains(t, fmt.Sprint(destination.demote()), "orders-0 has got records since its promotion")
	destination.write("still writable", 1)
}

func TestAGroupThatDiffersPreventsAPromotionAndShowsInItsDryRun(t *testing.T) {
	source, destination := mirrored(t, 10, 1)
	source.commit("billing", 8, 0)
	destination.awaitCommitted("billing", 8)
	destination.commit("billing", 2, 0)

	options := mirror.PromoteOptions{Source: destination.connector()}
	comparison, err := mirror.PreviewPromotion(destination.context(), destination.client, link, options)
	must(t, err)
	if !comparison.NeedsOperator() || comparison.Blocking()[0].Name != "billing" {
		t.Fatalf("the dry run shows %+v, want a lasting difference in the group billing", comparison)
	}
	_, err = mirror.Promote(destination.context(), destination.client, link, options)
	harness.Contains(t, fmt.Sprint(err), comparison.Blocking()[0].Detail)
	if state := destination.status().Topics[0].State; state != extension.MirrorFollowing {
		t.Errorf("the topic is %s, want it to follow", state)
	}
	must(t, source.writeOnce("undisturbed"))
}

func TestAPromotionNamesAGroupThatTheLinkLeavesOut(t *testing.T) {
	source, destination := mirrored(t, 10, 1)
	spec := specFor(source)
	spec.Groups = "billing"
	must(t, mirror.Update(destination.context(), destination.client, spec))
	source.commit("nightly-report", 4, 0)

	promoted := destination.promote(mirror.PromoteOptions{})
	harness.Contains(t, fmt.Sprint(promoted.Comparison.Differences), "--groups leaves out group nightly-report")
}
