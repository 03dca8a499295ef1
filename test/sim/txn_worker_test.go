package sim

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/producer"
)

// A txnProducer is the producer identity in a transactional request.
type txnProducer struct {
	name    string // the transactional id
	id      int64
	epoch   int16
	version int16
}

func (p txnProducer) v2() bool { return p.version == txn.Version2 }

func (p txnProducer) adds(to *partition) txn.AddRequest {
	return txn.AddRequest{
		ID: p.name, ProducerID: p.id, ProducerEpoch: p.epoch, Version: p.version,
		Partitions: []kafka.TopicPartition{to.name},
	}
}

// A worker is one process of a consume-transform-produce application (KIP-447). Its partitions change only between
// transactions, as in a poll loop, while its heartbeats go on beside them.
type worker struct {
	w           *pipeline
	txnProducer txnProducer
	membership
	dead      bool
	wakes     time.Time // it is paused until then
	sequences map[*partition]int32
	positions map[int32]int64 // by input partition; absent: to be fetched
}

// run calls do unless the process is dead, deferring it while the process is paused.
func (k *worker) run(do func()) {
	switch {
	case k.dead:
	case k.wakes.After(k.w.now):
		k.after(k.wakes.Sub(k.w.now), do)
	default:
		do()
	}
}

func (k *worker) after(d time.Duration, do func()) { k.w.after(d, func() { k.run(do) }) }

func (k *worker) soon(do func()) { k.after(k.w.between(20*time.Millisecond, 300*time.Millisecond), do) }

// exit ends the process and starts a replacement if there is none yet.
func (k *worker) exit(cause string) {
	k.w.count("worker: " + cause)
	k.w.note("that was %s, member %s", k.txnProducer.name, k.memberID)
	k.dead = true
	k.w.replace(k)
}

func retriable(err error) bool {
	return errors.Is(err, errRetry) || errors.Is(err, txn.ErrConcurrentTransactions)
}

// retry resends a producer request until its outcome is known. If mayGiveUp is set, it may give up earlier.
func (k *worker) retry(mayGiveUp bool, serve func(reply func(error)), then func(error)) {
	rpc(k.w, route{requestTimeout, k.txnProducer.v2()}, errRetry, serve, func(err error) {
		k.run(func() {
			if retriable(err) && !(mayGiveUp && errors.Is(err, errRetry) &&
				k.w.fault(30, "producer gives up waiting")) {
				k.soon(func() { k.retry(mayGiveUp, serve, then) })
			} else {
				then(err)
			}
		})
	})
}

// initProducer requests an initial producer epoch or an epoch bump (KIP-360).
func (k *worker) initProducer() {
	req := txn.InitRequest{
		ID: k.txnProducer.name, TimeoutMs: 6000, ProducerID: k.txnProducer.id, ProducerEpoch: k.txnProducer.epoch,
	}
	rpc(k.w, route{timeout: requestTimeout}, (&txn.InitReply{}).Failed(errRetry), func(reply func(timeline.Response)) {
		k.w.txns.submit(reply, func(s *txn.Shard, to timeline.ReplyTo) txn.Effects {
			return s.InitProducerID(k.w.now, to, req)
		})
	}, func(response timeline.Response) {
		k.soon(func() {
			switch r := response.(*txn.InitReply); {
			case r.Err == nil:
				k.newEpoch(r.ProducerID, r.ProducerEpoch)
				k.poll()
			case retriable(r.Err):
				k.initProducer()
			default:
				k.fenced(r.Err)
			}
		})
	})
}

func (k *worker) newEpoch(id int64, epoch int16) {
	if k.txnProducer.id >= 0 && id != k.txnProducer.id {
		k.w.count("transactions: epochs of a producer id used up")
	}
	k.txnProducer.id, k.txnProducer.epoch, k.sequences = id, epoch, map[*partition]int32{}
}

// fenced exits the process on a fencing error. Any other error fails the run.
func (k *worker) fenced(err error) {
	for _, fatal := range []error{
		txn.ErrProducerFenced, txn.ErrInvalidProducerIDMapping, txn.ErrInvalidTxnState,
		producer.ErrInvalidProducerEpoch,
	} {
		if errors.Is(err, fatal) {
			k.exit("producer fenced")
			return
		}
	}
	k.w.fail("%+v gets %v", k.txnProducer, err)
}

// poll is one turn of the worker's loop.
func (k *worker) poll() {
	if !k.rebalance() {
		return
	}
	t := &transaction{serial: len(k.w.transactions), by: k.txnProducer, ends: map[int32]int64{}}
	var unknown []int32
	for _, p := range k.owned {
		position, ok := k.positions[p]
		if !ok {
			unknown = append(unknown, p)
			continue
		}
		for offset := position; offset < min(k.w.inputEnd(), position+8); offset++ {
			t.items, t.ends[p] = append(t.items, item{p, offset}), offset+1
		}
	}
	switch {
	case unknown != nil:
		k.fetchPositions(unknown)
	case t.items != nil:
		k.w.transactions = append(k.w.transactions, t)
		k.transact(t)
	default:
		k.soon(k.poll)
	}
}

func (k *worker) fetchPositions(partitions []int32) {
	req := group.FetchRequest{Group: pipelineGroup, Topics: []group.FetchTopic{{Topic: topic, Partitions: partitions}}}
	acknowledged := k.w.acknowledged
	callGroup(k, requestTimeout, func(s *group.Shard, to timeline.ReplyTo) group.Effects {
		return s.FetchStable(to, req)
	}, func(r *group.FetchReply) {
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				if p.Err != nil {
					k.w.count("offsets: unstable")
					continue
				}
				k.w.checkFetched(p, acknowledged[p.Partition])
				k.positions[p.Partition] = max(p.Offset, 0)
			}
		}
		k.soon(k.poll)
	})
}

// A write is one request of a transaction.
type write func(reply func(error))

func (k *worker) transact(t *transaction) {
	w := k.w
	w.note("%+v begins transaction %d as %s/%d up to %v", t.by, t.serial, k.memberID, k.generation, t.ends)
	var writes []write
	to := func(p *partition, one write) {
		if !t.by.v2() {
			writes = append(writes, func(reply func(error)) { w.add(t.by.adds(p), reply) })
		}
		writes = append(writes, one)
	}
	for items := range slices.Chunk(t.items, (len(t.items)+2)/3) {
		p := w.outputs[w.rng.IntN(len(w.outputs))]
		b := record.NewBuilder(record.BuilderOptions{
			Transactional: true,
			Producer:      &record.Producer{ID: t.by.id, Epoch: t.by.epoch, BaseSequence: k.sequences[p]},
		})
		for _, it := range items {
			if err := b.Append(w.now.UnixMilli(), nil, outputOf(t.serial, it), nil); err != nil {
				panic(err)
			}
		}
		k.sequences[p] += int32(len(items))
		batch := b.Bytes()
		to(p, func(reply func(error)) { w.produce(p, t.by, batch, reply) })
	}
	req := &kmsg.TxnOffsetCommitRequest{
		Version: 5, Group: pipelineGroup, ProducerID: t.by.id, ProducerEpoch: t.by.epoch, MemberID: k.memberID,
		InstanceID: k.instanceID, Generation: k.generation,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: topic, TopicID: inputID}},
	}
	for _, p := range k.owned {
		if end, ok := t.ends[p]; ok {
			req.Topics[0].Partitions = append(req.Topics[0].Partitions,
				kmsg.TxnOffsetCommitRequestTopicPartition{Partition: p, Offset: end, LeaderEpoch: epochAt(end)})
		}
	}
	to(w.groups.partition, func(reply func(error)) { w.commitOffsets(t.by, req, reply) })
	k.write(t, writes)
}

func (k *worker) write(t *transaction, writes []write) {
	if len(writes) == 0 {
		if k.w.chance(10) {
			k.end(t, "aborted by choice")
		} else {
			k.end(t, committed)
		}
		return
	}
	k.retry(true, writes[0], func(err error) {
		switch {
		case err == nil:
			k.write(t, writes[1:])
		case errors.Is(err, group.ErrIllegalGeneration), errors.Is(err, group.ErrUnknownMemberID),
			errors.Is(err, group.ErrFencedInstanceID):
			k.end(t, "aborted, the group refused its offsets")
		case !retriable(err) && !errors.Is(err, producer.ErrInvalidTxnState) &&
			!errors.Is(err, txn.ErrTransactionAbortable):
			k.fenced(err)
		default:
			k.end(t, gaveUp)
		}
	})
}

// Transaction outcomes that need further handling.
const (
	committed = "committed"
	gaveUp    = "aborted with a write under way"
)

func (k *worker) end(t *transaction, how string) {
	t.commits = how == committed
	req := txn.EndRequest{
		ID: t.by.name, ProducerID: t.by.id, ProducerEpoch: t.by.epoch, Commit: t.commits, Version: t.by.version,
	}
	var next *txn.EndReply
	k.retry(false, func(reply func(error)) {
		k.w.txns.submit(func(response timeline.Response) {
			r := response.(*txn.EndReply)
			if r.Err == nil {
				next = r
			}
			reply(r.Err)
		}, func(s *txn.Shard, to timeline.ReplyTo) txn.Effects { return s.EndTxn(k.w.now, to, req) })
	}, func(err error) {
		if err != nil {
			k.fenced(err)
			return
		}
		k.w.count(fmt.Sprintf("transactions: version %d %s", t.by.version, how))
		t.acknowledged = true
		if t.commits {
			for p, end := range t.ends {
				k.positions[p], k.w.acknowledged[p] = end, max(k.w.acknowledged[p], end)
			}
		}
		if t.by.v2() {
			k.newEpoch(next.ProducerID, next.ProducerEpoch)
		}
		if gap := how == gaveUp && !t.by.v2(); gap || k.w.fault(2, "producer asks for a new epoch") {
			// a gap in its sequences
			k.initProducer()
		} else {
			k.soon(k.poll)
		}
	})
}
