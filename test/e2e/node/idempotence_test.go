package node

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// wantAppend produces a batch and verifies the error code and base offset.
func (c *client) wantAppend(tp topic, b []byte, code int16, base int64) {
	c.t.Helper()
	if p := c.produce(9, tp, 0, bytes.Clone(b)); p.ErrorCode != code || p.BaseOffset != base {
		c.t.Errorf("produce: error %d, base offset %d; want %d, %d", p.ErrorCode, p.BaseOffset, code, base)
	}
}

// end returns the latest offset of partition 0.
func (c *client) end(tp topic) int64 {
	c.t.Helper()
	return c.offset(4, tp, 0, -1, -1).Offset
}

// A retry of any of the last five batches returns its original offset; no retry is appended
// twice.
func TestResentBatchesReturnTheirOriginalOffsets(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	id := c.producerID()
	for sequence := range int32(5) {
		c.wantAppend(tp, idempotent(id, 0, sequence, 1), 0, int64(sequence))
	}
	for _, sequence := range []int32{4, 0, 2} {
		c.wantAppend(tp, idempotent(id, 0, sequence, 1), 0, int64(sequence))
	}
	if got := c.end(tp); got != 5 {
		t.Errorf("the log ends at %d, want 5", got)
	}
	other := c.producerID()
	if other == id {
		t.Fatal("two producers have one id")
	}
	for sequence := range int32(6) {
		c.wantAppend(tp, idempotent(other, 0, sequence, 1), 0, 5+int64(sequence))
	}
	c.wantAppend(tp, idempotent(other, 0, 0, 1), 45, -1)
	c.wantAppend(tp, idempotent(other, 0, 1, 1), 0, 6)
	if got := c.end(tp); got != 11 {
		t.Errorf("the log ends at %d, want 11", got)
	}
}

// Sequence validation handles in-order, duplicate, skipped and overlapping batches, stale epochs,
// and new epochs, which must start at 0.
func TestSequencesAreValidated(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	c.mustProduce(tp, 0, plain(100, stamp))
	for _, step := range []struct {
		epoch    int16
		sequence int32
		n        int
		code     int16
		base     int64
	}{
		{5, 0, 10, 0, 100}, {5, 0, 10, 0, 100}, {5, 10, 10, 0, 110}, {5, 25, 5, 45, -1}, {5, 10, 5, 45, -1},
		{4, 20, 1, 47, -1}, {6, 3, 1, 45, -1}, {6, 0, 1, 0, 120}, {5, 20, 1, 47, -1},
	} {
		c.wantAppend(tp, idempotent(4000, step.epoch, step.sequence, step.n), step.code, step.base)
	}
}

// A producer's first request can be rejected while a new partition is being created, and its second one accepted. If
// the second batch were stored, every retry of the first would be out of order, and its records lost (KAFKA-15591).
func TestABatchThatOvertakesTheFirstIsRejectedOnANewPartition(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	// The first producer finds the partition empty, and the second finds only the records of the first.
	for _, base := range []int64{0, 2} {
		id := c.producerID()
		c.wantAppend(tp, idempotent(id, 0, 1, 1), kerr.NotLeaderForPartition.Code, -1)
		c.wantAppend(tp, idempotent(id, 0, 0, 1), 0, base)
		c.wantAppend(tp, idempotent(id, 0, 1, 1), 0, base+1)
	}
}

// The producer has written the sequences 0 to 4 to a deleted topic of the same name, and has two batches in flight.
func TestAProducerContinuesItsSequenceOnANewPartitionAfterOneRetry(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp, id := c.topic(1), c.producerID()
	for _, sequence := range []int32{6, 5, 6} {
		c.wantAppend(tp, idempotent(id, 0, sequence, 1), kerr.NotLeaderForPartition.Code, -1)
	}
	c.wantAppend(tp, idempotent(id, 0, 5, 1), 0, 0)
	c.wantAppend(tp, idempotent(id, 0, 6, 1), 0, 1)
}

// A batch rejected for its CRC, acks or partition does not advance the
// producer's sequence.
func TestRejectedBatchKeepsTheSequence(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	id := c.producerID()
	first := idempotent(id, 0, 0, 1)
	broken := bytes.Clone(first)
	broken[len(broken)-2] ^= 1
	c.wantAppend(tp, broken, 2, -1)
	if p := do[*kmsg.ProduceResponse](c, 9,
		produceRequest(9, 7, tp, 0, bytes.Clone(first))).Topics[0].Partitions[0]; p.ErrorCode != 21 {
		t.Errorf("acks=7: error %d", p.ErrorCode)
	}
	if p := c.produce(9, tp, 4, bytes.Clone(first)); p.ErrorCode != 3 {
		t.Errorf("partition 4: error %d", p.ErrorCode)
	}
	c.wantAppend(tp, first, 0, 0)
	c.wantAppend(tp, idempotent(id, 0, 1, 1), 0, 1)
}

// Producer state survives the deletion of its records. After producer.id.expiration.ms of
// inactivity, any sequence is accepted.
func TestProducerStateOutlivesItsRecords(t *testing.T) {
	t.Parallel()
	n := start(t, "producer.id.expiration.ms=1500", "producer.id.expiration.check.interval.ms=100")
	c := n.dial(t)
	tp := c.topic(1)
	id := c.producerID()
	// Use current timestamps, because expiration is based on them.
	at := func(sequence int32, n int) []byte {
		b := idempotent(id, 0, sequence, n)
		now := time.Now().UnixMilli()
		return resealed(put64(put64(b, 27, now), atMaxStamp, now+int64(n)-1))
	}
	c.wantAppend(tp, at(0, 5), 0, 0)
	c.mustDeleteRecords(tp, 5)
	c.wantAppend(tp, at(7, 1), 45, -1)
	c.wantAppend(tp, at(5, 1), 0, 5)
	await(t, func() error {
		code := c.produce(9, tp, 0, at(100, 1)).ErrorCode
		if code != 0 && code != kerr.OutOfOrderSequenceNumber.Code {
			t.Fatalf("after the expiry: error %d", code)
		}
		return harness.Expect(code == 0, "the producer has not expired")
	})
}

// After kill -9, a retried batch is recognized as a duplicate and the next sequence is
// accepted.
func TestDuplicatesAreDetectedAfterAKill(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp := c.topic(1)
	id := c.producerID()
	next := int32(0)
	for round := range 3 {
		for range 4 + round {
			c.wantAppend(tp, idempotent(id, 0, next, 1), 0, int64(next))
			next++
		}
		if round == 1 {
			c.send(9, produceRequest(9, -1, tp, 0, idempotent(id, 0, next, 1))) // killed before the response is read
		}
		n.Kill()
		n.Run(t)
		c = n.dial(t)
		c.led(tp, 1)
		c.wantAppend(tp, idempotent(id, 0, next-1, 1), 0, int64(next-1))
		c.wantAppend(tp, idempotent(id, 0, next-3, 1), 0, int64(next-3))
		c.wantAppend(tp, idempotent(id, 0, next, 1), 0, int64(next))
		next++
	}
	var got []string
	for _, r := range recordsOf(t, c.stored(tp, 0)) {
		got = append(got, r.value)
	}
	for i := range next {
		if int(i) >= len(got) || got[i] != fmt.Sprintf("s%d", i) {
			t.Fatalf("records %v, want s0 to s%d once each", got, next-1)
		}
	}
	if len(got) != int(next) {
		t.Errorf("%d records, want %d", len(got), next)
	}
}

// TestInitProducerId: every version returns a unique producer ID, and a producer ID without an epoch is invalid.
func TestInitProducerId(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	seen := map[int64]bool{}
	for version := int16(0); version <= 5; version++ {
		req := kmsg.NewPtrInitProducerIDRequest()
		got := do[*kmsg.InitProducerIDResponse](c, version, req)
		if got.ErrorCode != 0 || got.ProducerID < 0 || got.ProducerEpoch != 0 || seen[got.ProducerID] {
			t.Errorf("v%d: %+v", version, got)
		}
		seen[got.ProducerID] = true
	}
	req := kmsg.NewPtrInitProducerIDRequest()
	req.ProducerID = 7
	if got := do[*kmsg.InitProducerIDResponse](c, 3, req); got.ErrorCode != 42 || got.ProducerID != -1 ||
		got.ProducerEpoch != -1 {
		t.Errorf("id without epoch: %+v", got)
	}
	empty := ""
	req = kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID = &empty
	if got := do[*kmsg.InitProducerIDResponse](c, 3, req); got.ErrorCode != 42 || got.ProducerID != -1 {
		t.Errorf("empty transactional id: %+v", got)
	}
}
