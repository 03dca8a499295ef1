package sim

import (
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/coordinator/txn"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
)

const requestTimeout = time.Second

// A route configures network faults for a request. Requests and responses can always be lost.
type route struct {
	timeout time.Duration
	// strays allows very late or duplicate delivery, which only transaction.version 2 tolerates (KIP-890).
	strays bool
}

// rpc runs serve remotely and delivers one result, which is silence on timeout.
func rpc[T any](w *pipeline, r route, silence T, serve func(reply func(T)), respond func(T)) {
	respond = once(respond)
	carry := func(arrive func()) {
		switch {
		case w.fault(0.5, "message lost"):
		case w.fault(2, "message slow"):
			w.after(w.between(0, requestTimeout/2), arrive)
		default:
			w.after(w.between(0, 5*time.Millisecond), arrive)
		}
	}
	arrive := func() { serve(func(v T) { carry(func() { respond(v) }) }) }
	stray := r.strays && w.fault(4, "request arrives late")
	if stray {
		w.after(w.between(0, 4*time.Second), arrive)
	}
	if !stray || w.chance(50) {
		carry(arrive)
	}
	w.after(r.timeout, func() { respond(silence) })
}

// add is AddPartitionsToTxn at the coordinator.
func (w *pipeline) add(req txn.AddRequest, reply func(error)) {
	w.txns.submit(func(response timeline.Response) {
		if r := response.(*txn.AddReply); r.Missing != nil {
			reply(txn.ErrTransactionAbortable)
		} else {
			reply(r.Err)
		}
	}, func(s *txn.Shard, to timeline.ReplyTo) txn.Effects { return s.AddPartitions(w.now, to, req) })
}

// verify models the partition leader's check with the coordinator before a transaction's first write.
func (w *pipeline) verify(
	p *partition, by txnProducer, take func() (log.TxnGuard, error), reply func(error), write func(log.TxnGuard),
) {
	leader := p.log
	if leader == nil {
		reply(errRetry)
		return
	}
	guard, err := take()
	verified := func(err error) {
		if err != nil {
			reply(err)
		} else if p.log == leader {
			write(guard)
		}
	}
	if !guard.Held() {
		verified(err)
		return
	}
	req := by.adds(p)
	req.VerifyOnly = !by.v2()
	rpc(w, route{5 * time.Second, true}, errRetry, func(reply func(error)) { w.add(req, reply) }, func(err error) {
		if w.fault(2, "verification answered late") {
			w.after(w.between(0, 3*time.Second), func() { verified(err) })
		} else {
			verified(err)
		}
	})
}

// produce is Produce at the leader.
func (w *pipeline) produce(p *partition, by txnProducer, b record.Batch, reply func(error)) {
	w.verify(p, by, func() (log.TxnGuard, error) {
		return p.log.GuardTxn(b, by.v2())
	}, reply, func(guard log.TxnGuard) {
		p.write(b, log.AppendOptions{Guard: guard}, reply)
	})
}

// commitOffsets is TxnOffsetCommit at the group's coordinator.
func (w *pipeline) commitOffsets(by txnProducer, req *kmsg.TxnOffsetCommitRequest, reply func(error)) {
	h := w.groups
	w.verify(h.partition, by, func() (log.TxnGuard, error) {
		return h.log.GuardTxnOffsets(by.id, by.epoch, by.v2())
	}, reply, func(guard log.TxnGuard) {
		h.flush()
		h.submit(func(r timeline.Response) { reply(errorOf(r)) }, func(s *group.Shard, to timeline.ReplyTo) group.Effects {
			fx := s.TxnOffsetCommit(w.now, to, group.RequestContext{}, req)
			fx.Guard = guard
			return fx
		})
	})
}

// sendMarkers delivers the coordinator's pending transaction markers.
func (w *pipeline) sendMarkers() {
	if !w.txns.active {
		return
	}
	for _, m := range w.txns.shard.TakeMarkers() {
		for _, p := range w.partitions {
			if slices.Contains(m.Partitions, p.name) {
				w.sendMarker(m, p)
			}
		}
	}
}

func (w *pipeline) sendMarker(m txn.Marker, p *partition) {
	h, reigns, v2 := w.txns, w.txns.term(), m.Version >= txn.Version2
	marker := record.EndTxnMarker{
		Commit: m.Commit, ProducerID: m.ProducerID, ProducerEpoch: m.ProducerEpoch, CoordinatorEpoch: h.epoch,
	}
	rpc(w, route{requestTimeout, v2 && w.onlyV2[m.ID]}, errRetry, func(reply func(error)) {
		w.writeMarker(p, marker, v2, reply)
	}, func(err error) {
		switch {
		case !reigns():
		case err == nil:
			h.shard.MarkersWritten(w.now, m, []kafka.TopicPartition{p.name})
		case errors.Is(err, errRetry):
			w.count("markers: sent again")
			h.later(100*time.Millisecond, func() { w.sendMarker(m, p) })
		default:
			w.fail("%v refuses the marker of %s from the only coordinator: %v", p.name, m.ID, err)
		}
	})
}

// writeMarker is WriteTxnMarkers at the leader.
func (w *pipeline) writeMarker(p *partition, m record.EndTxnMarker, v2 bool, reply func(error)) {
	offsets := p == w.groups.partition
	if offsets && !w.groups.active {
		reply(errRetry)
		return
	}
	if offsets {
		w.groups.flush()
	}
	appended := p.write(record.NewEndTxnBatch(m, w.now.UnixMilli()),
		log.AppendOptions{Origin: log.OriginCoordinator, TxnV2: v2}, func(err error) {
			if err != nil && !errors.Is(err, errRetry) {
				w.count("markers: late one refused")
			}
			reply(err)
		})
	if appended && offsets {
		w.groups.shard.ReplayEndTxn(p.end()-1, m.ProducerID, m.Commit)
	}
}
