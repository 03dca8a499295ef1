package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// transactionTimeout is short, so that coordinators abort transactions during faults.
const transactionTimeout = 12 * time.Second

// olderProtocol has the last request versions before KIP-890's second phase, and newerProtocol the first of it.
var (
	olderProtocol = map[kmsg.Key]int16{
		kmsg.Produce: 11, kmsg.AddPartitionsToTxn: 3, kmsg.TxnOffsetCommit: 4, kmsg.EndTxn: 4,
	}
	newerProtocol = map[kmsg.Key]int16{kmsg.Produce: 12, kmsg.TxnOffsetCommit: 5, kmsg.EndTxn: 5}
)

// writer is a producer whose writes are recorded in the history. With a transactional ID it writes transactions to
// payments, balances and a group's offsets. Otherwise it writes values and tombstones to balances.
type writer struct {
	*client
	transactionalID string // also the name of its group
	newer           bool   // uses transaction version 2

	id           int64 // -1 until InitProducerId, and after a fatal error
	epoch        int16
	sequences    map[topicPartition]int32
	coordinators [2]int // by key type; 0 if unknown
	count        uint64
}

type topicPartition struct {
	topic     string
	partition int32
}

// The key types of FindCoordinator.
const (
	groupKey = iota
	transactionKey
)

func (p *writer) run(ctx context.Context) {
	defer p.close()
	p.id, p.versions = -1, olderProtocol
	if p.newer {
		p.versions = newerProtocol
	}
	for p.step(ctx, 700*time.Millisecond) {
		var err error
		if p.transactionalID == "" {
			err = p.write(ctx, p.newWrite(balances, nil))
		} else {
			err = p.transact(ctx)
		}
		if err != nil && ctx.Err() == nil {
			p.w.lines.logf("%s starts over: %v", p.name, err)
			p.checkError(err)
			p.id = -1
		}
	}
}

// errAbandoned ends a transaction as if the producer had crashed.
var errAbandoned = errors.New("abandoned")

// checkError fails the run for an error that only lost records can explain.
func (p *writer) checkError(err error) {
	switch {
	case errors.Is(err, kerr.ProducerFenced), errors.Is(err, kerr.InvalidProducerEpoch),
		errors.Is(err, kerr.InvalidTxnState), errors.Is(err, kerr.TransactionAbortable):
		p.w.coverage.hit("transactions: producer fenced")
	case errors.Is(err, errAbandoned):
	case p.w.lossless:
		p.w.fail(fmt.Errorf("%s, producer %d in epoch %d: %w", p.name, p.id, p.epoch, err))
	default:
		p.w.coverage.excuse(writerFailsAfterLoss)
	}
}

// newWrite draws a record. Keys are used for a few steps only, so that a wrong last value stays until the final check.
func (p *writer) newWrite(k *topicKind, txn *transaction) *write {
	p.count++
	w := &write{
		id: p.number<<40 | p.count, topicPartition: topicPartition{k.name, int32(p.rng.IntN(k.partitions))}, txn: txn,
		offset: -1,
	}
	if k.compacted {
		w.key, w.tombstone = fmt.Sprint("key-", p.steps/4+p.rng.Uint64N(3)), p.rng.IntN(3) == 0
	}
	return w
}

// transact runs one transaction. Its first record goes to payments, where it shows the outcome.
func (p *writer) transact(ctx context.Context) error {
	txn := &transaction{began: time.Now(), group: p.transactionalID, offset: -1}
	txn.writes = append(txn.writes, p.newWrite(payments, txn))
	for range p.rng.IntN(3) {
		if k := pick(p.rng, payments, balances); slices.Contains(p.w.kinds, k) {
			txn.writes = append(txn.writes, p.newWrite(k, txn))
		}
	}
	if p.rng.IntN(2) == 0 {
		txn.offset = int64(p.steps)
	}
	commit, abandon := p.rng.IntN(3) > 0, p.rng.IntN(20) == 0
	pause := time.Duration(p.rng.Int64N(int64(pick[time.Duration](p.rng, 1, 1, 1, 1, 1, 1, 3, 20) * time.Second)))

	p.w.history.begin(txn)
	for _, w := range txn.writes {
		if err := p.write(ctx, w); err != nil {
			return err
		}
	}
	if txn.offset >= 0 {
		if err := p.commitOffset(ctx, txn.offset); err != nil {
			return err
		}
	}
	if !sleep(ctx, pause) || abandon {
		return errAbandoned
	}
	return p.end(ctx, txn, commit)
}

// retry sends req until it gets a response without a retriable error, and returns that error. route returns the node.
func (p *writer) retry(
	ctx context.Context, route func() int, req kmsg.Request, code func(kmsg.Response) int16,
) error {
	for {
		if node := route(); node > 0 {
			resp, err := p.request(ctx, node, 6*time.Second, req)
			if err == nil {
				err = kerr.ErrorForCode(code(resp))
				if !kerr.IsRetriable(err) && !errors.Is(err, kerr.ConcurrentTransactions) && !p.isRejectedAtOldSite(err) {
					return err
				}
			}
		}
		p.stale, p.coordinators = true, [2]int{}
		if !p.rest(ctx, 200*time.Millisecond) {
			return ctx.Err()
		}
	}
}

// coordinator returns a route to the writer's coordinator.
func (p *writer) coordinator(ctx context.Context, keyType int8) func() int {
	return func() int {
		if p.transactionalID == "" {
			return p.anyNode()
		}
		if p.coordinators[keyType] == 0 {
			p.coordinators[keyType] = p.findCoordinator(ctx, keyType, p.transactionalID)
		}
		return p.coordinators[keyType]
	}
}

func (p *writer) initialize(ctx context.Context) error {
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionTimeoutMillis = int32(transactionTimeout.Milliseconds())
	if p.transactionalID != "" {
		req.TransactionalID = &p.transactionalID
	}
	p.sequences = map[topicPartition]int32{}
	return p.retry(ctx, p.coordinator(ctx, transactionKey), req, func(resp kmsg.Response) int16 {
		r := resp.(*kmsg.InitProducerIDResponse)
		p.id, p.epoch = r.ProducerID, r.ProducerEpoch
		return r.ErrorCode
	})
}

func (p *writer) addPartition(ctx context.Context, tp topicPartition) error {
	req := &kmsg.AddPartitionsToTxnRequest{
		TransactionalID: p.transactionalID, ProducerID: p.id, ProducerEpoch: p.epoch,
		Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: tp.topic, Partitions: []int32{tp.partition}}},
	}
	return p.retry(ctx, p.coordinator(ctx, transactionKey), req, func(resp kmsg.Response) int16 {
		return resp.(*kmsg.AddPartitionsToTxnResponse).Topics[0].Partitions[0].ErrorCode
	})
}

func (p *writer) write(ctx context.Context, w *write) error {
	if p.id < 0 {
		if err := p.initialize(ctx); err != nil {
			return err
		}
	}
	if w.txn != nil && !p.newer {
		if err := p.addPartition(ctx, w.topicPartition); err != nil {
			return err
		}
	}
	req := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: 4000, Topics: []kmsg.ProduceRequestTopic{{
		Topic: w.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{
			Partition: w.partition,
			Records:   encodeBatch([]*write{w}, p.id, p.epoch, p.sequences[w.topicPartition], time.Now().UnixMilli()),
		}},
	}}}
	if w.txn != nil {
		req.TransactionID = &p.transactionalID
	}
	p.w.history.sending(w)
	var offset int64
	var topic *knownTopic
	var to knownPartition
	err := p.retry(ctx, func() int {
		topic, to, _ = p.leader(ctx, w.topic, int(w.partition))
		return to.leader
	}, req, func(resp kmsg.Response) int16 {
		r := resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0]
		offset = r.BaseOffset
		return r.ErrorCode
	})
	if err == nil {
		p.sequences[w.topicPartition]++
		p.w.history.update(func() { w.offset = offset })
		// A coordinator that has lost its state gives out a producer epoch again. A new batch is then taken for a retry.
		if p.w.lossless || len(p.w.written(to.leader, topic.id, w.partition, offset, []uint64{w.id})) > 0 {
			p.w.expectInBackup(topic.id, w.partition, to.epoch, offset, w.id)
		} else {
			p.w.coverage.excuse(takenForRetry)
		}
	}
	return err
}

func (p *writer) commitOffset(ctx context.Context, offset int64) error {
	if !p.newer {
		add := &kmsg.AddOffsetsToTxnRequest{
			TransactionalID: p.transactionalID, ProducerID: p.id, ProducerEpoch: p.epoch, Group: p.transactionalID,
		}
		err := p.retry(ctx, p.coordinator(ctx, transactionKey), add, func(resp kmsg.Response) int16 {
			return resp.(*kmsg.AddOffsetsToTxnResponse).ErrorCode
		})
		if err != nil {
			return err
		}
	}
	req := &kmsg.TxnOffsetCommitRequest{
		TransactionalID: p.transactionalID, Group: p.transactionalID, ProducerID: p.id, ProducerEpoch: p.epoch,
		Generation: -1, Topics: []kmsg.TxnOffsetCommitRequestTopic{{
			Topic: payments.name, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}},
		}},
	}
	return p.retry(ctx, p.coordinator(ctx, groupKey), req, func(resp kmsg.Response) int16 {
		return resp.(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
	})
}

func (p *writer) end(ctx context.Context, txn *transaction, commit bool) error {
	req := &kmsg.EndTxnRequest{
		TransactionalID: p.transactionalID, ProducerID: p.id, ProducerEpoch: p.epoch, Commit: commit,
	}
	p.w.history.update(func() { txn.mayCommit, txn.endRequested = commit, time.Now() })
	var last *kmsg.EndTxnResponse
	err := p.retry(ctx, p.coordinator(ctx, transactionKey), req, func(resp kmsg.Response) int16 {
		last = resp.(*kmsg.EndTxnResponse)
		return last.ErrorCode
	})
	if err != nil {
		return err
	}
	p.w.history.update(func() { txn.committed, txn.endConfirmed = commit, time.Now() })
	outcome, version := "aborted", 1
	if commit {
		outcome = "committed"
	}
	if p.newer {
		p.id, p.epoch, version = last.ProducerID, last.ProducerEpoch, 2
		clear(p.sequences)
	}
	p.w.coverage.hit(fmt.Sprintf("transactions: %s, version %d", outcome, version))
	return nil
}
