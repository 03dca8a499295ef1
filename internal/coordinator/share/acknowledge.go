package share

import (
	"fmt"
	"time"
)

// Acknowledgement types of the protocol.
const (
	Gap     int8 = iota // the offset has no record
	Accept              // the record was processed
	Release             // the record should be delivered again
	Reject              // the record cannot be processed
	Renew               // the member needs more time (KIP-1222)
)

// An Acknowledgement settles the offsets from First to Last. Types has one entry for all of them, or one for each.
type Acknowledgement struct {
	First, Last int64
	Types       []int8
}

// Tally counts offsets by acknowledgement type.
type Tally [Renew + 1]int64

// ValidateAcknowledgements checks the form of one partition's acknowledgements. renew is the request's IsRenewAck. The
// error wraps ErrInvalidRequest.
func ValidateAcknowledgements(acks []Acknowledgement, renew bool) error {
	previous := int64(-1)
	for _, a := range acks {
		if a.First > a.Last || a.First <= previous {
			return fmt.Errorf("%w: acknowledgement batches must ascend and not overlap", ErrInvalidRequest)
		}
		if n := int64(len(a.Types)); n != 1 && n-1 != a.Last-a.First {
			return fmt.Errorf("%w: a batch needs one acknowledgement type, or one for each offset", ErrInvalidRequest)
		}
		for _, t := range a.Types {
			if t < Gap || t > Renew || (t == Renew && !renew) {
				return fmt.Errorf("%w: acknowledgement type %d is not allowed", ErrInvalidRequest, t)
			}
		}
		previous = a.Last
	}
	return nil
}

// Acknowledge applies a member's valid acknowledgements, either all or none. Offsets below the start offset are already
// complete and are ignored. The error wraps ErrInvalidRecordState or ErrInvalidRequest.
func (p *Partition) Acknowledge(now time.Time, member string, acks []Acknowledgement) (tally Tally, err error) {
	for _, a := range acks {
		if err := p.checkAcknowledgement(member, a); err != nil {
			return tally, err
		}
	}
	expires := now.Add(p.Limits.LockDuration).UnixMilli()
	for _, a := range acks {
		for from, to := 0, 0; from < len(a.Types); from = to {
			for to < len(a.Types) && a.Types[to] == a.Types[from] {
				to++
			}
			last := a.First + int64(to) - 1
			if len(a.Types) == 1 {
				last = a.Last
			}
			p.update(a.First+int64(from), last, func(r *Run) {
				tally[a.Types[from]] += r.Len()
				p.settle(r, a.Types[from], expires)
			})
		}
	}
	p.normalize()
	return tally, nil
}

func (p *Partition) checkAcknowledgement(member string, a Acknowledgement) error {
	switch {
	case a.Last < p.start:
		return nil
	case len(p.runs) == 0:
		return fmt.Errorf("%w: no record is in flight", ErrInvalidRecordState)
	case a.Last >= p.end:
		return fmt.Errorf("%w: offset %d has not been delivered", ErrInvalidRequest, a.Last)
	}
	for _, t := range a.Types {
		if t == Renew && !p.Limits.Renew {
			return fmt.Errorf("%w: share.renew.acknowledge.enable is false for the group", ErrInvalidRecordState)
		}
	}
	for i := p.find(a.First); i < len(p.runs) && p.runs[i].First <= a.Last; i++ {
		if r := &p.runs[i]; r.State != Acquired || r.Member != member {
			return fmt.Errorf("%w: the member does not hold offset %d, which is %v; its lock may have expired",
				ErrInvalidRecordState, max(r.First, a.First), r.State)
		}
	}
	return nil
}

func (p *Partition) settle(r *Run, typ int8, expires int64) {
	switch typ {
	case Gap:
		r.unlock(Archived)
	case Accept:
		r.unlock(Acknowledged)
	case Release:
		p.release(r)
	case Reject:
		r.unlock(p.undeliverable())
		r.Rejected = r.State == Archiving
	case Renew:
		r.Expires = expires
	}
}
