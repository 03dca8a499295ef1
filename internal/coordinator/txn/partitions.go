package txn

import (
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// An AddRequest adds partitions to a transaction or, with VerifyOnly, checks that they were added.
type AddRequest struct {
	ID            string
	ProducerID    int64
	ProducerEpoch int16
	Version       int16 // the client's protocol: Version0 or Version2
	Partitions    []kafka.TopicPartition
	VerifyOnly    bool
	Client        Client // zero if sent by a broker
	Connection    timeline.Connection
	// During a handover of any of the partitions, Draining forbids a new transaction, and Stopped also a new partition in
	// an open transaction: its marker would be appended after the other cluster has taken over. Stopped is also set while
	// one of the topics waits for a restore.
	Draining, Stopped bool
}

// An AddReply is the result of AddPartitions. Err applies to all partitions. For VerifyOnly, Missing marks by request
// index the partitions that are not in the transaction.
type AddReply struct {
	Err     error
	Missing []bool // nil if none is missing
}

// Rejection implements timeline.Rejecting.
func (r *AddReply) Rejection() error {
	if r.Missing != nil {
		return ErrTransactionAbortable
	}
	return r.Err
}

// Failed implements shard.Response.
func (*AddReply) Failed(err error) timeline.Response { return &AddReply{Err: err} }

// AddPartitions adds partitions to the producer's transaction, and begins one unless one is open.
func (s *Shard) AddPartitions(now time.Time, to timeline.ReplyTo, req AddRequest) Effects {
	var fx Effects
	if req.VerifyOnly {
		fx.Reply(to, s.verify(req))
		return fx
	}
	m, ok := s.newest(req.ID)
	var err error
	switch {
	case req.ID == "":
		err = ErrInvalidRequest
	case !ok:
		err = ErrInvalidProducerIDMapping
	case s.busy(req.ID):
		err = ErrConcurrentTransactions
	case m.ProducerID != req.ProducerID:
		err = ErrInvalidProducerIDMapping
	case m.ProducerEpoch != req.ProducerEpoch:
		err = ErrProducerFenced
	case req.Stopped, req.Draining && m.State != Ongoing:
		err = ErrConcurrentTransactions // which every producer retries
	}
	if err != nil {
		fx.ReplyAfterCommit(to, &AddReply{Err: err})
		return fx
	}
	if m.State == Ongoing && m.hasAll(req.Partitions) {
		fx.ReplyAfterCommit(to, &AddReply{})
		return fx
	}
	next := m.with(now.UnixMilli(), Ongoing)
	next.ClientVersion = req.Version
	if req.Client != (Client{}) {
		next.client = req.Client
	}
	if m.State == Ongoing {
		next.Partitions = union(m.Partitions, req.Partitions)
	} else {
		next.Partitions, next.Start = union(nil, req.Partitions), next.LastUpdate
	}
	stored, _ := s.ids.Get(req.ID)
	if !s.active.Admits(next.client.Owner, activeBytes(next)-activeBytes(stored.full)) {
		// Retriable: partitions are freed when other transactions end.
		fx.ReplyAfterCommit(to, &AddReply{Err: ErrConcurrentTransactions})
		return fx
	}
	fx.Append(s.record(req.ID, next))
	fx.ReplyAfterCommit(to, &AddReply{})
	return fx
}

// verify checks the partitions against the transaction's committed state.
func (s *Shard) verify(req AddRequest) *AddReply {
	m, ok := s.committed(req.ID)
	switch {
	case req.ID == "":
		return &AddReply{Err: ErrInvalidRequest}
	case !ok:
		return &AddReply{Err: ErrInvalidProducerIDMapping}
	case m.ProducerID != req.ProducerID:
		return &AddReply{Err: ErrInvalidProducerIDMapping}
	case m.ProducerEpoch != req.ProducerEpoch:
		return &AddReply{Err: ErrProducerFenced}
	case m.State.prepared():
		return &AddReply{Err: ErrConcurrentTransactions}
	}
	reply := &AddReply{}
	for i, tp := range req.Partitions {
		if m.State == Ongoing && m.has(tp) {
			continue
		}
		if reply.Missing == nil {
			reply.Missing = make([]bool, len(req.Partitions))
		}
		reply.Missing[i] = true
	}
	return reply
}
