package replica

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
)

// txnBatch is a batch of one record in a transaction.
func txnBatch(id int64, epoch int16, sequence int32) []byte {
	b := record.NewBuilder(record.BuilderOptions{
		Producer: &record.Producer{ID: id, Epoch: epoch, BaseSequence: sequence}, Transactional: true,
	})
	if err := b.Append(1000, nil, []byte("v"), nil); err != nil {
		panic(err)
	}
	return b.Bytes()
}

func endOf(id int64, epoch int16, commit bool, coordinator int32) []byte {
	return record.NewEndTxnBatch(record.EndTxnMarker{
		Commit: commit, ProducerID: id, ProducerEpoch: epoch, CoordinatorEpoch: coordinator,
	}, 1000)
}

// mark appends a transaction marker as a coordinator would.
func (n *node) mark(topic string, timeout time.Duration, marker []byte) *DelayedProduce {
	n.t.Helper()
	return n.m.Produce(ProduceRequest{
		Acks: -1, Timeout: timeout, Origin: log.OriginCoordinator,
		Partitions: []ProducePartition{{Topic: topic, Records: marker}},
	})
}

// fakeCoordinator is a stub transaction coordinator.
type fakeCoordinator struct {
	requested []TxnVerification
	responses func(TxnVerification) []error
}

func (c *fakeCoordinator) verify(_ context.Context, v TxnVerification) []error {
	c.requested = append(c.requested, v)
	if c.responses != nil {
		return c.responses(v)
	}
	return make([]error, len(v.Partitions))
}

// admitted sends batches to partitions 0 of topics as one request of a transactional producer.
func (n *node) admitted(version int16, topics []string, batches ...[]byte) ([]ProduceResult, error) {
	n.t.Helper()
	req := ProduceRequest{Acks: -1, Timeout: time.Second, Version: version}
	for i, topic := range topics {
		req.Partitions = append(req.Partitions, ProducePartition{Topic: topic, Records: batches[i]})
	}
	if err := n.m.AdmitTransaction(n.t.Context(), &req, "tx"); err != nil {
		return nil, err
	}
	d := n.m.Produce(req)
	<-d.Done()
	return d.Results(), nil
}

// TestAdmitTransaction: one verification request covers exactly the partitions without an open transaction, and each
// gets its own result. From Produce v12, the partitions are added.
func TestAdmitTransaction(t *testing.T) {
	t.Parallel()
	var c fakeCoordinator
	n := newNode(t, func(o *Options) { o.VerifyTxn = c.verify })
	n.register(1, 2)
	for _, topic := range []string{"a", "b", "c"} {
		n.create(topic, 1)
	}
	n.create("led-elsewhere", 1, 1, 2)
	n.elect("led-elsewhere", 2)
	errOther := errors.New("not part of it")
	c.responses = func(v TxnVerification) []error { return []error{nil, errOther} }
	got, err := n.admitted(11, []string{"a", "led-elsewhere", "b", "c", "unknown"}, txnBatch(7, 3, 0),
		txnBatch(7, 3, 0), txnBatch(7, 3, 0), stamped(1, 0), txnBatch(7, 3, 0))
	if err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{
		"NONE", "NOT_LEADER_OR_FOLLOWER", errOther.Error(), "NONE", "UNKNOWN_TOPIC_OR_PARTITION",
	} {
		if logged := kind(got[i].Err); logged != want {
			t.Errorf("%s: %s, want %s", got[i].Topic, logged, want)
		}
	}
	if len(c.requested) != 1 || fmt.Sprint(c.requested[0]) != "{tx 7 3 false [a-0 b-0]}" {
		t.Errorf("asked %+v", c.requested)
	}
	c.responses = nil
	if got, err := n.admitted(12, []string{"a", "b"}, txnBatch(7, 3, 1), txnBatch(7, 3, 0)); err != nil ||
		got[0].Err != nil || got[1].Err != nil || got[0].BaseOffset != 1 {
		t.Errorf("%+v, %v", got, err)
	}
	if len(c.requested) != 2 || fmt.Sprint(c.requested[1]) != "{tx 7 3 true [b-0]}" {
		t.Errorf("asked %+v", c.requested[1:])
	}
	if _, err := n.admitted(12, []string{"a", "b"}, txnBatch(7, 3, 2),
		txnBatch(8, 3, 0)); !errors.Is(err, partitionstate.ErrSeveralProducers) || len(c.requested) != 2 {
		t.Errorf("two producers: %v, asked %d times", err, len(c.requested))
	}
	if got, err := n.admitted(12, []string{"a"}, txnBatch(7, 2, 2)); err != nil ||
		!errors.Is(got[0].Err, producer.ErrInvalidProducerEpoch) || len(c.requested) != 2 {
		t.Errorf("fenced: %+v, %v, asked %d times", got, err, len(c.requested))
	}
}

// TestNoCoordinator: without a transaction coordinator, verification fails with a retriable error.
func TestNoCoordinator(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	if got, err := n.admitted(12, []string{"t"}, txnBatch(7, 3, 0)); err != nil ||
		!errors.Is(got[0].Err, partitionstate.ErrTxnUnverified) || n.partition("t").Positions().End != 0 {
		t.Errorf("%+v, %v", got, err)
	}
}

// After an abort marker, a batch needs a new verification, even if one was in flight.
// The last stable offset stays at the high watermark.
func TestBatchAfterAnAbortNeedsANewVerification(t *testing.T) {
	t.Parallel()
	var c fakeCoordinator
	n := newNode(t, func(o *Options) { o.VerifyTxn = c.verify })
	n.create("t", 1)
	stable := func(when string, want int64) {
		t.Helper()
		if pos := n.partition("t").Positions(); pos.LastStable != want || pos.HighWatermark != want {
			t.Errorf("%s: %+v, want all at %d", when, pos, want)
		}
	}
	if got, err := n.admitted(9, []string{"t"}, txnBatch(7, 0, 0)); err != nil || got[0].Err != nil {
		t.Fatal(got, err)
	}
	<-n.mark("t", time.Second, endOf(7, 0, false, 0)).Done()
	stable("aborted", 2)
	notPart := errors.New("the partition is not part of the transaction")
	c.responses = func(TxnVerification) []error { return []error{notPart} }
	if got, err := n.admitted(9, []string{"t"}, txnBatch(7, 0, 1)); err != nil || !errors.Is(got[0].Err, notPart) {
		t.Errorf("%+v, %v", got, err)
	}
	stable("refused", 2)
	c.responses = func(TxnVerification) []error {
		<-n.mark("t", time.Second, endOf(7, 0, false, 0)).Done()
		return []error{nil}
	}
	if got, err := n.admitted(9, []string{"t"}, txnBatch(7, 0, 1)); err != nil ||
		!errors.Is(got[0].Err, producer.ErrInvalidTxnState) {
		t.Errorf("a marker in between: %+v, %v", got, err)
	}
	stable("a marker in between", 3)
}

// TestMarkersWaitForReplicas: the last stable offset and the coordinator wait for the ISR to replicate a marker, up to
// the timeout. Under min ISR, the marker is not written.
func TestMarkersWaitForReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.configs["t"] = TopicConfig{MinISR: 2}
		n.register(1, 2)
		n.create("t", 1, 1, 2)
		d := n.m.Produce(ProduceRequest{
			Acks: 1, TxnVerified: true, Partitions: []ProducePartition{{Topic: "t", Records: txnBatch(7, 0, 0)}},
		})
		if r := d.Results()[0]; r.Err != nil {
			t.Fatal(r.Err)
		}
		marked := n.mark("t", 5*time.Second, endOf(7, 0, true, 0))
		synctest.Wait()
		select {
		case <-marked.Done():
			t.Fatalf("answered before the follower had it: %+v", marked.Results())
		default:
		}
		fetch := func(offset int64) {
			res := n.m.Fetch(t.Context(), FetchRequest{ReplicaID: 2, ReplicaEpoch: 20, Version: 17, MaxBytes: 1 << 20,
				Partitions: []FetchPartition{
					{Topic: "t", CurrentLeaderEpoch: -1, FetchOffset: offset, LastFetchedEpoch: -1, MaxBytes: 1 << 20},
				}})
			if res.Partitions[0].Err != nil {
				t.Fatal(res.Partitions[0].Err)
			}
			res.Release()
		}
		fetch(1)
		if pos := n.partition("t").Positions(); pos.LastStable != 0 || pos.HighWatermark != 1 {
			t.Errorf("the follower has the data alone: %+v, want last stable offset 0 and high watermark 1", pos)
		}
		fetch(2)
		<-marked.Done()
		if r, pos := marked.Results()[0], n.partition("t").Positions(); r.Err != nil || pos.LastStable != 2 {
			t.Errorf("%+v, %+v", r, pos)
		}
		late := n.mark("t", 5*time.Second, endOf(7, 0, true, 0))
		began := time.Now()
		<-late.Done()
		if r := late.Results()[0]; kind(r.Err) != "REQUEST_TIMED_OUT" || time.Since(began) != 5*time.Second {
			t.Errorf("%+v after %v", r, time.Since(began))
		}
		n.setISR("t", 1)
		few := n.mark("t", 5*time.Second, endOf(7, 0, true, 0))
		<-few.Done()
		if r := few.Results()[0]; kind(r.Err) != "NOT_ENOUGH_REPLICAS" || n.partition("t").Positions().End != 3 {
			t.Errorf("%+v, %+v", r, n.partition("t").Positions())
		}
		n.elect("t", 2)
		if r := n.mark("t", time.Second, endOf(7, 0, true, 0)).Results()[0]; kind(r.Err) != "NOT_LEADER_OR_FOLLOWER" {
			t.Errorf("not the leader: %+v, want NOT_LEADER_OR_FOLLOWER", r)
		}
	})
}

// TestLateTransactions: an open transaction counts as late once its producer has been idle for the maximum timeout plus
// five minutes, until it ends.
func TestLateTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, func(o *Options) { o.TxnMaxTimeout = time.Minute })
		n.create("t", 1)
		write := func(sequence int32) {
			d := n.m.Produce(ProduceRequest{
				Acks: 1, TxnVerified: true,
				Partitions: []ProducePartition{{Topic: "t", Records: txnBatch(7, 0, sequence)}},
			})
			if r := d.Results()[0]; r.Err != nil {
				t.Fatal(r.Err)
			}
		}
		late := func(when string, want int) {
			t.Helper()
			if got := n.m.Stats().LateTxns; got != want {
				t.Errorf("%s: %d partitions, want %d", when, got, want)
			}
		}
		write(0)
		<-time.After(time.Minute)
		write(1)
		<-time.After(6 * time.Minute)
		late("at the limit", 0)
		<-time.After(time.Second)
		late("beyond it", 1)
		<-n.mark("t", time.Second, endOf(7, 0, false, 0)).Done()
		late("ended", 0)
	})
}

func TestOnlyTheLeaderReportsATransactionThatOutlastsEveryTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		n := newNode(t, func(o *Options) {
			o.VerifyTxn, o.TxnMaxTimeout = (&fakeCoordinator{}).verify, time.Minute
			o.Now = func() time.Time { return now }
		})
		n.create("t", 1, 1, 2)
		n.setISR("t", 1)
		if _, err := n.admitted(11, []string{"t"}, txnBatch(7, 0, 0)); err != nil {
			t.Fatal(err)
		}
		expect := func(when string, want int) {
			t.Helper()
			if got := n.m.OldTransactions(); len(got) != want {
				t.Errorf("%s, the old transactions are in %v, want %d partitions", when, got, want)
			}
		}
		synctest.Wait()
		now = now.Add(time.Minute)
		expect("at the timeout", 0)
		now = now.Add(time.Millisecond)
		expect("after the timeout", 1)
		n.elect("t", 2)
		expect("on a follower", 0)
	})
}

// Consumers skip aborted records by walking this list, while the log has it in the order of the markers.
func TestAbortedTransactionsAreSortedByFirstOffset(t *testing.T) {
	t.Parallel()
	n := newNode(t, func(o *Options) { o.VerifyTxn = (&fakeCoordinator{}).verify })
	n.create("t", 1)
	for _, id := range []int64{7, 8} {
		if _, err := n.admitted(11, []string{"t"}, txnBatch(id, 0, 0)); err != nil {
			t.Fatal(err)
		}
	}
	for _, id := range []int64{8, 7} {
		<-n.mark("t", time.Second, endOf(id, 0, false, 0)).Done()
	}
	req := consume(0, -1, -1)
	req.Isolation = partitionstate.ReadCommitted
	res := n.m.Fetch(t.Context(), req)
	defer res.Release()
	got := res.Partitions[0].AbortedTxns
	if len(got) != 2 || got[0].FirstOffset != 0 || got[1].FirstOffset != 1 {
		t.Errorf("the aborted transactions are %+v, want those at offsets 0 and 1, in that order", got)
	}
}
