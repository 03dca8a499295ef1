package oracle

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// Partition is all that the oracle knows about a partition.
type Partition struct {
	Hosts     []History // the history of broker 1 comes first
	Elections []Election
	Deletions []Deletion
	Store     Store
	// Tiered is set if leaders read the store. A partition that is only backed up is not tiered.
	Tiered bool
	// Eligible is set if the controller keeps eligible leader replicas (KIP-966).
	Eligible bool
}

// Election is a change of leader in the metadata log.
type Election struct {
	Epoch, Leader int32
	// The controller decided between From and To, which are two reads of the metadata log.
	From, To time.Time
	// Unclean is set if the controller has reported that records may be lost.
	Unclean bool
	// Chosen is set for an unclean election that the topic's settings allowed or an operator requested.
	Chosen   bool
	Replicas []int32
	// InSync are the replicas for which a clean election must wait, however long they are away.
	InSync []int32
	// Reachable are the replicas that were readable, on brokers that the controller was in contact with.
	Reachable []int32
}

// Deletion is a DeleteRecords request for the offsets below Before.
type Deletion struct {
	Before int64
	Sent   time.Time
	// Applied is set if the leader had moved its log start offset when the request returned.
	Applied bool
}

// Loss is a record whose loss the oracle has accepted.
type Loss struct {
	Record Sought
	Excuse Excuse
	Since  time.Time
}

// JudgeLoss returns why a record that was committed in a leader epoch may be lost, or an error that says why it may not.
func (p *Partition) JudgeLoss(s Sought, committedIn int32) (Loss, error) {
	places := placesOfCompacted(p.Hosts, s)
	var destroyed time.Time
	for _, h := range p.Hosts {
		if at := h.setBackAt(s, places); at.After(destroyed) {
			destroyed = at
		}
	}
	objection := errors.New("every leader since had it when it was elected")
	for _, e := range p.Elections {
		if e.Epoch <= committedIn {
			continue
		}
		lacked := func(c Copy) bool { return c.lacks(s) || p.inOtherHistory(s, c) }
		copies := p.Hosts[e.Leader-1].copiesDuring(e.From, e.To)
		if e.Chosen || p.isEarlierAttempt(s, e.Epoch, copies[0]) {
			// The winner may have had an uncommitted attempt to write the same record at the same offset, and have truncated
			// it as a follower just before the election.
			copies = append(copies, p.Hosts[e.Leader-1].copiesDuring(e.To, e.To)...)
		}
		if !slices.ContainsFunc(copies, lacked) {
			continue
		}
		if e.Chosen {
			return Loss{s, UncleanElectionChosen, e.From}, nil
		}
		// Without eligible leader replicas, the operator has chosen that the last ISR member is elected as it is.
		// In a tiered partition that does not explain a record which the leader could have found in the store.
		lostAt := p.Hosts[e.Leader-1].setBackAt(s, places)
		if p.Tiered && p.Store.reachableFor(e) {
			lostAt = p.Hosts[e.Leader-1].destroyedAt(s)
		}
		lostOwnCopy := slices.Contains(e.InSync, e.Leader) && !lostAt.IsZero()
		if !p.Eligible && lostOwnCopy {
			return Loss{s, ReplicasNotCompared, e.From}, nil
		}
		why := p.availableCopy(s, e, places)
		if why == "" && !destroyed.IsZero() {
			return Loss{s, NoReachableCopy, e.From}, nil
		}
		if why == "" {
			why = "no fault had destroyed a copy"
		}
		objection = fmt.Errorf("broker %d was elected without it in epoch %d, although %s", e.Leader, e.Epoch, why)
	}
	holds := func(h History) bool { return h.heldDuring(s, destroyed.Add(1), destroyed.Add(1)) }
	// No leader reads the backup of a partition that is not tiered. WitnessOf covers what it then gives up.
	inRemoteTier := p.Tiered && p.Store.HeldSince(s, destroyed)
	if !destroyed.IsZero() && !slices.ContainsFunc(p.Hosts, holds) && !inRemoteTier {
		return Loss{s, EveryCopyDestroyed, destroyed}, nil
	}
	return Loss{}, objection
}

// inOtherHistory reports whether a replica has moved the record's offset to the remote tier, but with another record.
func (p *Partition) inOtherHistory(s Sought, c Copy) bool {
	return p.Tiered && slices.ContainsFunc(c, func(l Log) bool {
		epoch := l.epochAt(s.Offset)
		sameEpoch := func(one *StoredRecord) bool { return one.Epoch == epoch }
		return l.start > s.Offset && epoch >= 0 && !p.Store.stored(s, sameEpoch)
	})
}

// availableCopy names a copy of the record that an election could have used, or returns "".
func (p *Partition) availableCopy(s Sought, e Election, places []place) string {
	for _, id := range e.Replicas {
		if id == e.Leader || !p.Hosts[id-1].heldDuring(s, e.From, e.To) {
			continue
		}
		atElection := p.Hosts[id-1].copiesDuring(e.From, e.From)[0]
		// A replica that has deleted the record would not have served it as the leader either.
		if p.isEarlierAttempt(s, e.Epoch, atElection) || atElection.hasDeleted(s) {
			continue
		}
		if slices.Contains(e.Reachable, id) {
			return fmt.Sprintf("broker %d had it and was reachable", id)
		}
		// Two snapshots can overlap. The first takes the record away, the broker reports that log and stops, and the second
		// brings the record back. No controller could know, and the election is reported as unclean.
		lostAt := p.Hosts[id-1].setBackAt(s, places)
		cameBackUnnoticed := e.Unclean && !lostAt.IsZero() && p.Hosts[id-1].restoredAt(s, e.From).After(lostAt)
		if slices.Contains(e.InSync, id) && !cameBackUnnoticed {
			return fmt.Sprintf("broker %d had it and was in sync", id)
		}
	}
	if p.Tiered && p.Store.heldAt(s, e.From) && p.Store.reachableFor(e) {
		return "the store had it and was reachable"
	}
	return ""
}

// isEarlierAttempt reports whether c has the record only from an attempt that was given up before an epoch: a later
// leader gave the producer's retry the same offset. No election can prefer such a log, since it has diverged.
func (p *Partition) isEarlierAttempt(s Sought, before int32, c Copy) bool {
	writtenIn := func(c Copy) int32 {
		if i := slices.IndexFunc(c, func(l Log) bool { return l.Has(s) }); i >= 0 {
			return c[i].epochAt(s.Offset)
		}
		return -1
	}
	attempt := writtenIn(c)
	hasRetry := func(other PastCopy) bool {
		epoch := writtenIn(other.Before)
		return attempt < epoch && epoch < before
	}
	return attempt >= 0 && slices.ContainsFunc(p.Hosts, func(h History) bool {
		return slices.ContainsFunc(h.Past, hasRetry)
	})
}

// Witness is evidence that a node replaced a lost record with another history while it knew the record to be committed.
type Witness struct {
	Description string
	// IsCheckpoint is set if the evidence is a replica's checkpointed high watermark, and not the remote log.
	IsCheckpoint bool
}

// WitnessOf returns the witness of a loss, or nil. A fault may destroy that evidence first, and a deletion may have
// removed the offset anyway.
func (p *Partition) WitnessOf(l Loss) *Witness {
	s := l.Record
	if p.Store.removedByTruncation(s, l.Since) {
		return &Witness{Description: "it was removed from the remote log"}
	}
	for index, h := range p.Hosts {
		for i, c := range h.Past {
			next := h.Present
			if i+1 < len(h.Past) {
				next = h.Past[i+1].Before
			}
			truncated := !c.ByFault && len(next) > 0 && next.lacks(s)
			if !truncated || c.Until.Before(l.Since) || !c.Before.knownCommitted(s) {
				continue
			}
			// A replica that was away has not learned of a deletion, which its new leader applies.
			deleted := p.deletedBefore(s.Offset, c.Until)
			if !deleted && !p.leaderHeld(s, c.Until) {
				description := fmt.Sprintf("node %d truncated it below its checkpointed high watermark at %s", index+1,
					c.Until.Format("04:05.000"))
				return &Witness{Description: description, IsCheckpoint: true}
			}
		}
	}
	return nil
}

// leaderHeld reports whether the latest leader at a time had the record, on its disk or in its part of the remote log. A
// second unclean election can bring a lost record back, and a replica that is then moved away does not lose it again.
func (p *Partition) leaderHeld(s Sought, at time.Time) bool {
	for _, e := range slices.Backward(p.Elections) {
		if !e.From.After(at) {
			c := p.Hosts[e.Leader-1].copiesDuring(at.Add(1), at.Add(1))[0]
			uploaded := p.Tiered && !c.lacks(s) && !p.inOtherHistory(s, c) && p.Store.heldAt(s, at)
			return c.Has(s) || uploaded
		}
	}
	return false
}

// deletedBefore reports whether a DeleteRecords request that was sent before a time has removed an offset.
func (p *Partition) deletedBefore(offset int64, at time.Time) bool {
	// The network can deliver a request after its client has given up. Only the checkpoints then show that it was applied.
	isCheckpointed := slices.ContainsFunc(p.Hosts, func(h History) bool {
		return slices.ContainsFunc(h.copiesDuring(at, at)[0], func(l Log) bool { return offset < l.logStart })
	})
	return slices.ContainsFunc(p.Deletions, func(d Deletion) bool {
		return offset < d.Before && d.Sent.Before(at) && (d.Applied || isCheckpointed)
	})
}
