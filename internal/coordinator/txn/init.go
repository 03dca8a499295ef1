package txn

import (
	"time"

	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// An InitRequest is an InitProducerId request for a transactional id.
type InitRequest struct {
	ID            string
	TimeoutMs     int32
	ProducerID    int64 // the producer's current id (KIP-360), or -1
	ProducerEpoch int16
	Client        Client
	Connection    timeline.Connection
}

// An InitReply is the result of InitProducerID. On error the id and the epoch are -1.
type InitReply struct {
	Err           error
	ProducerID    int64
	ProducerEpoch int16
}

// Rejection implements timeline.Rejecting.
func (r *InitReply) Rejection() error { return r.Err }

// Failed implements shard.Response.
func (*InitReply) Failed(err error) timeline.Response { return initError(err) }

func initError(err error) *InitReply { return &InitReply{err, NoProducerID, NoEpoch} }

// Validate runs the checks that do not need a loaded shard. It returns ErrInvalidRequest or
// ErrInvalidTransactionTimeout.
func (c Config) Validate(req InitRequest) error {
	switch {
	case req.ID == "", (req.ProducerID == NoProducerID) != (req.ProducerEpoch == NoEpoch):
		return ErrInvalidRequest
	case req.TimeoutMs < 1, time.Duration(req.TimeoutMs)*time.Millisecond > c.withDefaults().MaxTimeout:
		return ErrInvalidTransactionTimeout
	}
	return nil
}

// InitProducerID assigns a producer id and epoch, and fences the previous producer. If a transaction is open, it aborts
// the transaction and replies ErrConcurrentTransactions, so that the producer retries.
func (s *Shard) InitProducerID(now time.Time, to timeline.ReplyTo, req InitRequest) Effects {
	var fx Effects
	ms := now.UnixMilli()
	m, known := s.newest(req.ID)
	if (known && s.busy(req.ID)) || (!known && s.ids.Unsettled(req.ID)) {
		fx.ReplyAfterCommit(to, initError(ErrConcurrentTransactions))
		return fx
	}
	if !known {
		if !s.held.Admits(req.Client.Owner, IDBytes(len(req.ID))) {
			fx.Reply(to, initError(ErrTooManyIDs))
			return fx
		}
		id, ok := s.config.NextProducerID()
		if !ok {
			fx.Reply(to, initError(ErrNoProducerID))
			return fx
		}
		m = &Metadata{
			ProducerID: id, PreviousProducerID: id, NextProducerID: NoProducerID, ProducerEpoch: NoEpoch,
			NextProducerEpoch: NoEpoch,
			lastProducerEpoch: NoEpoch, Start: NoTime,
		}
	}
	expected := req.ProducerEpoch
	if expected != NoEpoch && m.ProducerEpoch != NoEpoch && req.ProducerID != m.ProducerID &&
		!(req.ProducerID == m.PreviousProducerID && expected >= lastEpoch) {
		fx.ReplyAfterCommit(to, initError(ErrProducerFenced))
		return fx
	}
	if m.State == Ongoing {
		next, err := s.fence(now, m)
		if err != nil {
			fx.Reply(to, initError(err))
			return fx
		}
		fx.Append(s.record(req.ID, next))
		fx.ReplyAfterCommit(to, initError(ErrConcurrentTransactions))
		return fx
	}
	next := m.with(ms, Empty)
	next.TimeoutMs, next.Partitions, next.Start, next.client = req.TimeoutMs, nil, NoTime, req.Client
	next.fenced = false
	if err := s.nextEpoch(next, m, req); err != nil {
		if err == ErrNoProducerID {
			fx.Reply(to, initError(err))
		} else {
			fx.ReplyAfterCommit(to, initError(err))
		}
		return fx
	}
	fx.Append(s.record(req.ID, next))
	fx.ReplyAfterCommit(to, &InitReply{ProducerID: next.ProducerID, ProducerEpoch: next.ProducerEpoch})
	return fx
}

// nextEpoch sets the producer id and epoch of next from the current metadata m.
func (s *Shard) nextEpoch(next, m *Metadata, req InitRequest) error {
	expected, e := req.ProducerEpoch, m.ProducerEpoch
	switch {
	case e == NoEpoch:
		next.ProducerEpoch, next.lastProducerEpoch = 0, NoEpoch
		return nil
	case expected != NoEpoch && req.ProducerID != m.ProducerID:
		// The request has the previous, exhausted producer id: the response with the new id may have been lost.
		if e == 0 && m.lastProducerEpoch == expected {
			next.PreviousProducerID = m.PreviousProducerID // this reply may be lost too
			return nil
		}
		return ErrProducerFenced
	case m.exhausted():
		if expected != NoEpoch && expected != e {
			return ErrProducerFenced
		}
		id, ok := s.config.NextProducerID()
		if !ok {
			return ErrNoProducerID
		}
		next.ProducerID, next.ProducerEpoch, next.lastProducerEpoch = id, 0, expected
		return nil
	case expected == NoEpoch:
		next.ProducerEpoch, next.lastProducerEpoch = e+1, NoEpoch
		return nil
	case expected == e:
		next.ProducerEpoch, next.lastProducerEpoch = e+1, e
		return nil
	case expected == m.lastProducerEpoch: // a retry
		return nil
	}
	return ErrProducerFenced
}

// fence returns the transition that aborts an open transaction and fences its producer. The bumped epoch is used only
// for the markers.
func (s *Shard) fence(now time.Time, m *Metadata) (*Metadata, error) {
	next := m.with(now.UnixMilli(), PrepareAbort)
	next.fenced, next.ClientVersion = true, Version0
	if s.level >= Version2 {
		next.ClientVersion = Version2
	}
	if m.ProducerEpoch > lastEpoch { // corrupt state: the epoch cannot be bumped
		return next, nil
	}
	if m.exhausted() && s.level >= Version2 {
		id, ok := s.config.NextProducerID()
		if !ok {
			return nil, ErrNoProducerID
		}
		next.NextProducerID = id
	}
	next.ProducerEpoch, next.lastProducerEpoch = m.ProducerEpoch+1, NoEpoch
	return next, nil
}
