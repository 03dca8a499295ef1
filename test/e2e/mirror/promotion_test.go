package mirror

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// awaitEnds waits until the promotion of orders says where the mirrored records end, and where the source's do.
func (c *cluster) awaitEnds(end, sourceEnd int64) {
	c.t.Helper()
	c.awaitStatus("the ends of the mirror and of the source", func(topic mirror.MirroredTopic) bool {
		return topic.Promotion != nil && topic.Promotion.Partitions[0].End == end &&
			topic.Promotion.Partitions[0].SourceEnd == sourceEnd
	})
}

// Redpanda 31659: the first batches of a local producer were taken for retries of a mirrored producer with the same ID.
func TestALocalProducerIsNotTakenForAMirroredOne(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Topics: []embedded.Topic{{Name: orders}}})
	destination := start(t, embedded.Options{})
	source.write("old", 5)
	early := destination.newClient()
	sourceID, _, err := source.client.ProducerID(source.context())
	must(t, err)
	earlyID, _, err := early.ProducerID(destination.context())
	must(t, err)
	if earlyID != sourceID {
		t.Fatalf("the first producers of the two clusters have the IDs %d and %d, want the same", sourceID, earlyID)
	}
	destination.follow(source)
	destination.awaitEnd(5)
	destination.promote(mirror.PromoteOptions{})

	// After a restart, the state of producers comes from the files.
	must(t, destination.Restart(destination.context(), 1))
	destination.writeWith(early, "early", 5)
	destination.writeWith(destination.newClient(), "late", 5)
	destination.expectLog(values("old", 5), values("early", 5), values("late", 5))
}

func TestAPlannedPromotionCopiesTheLastRecordsAndOffsets(t *testing.T) {
	source, destination := mirrored(t, 5, 2)
	source.write("last", 20)
	source.commit("billing", 23, 0)
	destination.promote(leavingSourceWritable)

	if got, err := destination.committed("billing"); got.At != 23 {
		t.Errorf("right after the promotion, the group's offset is %d (%v), want 23", got.At, err)
	}
	destination.write("new", 1)
	member := destination.newClient(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics(orders))
	destination.expectNext(member, values("last", 20)[18:], values("new", 1))

	source.write("forgotten", 2)
	destination.awaitEnds(25, 27)
	destination.awaitEvent(events.MirrorRecordsLeft)
}

// writeAfterEachQuery is a client hook that writes to the source after each question about the state of mirroring. A producer
// with a timer would seem to have stopped whenever the machine is busy for a second.
type writeAfterEachQuery struct{ source *cluster }

func (w writeAfterEachQuery) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key != kmsg.DescribeCluster.Int16() {
		return
	}
	if err := w.source.client.ProduceSync(w.source.t.Context(), kgo.StringRecord("more")).FirstErr(); err != nil {
		w.source.t.Errorf("a write to the source has failed: %v", err)
	}
}

func TestAPlannedPromotionIsRejectedWhileTheSourceIsInUse(t *testing.T) {
	source, destination := mirrored(t, 1, 1)
	expectRejection := func(situation string, operator *kgo.Client, silence time.Duration) {
		t.Helper()
		options := mirror.PromoteOptions{Timeout: 2 * time.Second, Silence: silence, Source: destination.connector()}
		_, err := mirror.Promote(destination.context(), operator, link, options)
		if state := destination.status().Topics[0].State; err == nil || state != extension.MirrorFollowing {
			t.Fatalf("%s: got the error %v and the state %s, want an error and no change", situation, err, state)
		}
		t.Logf("%s: %v", situation, err)
	}
	operator := destination.newClient(kgo.WithHooks(writeAfterEachQuery{source}))
	expectRejection("with a running producer", operator, time.Second)
	operator.Close()

	transactional := source.newClient(kgo.TransactionalID("billing"))
	must(t, transactional.BeginTransaction())
	source.writeWith(transactional, "open", 1)
	expectRejection("with an open transaction", destination.client, 0)
	if handovers := source.status().Handovers; len(handovers) > 0 {
		t.Errorf("the source still has the handovers %+v, want none after the rejection", handovers)
	}
	must(t, transactional.EndTransaction(source.context(), kgo.TryCommit))
	destination.promote(mirror.PromoteOptions{})
	destination.awaitSameBytes(source, orders, 0)
}

// KAFKA-13178: a group whose offset was beyond the end of the mirror skipped the first records after the failover.
func TestAGroupAheadOfAForcedPromotionReadsAllNewRecords(t *testing.T) {
	source, destination := mirrored(t, 60, 1)
	// Nothing stops a commit beyond the log end, which is what the mirror sees if it lags behind the group.
	source.commit("billing", 100, 0)
	destination.awaitCommitted("billing", 100)
	must(t, source.Kill(source.context(), 1))

	promoted := destination.force(mirror.ForceOptions{KeepAll: true})
	destination.write("new", 50)
	member := destination.newClient(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics(orders))
	destination.expectNext(member, values("new", 50))
	if len(promoted.Lowered) != 1 || promoted.Lowered[0].Group != "billing" {
		t.Errorf("the promotion reports the lowered offsets %+v, want that of billing", promoted.Lowered)
	}
	destination.awaitEvent(events.MirrorOffsetLowered)
}

func TestAForcedPromotionAbortsOpenTransactionsAndAFailbackCopiesOnlyTheDifference(t *testing.T) {
	source, destination := mirrored(t, 3, 2)
	transactional := source.newClient(kgo.TransactionalID("billing"))
	must(t, transactional.BeginTransaction())
	source.writeWith(transactional, "torn", 2)
	destination.awaitEnd(5)
	destination.pause()
	must(t, transactional.EndTransaction(source.context(), kgo.TryCommit))
	source.awaitEnd(6)
	source.write("unmirrored", 4)
	producerID, _, err := transactional.ProducerID(source.context())
	must(t, err)

	report := destination.force(mirror.ForceOptions{KeepAll: true}).Topics[0].Promotion.Partitions[0]
	want := []extension.AbortedTransaction{{ProducerID: producerID, FirstOffset: 3}}
	if report.End != 5 || !slices.Equal(report.Aborted, want) {
		t.Errorf("the promotion reports %+v, want the end 5 and the aborted transactions %+v", report, want)
	}
	destination.write("new", 2)
	destination.expectLog(values("old", 3), values("new", 2))
	destination.awaitEnds(5, 10)

	source.commit("stayed", 9, -1)
	_, err = mirror.Reverse(source.context(), source.client, specFor(destination))
	must(t, err)
	source.awaitCommitted("stayed", 5) // or it would skip the new records
	source.awaitStatus("no lag", caughtUp)
	source.awaitSameBytes(destination, orders, 0)
	source.awaitDiscarded(5, 10)
	source.promote(mirror.PromoteOptions{})
	source.writeWith(source.newClient(), "home", 1)
	source.expectLog(values("old", 3), values("new", 2), values("home", 1))
}

func TestOneTopicCanBePromotedWhileOthersFollow(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Topics: []embedded.Topic{{Name: orders}, {Name: "payments"}}})
	destination := start(t, embedded.Options{})
	source.write("old", 2)
	destination.follow(source)
	destination.awaitEnd(2)
	destination.promote(mirror.PromoteOptions{Topics: []string{orders}})

	destination.write("new", 1)
	must(t, source.Produce(source.context(), "payments", embedded.Record{Value: []byte("still mirrored")}))
	destination.awaitSameBytes(source, "payments", 0)
	if err := mirror.Delete(destination.context(), destination.client, link); err == nil {
		t.Error("a link that still mirrors a topic was deleted, want an error")
	}
	destination.promote(mirror.PromoteOptions{})
	must(t, mirror.Delete(destination.context(), destination.client, link))
	destination.awaitEnds(2, 2)
}
