package txn

import (
	"time"

	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// An EndRequest ends a transaction.
type EndRequest struct {
	ID            string
	ProducerID    int64
	ProducerEpoch int16
	Commit        bool
	Version       int16 // the client's protocol: Version0 or Version2
	Client        Client
	Connection    timeline.Connection
}

// An EndReply is the result of EndTxn. For Version2 it has the producer id and epoch of the next transaction.
// Otherwise, and on error, both are -1.
type EndReply struct {
	Err           error
	ProducerID    int64
	ProducerEpoch int16
}

// Rejection implements timeline.Rejecting.
func (r *EndReply) Rejection() error { return r.Err }

// Failed implements shard.Response.
func (*EndReply) Failed(err error) timeline.Response { return endError(err) }

func endError(err error) *EndReply { return &EndReply{err, NoProducerID, NoEpoch} }

// EndTxn commits or aborts a transaction. The reply is sent when the prepare record is committed; the markers and the
// completion record follow.
func (s *Shard) EndTxn(now time.Time, to timeline.ReplyTo, req EndRequest) Effects {
	var fx Effects
	m, ok := s.newest(req.ID)
	next, reply := (*Metadata)(nil), endError(nil)
	switch {
	case req.ID == "":
		reply.Err = ErrInvalidRequest
	case !ok:
		reply.Err = ErrInvalidProducerIDMapping
	case req.Version >= Version2:
		next, reply = s.endV2(now, m, req)
	default:
		next, reply.Err = s.endV0(now, m, req)
	}
	if reply.Err == ErrNoProducerID {
		fx.Reply(to, reply)
		return fx
	}
	if next != nil {
		next.client = req.Client
		fx.Append(s.record(req.ID, next))
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

// endV0 ends a transaction without an epoch bump. It returns nil, nil for the retry of a completed request.
func (s *Shard) endV0(now time.Time, m *Metadata, req EndRequest) (*Metadata, error) {
	switch {
	case m.ProducerID != req.ProducerID:
		return nil, ErrInvalidProducerIDMapping
	case m.ProducerEpoch != req.ProducerEpoch:
		return nil, ErrProducerFenced
	case s.busy(req.ID):
		return nil, ErrConcurrentTransactions
	}
	switch {
	case m.State == Ongoing:
		next := m.with(now.UnixMilli(), prepareState(req.Commit))
		next.ClientVersion = Version0
		return next, nil
	case m.State == completeState(req.Commit):
		return nil, nil
	}
	return nil, ErrInvalidTxnState
}

// endV2 ends a transaction and bumps the producer epoch (KIP-890).
func (s *Shard) endV2(now time.Time, m *Metadata, req EndRequest) (*Metadata, *EndReply) {
	rotated := req.ProducerID == m.PreviousProducerID && req.ProducerEpoch == lastEpoch && m.ProducerEpoch == 0 &&
		m.ProducerID != req.ProducerID
	switch {
	case s.busy(req.ID):
		return nil, endError(ErrConcurrentTransactions)
	case m.ProducerID != req.ProducerID && !rotated:
		return nil, endError(ErrInvalidProducerIDMapping)
	}
	current := !rotated && req.ProducerEpoch == m.ProducerEpoch
	// The previous epoch indicates a retry or a timeout, unless a newer producer has fenced this one.
	again := m.State.completed() && !m.fenced &&
		(rotated || (req.ProducerEpoch < lastEpoch && m.ProducerEpoch == req.ProducerEpoch+1))
	switch {
	case again && m.State == CompleteAbort && req.Commit:
		// The transaction has timed out. Kafka Streams recovers from this error, but not from INVALID_TXN_STATE (KAFKA-20785).
		return nil, endError(ErrProducerFenced)
	case again:
		if m.State != completeState(req.Commit) {
			return nil, endError(ErrInvalidTxnState)
		}
		return nil, &EndReply{ProducerID: m.ProducerID, ProducerEpoch: m.ProducerEpoch}
	case !current:
		return nil, endError(ErrProducerFenced)
	case m.State != Ongoing && req.Commit:
		return nil, endError(s.rejectEmptyCommit(req))
	}
	next := m.with(now.UnixMilli(), prepareState(req.Commit))
	next.fenced, next.ClientVersion = false, Version2
	if m.State != Ongoing { // an empty abort still fences in-flight writes of this epoch
		next.Partitions, next.Start = nil, next.LastUpdate
	}
	reply := &EndReply{ProducerID: m.ProducerID, ProducerEpoch: m.ProducerEpoch + 1}
	if m.exhausted() {
		id, ok := s.config.NextProducerID()
		if !ok {
			return nil, endError(ErrNoProducerID)
		}
		next.NextProducerID = id
		reply.ProducerID, reply.ProducerEpoch = id, 0
	}
	if m.ProducerEpoch <= lastEpoch {
		next.ProducerEpoch, next.lastProducerEpoch = m.ProducerEpoch+1, m.ProducerEpoch
	}
	return next, reply
}

func prepareState(commit bool) State {
	if commit {
		return PrepareCommit
	}
	return PrepareAbort
}

func completeState(commit bool) State {
	if commit {
		return CompleteCommit
	}
	return CompleteAbort
}

// maxEarlyCommits bounds Shard.earlyCommits.
const maxEarlyCommits = 1000

// producerAtEpoch identifies one transaction of a producer that uses KIP-890.
type producerAtEpoch struct {
	id    int64
	epoch int16
}

// rejectEmptyCommit returns the error for the commit of a transaction to which nothing was written.
//
// If its sender thread pauses at the wrong moment, the Java client sends EndTxn before the transaction's first batch. INVALID_TXN_STATE
// would end that producer, as it does on Kafka 4.4. After a retriable error, the client sends the batch and then EndTxn again. So only
// the second commit of an empty transaction gets INVALID_TXN_STATE.
func (s *Shard) rejectEmptyCommit(req EndRequest) error {
	transaction := producerAtEpoch{req.ProducerID, req.ProducerEpoch}
	if s.earlyCommits[transaction] {
		return ErrInvalidTxnState
	}
	if s.earlyCommits == nil || len(s.earlyCommits) >= maxEarlyCommits {
		s.earlyCommits = map[producerAtEpoch]bool{} // a forgotten producer only retries once more
	}
	s.earlyCommits[transaction] = true
	return ErrEarlyCommit
}
