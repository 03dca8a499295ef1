package txn

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A switchover moves the transactional ids to the other cluster. A running producer would otherwise get
// INVALID_PRODUCER_ID_MAPPING there, which is fatal. See docs/design/switchover.md.

// A MoveReply is the result of Standstill or Move.
type MoveReply struct {
	Err error
	// Open is a transactional id whose transaction has yet to end, or "".
	Open string
	IDs  []extension.TransactionalID
}

// Failed implements shard.Response.
func (*MoveReply) Failed(err error) timeline.Response { return &MoveReply{Err: err} }

// Standstill looks for an unfinished transaction in the partitions that drains accepts. With wholeCluster any transaction
// counts, and if there is none, the reply has all transactional ids.
func (s *Shard) Standstill(to timeline.ReplyTo, drains func(kafka.TopicPartition) bool, wholeCluster bool) Effects {
	var fx Effects
	for _, id := range slices.Sorted(maps.Keys(s.open)) {
		if m, _ := s.newest(id); wholeCluster || slices.ContainsFunc(m.Partitions, drains) {
			fx.Reply(to, &MoveReply{Open: id})
			return fx
		}
	}
	reply := &MoveReply{}
	if wholeCluster {
		reply.IDs = s.export()
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

func (s *Shard) export() (ids []extension.TransactionalID) {
	for _, id := range slices.Sorted(maps.Keys(s.ids.Newest())) {
		m, _ := s.newest(id)
		ids = append(ids, extension.TransactionalID{
			ID: id, Owner: string(m.client.Owner), ProducerID: m.ProducerID, PreviousProducerID: m.PreviousProducerID,
			ProducerEpoch: m.ProducerEpoch, LastProducerEpoch: m.lastProducerEpoch, TimeoutMs: m.TimeoutMs,
			State: int8(m.State), Fenced: m.fenced, LastUpdate: m.lastUse(),
		})
	}
	return ids
}

// lastUse returns when the producer last began a transaction or was initialized, in Unix ms. LastUpdate can be much later: a
// cluster that returns after a failover ends the transactions of producers that have long moved to the other cluster.
func (m *Metadata) lastUse() int64 {
	if m.Start == NoTime {
		return m.LastUpdate
	}
	return m.Start
}

// Move adds or removes transactional ids of this shard. Repeating it succeeds. The errors are ErrInvalidRequest,
// ErrTooManyIDs and ErrConcurrentTransactions; the other ids are moved nevertheless.
func (s *Shard) Move(now time.Time, to timeline.ReplyTo, move extension.TransactionMove) Effects {
	fx := Effects{Splittable: true}
	reply := &MoveReply{}
	adds := int64(0) // bytes added by this request
	for _, moved := range move.IDs {
		here, known := s.newest(moved.ID)
		isSameProducer := known && here.ProducerID == moved.ProducerID
		isValid := moved.ID != "" && moved.ProducerID >= 0 && moved.ProducerEpoch >= 0 && State(moved.State).idle()
		if !known {
			adds += IDBytes(len(moved.ID))
		}
		switch {
		case !isValid:
			reply.Err = ErrInvalidRequest
		case move.Remove && !isSameProducer: // the request is repeated
		case move.Remove && !here.State.idle():
			reply.Err = ErrConcurrentTransactions
		case move.Remove:
			fx.Append(s.record(moved.ID, nil))
		case isSameProducer && here.ProducerEpoch >= moved.ProducerEpoch: // the request is repeated
		case known && (!here.State.idle() || here.lastUse() > moved.LastUpdate):
			// The application has moved here earlier, and what it has left at the source must not fence it.
		case !known && !s.held.Admits(fair.Owner(moved.Owner), adds):
			reply.Err = ErrTooManyIDs
		default:
			fx.Append(s.record(moved.ID, imported(now, moved)))
		}
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

func imported(now time.Time, moved extension.TransactionalID) *Metadata {
	return &Metadata{
		ProducerID: moved.ProducerID, PreviousProducerID: moved.PreviousProducerID, NextProducerID: NoProducerID,
		ProducerEpoch: moved.ProducerEpoch, NextProducerEpoch: NoEpoch, TimeoutMs: moved.TimeoutMs,
		State: State(moved.State), LastUpdate: min(moved.LastUpdate, now.UnixMilli()), Start: NoTime,
		fenced: moved.Fenced, lastProducerEpoch: moved.LastProducerEpoch, client: Client{Owner: fair.Owner(moved.Owner)},
	}
}
