package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file decides whether a committed record may be lost:
//
//	A record may be lost only if no reachable copy was left, or the topic's settings or an operator chose the loss.
//	Every loss of which evidence survives must be reported, with its offsets.
//
// It relies on what the disks and the store held (copies_test.go), and not on what the controller calls unclean.
// world.mu guards everything here.

// election is a change of leader in the metadata log.
type election struct {
	epoch, leader int32
	// The controller decided between from and to, which are two reads of the metadata log.
	from, to time.Time
	// unclean is set if the controller has reported that records may be lost.
	unclean bool
	// chosen is set for an unclean election that the topic's settings allowed or an operator requested.
	chosen   bool
	replicas []int32
	// inSync are the replicas for which a clean election must wait, however long they are away.
	inSync []int32
	// reachable are the replicas that were readable, on brokers that the controller was in contact with.
	reachable []int32
}

// requestLifetime bounds how long the network can delay an operator's request for an unclean election.
const requestLifetime = time.Minute

// uncleanRequested reports whether an operator's request for an unclean election of p may still take effect.
func (w *world) uncleanRequested(p *partitionState) bool {
	return time.Since(w.uncleanRequests[topicPartition{p.topic.name, p.id}]) < requestLifetime
}

// noteElection records that p, whose state was was, gets a leader.
func (d *decisions) noteElection(was, p *partitionState, leader int32, unclean bool) {
	requested := d.w.uncleanRequested(p)
	e := election{
		epoch: was.leaderEpoch + 1, leader: leader, from: d.caughtUp, to: time.Now(), replicas: p.replicas, unclean: unclean,
		chosen: unclean && (p.topic.unclean || requested), inSync: slices.Concat(was.isr, was.elr, was.lastKnown),
	}
	for _, id := range p.replicas {
		if d.reachable(p, id) {
			e.reachable = append(e.reachable, id)
		}
	}
	p.elections = append(p.elections, e)
}

// reachable reports whether a replica is readable, and the running process of its broker is unfenced or just starting.
func (d *decisions) reachable(p *partitionState, id int32) bool {
	broker, l := d.alive[id], d.w.hosts[id-1].now()
	one := d.w.replicaAt(int(id), p.topic.id, p.id)
	if broker == nil || l == nil || one == nil || one.Err() != nil {
		return false
	}
	n := l.node.Load()
	if n == nil || n.BrokerEpoch() != broker.epoch {
		return false
	}
	// A registration and an election that were written far apart are replayed together if the quorum was down in between.
	sinceRegistration := max(time.Since(broker.since), d.written.Sub(broker.written))
	// A step of the controller's clock ends its wait for a broker that is starting.
	starting := sinceRegistration < 2*time.Second && time.Since(d.w.clockStepped) > 10*time.Second
	return !broker.fenced || starting
}

// chosenBetween reports whether an epoch in (from, to] began with an unclean election that somebody chose.
func (p *partitionState) chosenBetween(from, to int32) bool {
	return slices.ContainsFunc(p.elections, func(e election) bool { return e.chosen && e.epoch > from && e.epoch <= to })
}

// loss is a record whose loss the oracle has accepted.
type loss struct {
	p      *partitionState
	record sought
	since  time.Time
}

// judgeLoss returns nil if a record that was committed in a leader epoch may be lost, and otherwise says why not.
func (w *world) judgeLoss(p *partitionState, s sought, committedIn int32) error {
	if w.mustLoseNothing(p) {
		return errors.New("the faults of this seed allow no loss")
	}
	var destroyed time.Time
	for _, h := range w.hosts {
		if at := h.setBackAt(p, s); at.After(destroyed) {
			destroyed = at
		}
	}
	accept := func(why string, since time.Time) error {
		w.coverage.hit("records: lost, " + why)
		w.losses = append(w.losses, loss{p, s, since})
		return nil
	}
	objection := errors.New("every leader since had it when it was elected")
	for _, e := range p.elections {
		lacked := func(c diskCopy) bool { return c.lacks(s) || w.inOtherHistory(p, s, c) }
		copies := w.hosts[e.leader-1].copiesDuring(p, e.from, e.to)
		if e.chosen || w.isEarlierAttempt(p, s, e.epoch, copies[0]) {
			// The winner may have had an uncommitted attempt to write the same record at the same offset, and have truncated
			// it as a follower just before the election.
			copies = append(copies, w.hosts[e.leader-1].copiesDuring(p, e.to, e.to)...)
		}
		if e.epoch <= committedIn || !slices.ContainsFunc(copies, lacked) {
			continue
		}
		if e.chosen {
			return accept("an unclean election was chosen", e.from)
		}
		// Without eligible leader replicas, the operator has chosen that the last ISR member is elected as it is.
		// In a tiered partition that does not explain a record which the leader could have found in the store.
		lostAt := w.hosts[e.leader-1].setBackAt(p, s)
		if w.tiers(p) && w.remote.reachableFor(e) {
			lostAt = w.hosts[e.leader-1].destroyedAt(p, s)
		}
		lostOwnCopy := slices.Contains(e.inSync, e.leader) && !lostAt.IsZero()
		if !w.eligible && lostOwnCopy {
			return accept("replicas are not compared", e.from)
		}
		why := w.availableCopy(p, s, e)
		if why == "" && !destroyed.IsZero() {
			return accept("no reachable copy was left", e.from)
		}
		if why == "" {
			why = "no fault had destroyed a copy"
		}
		objection = fmt.Errorf("broker %d was elected without it in epoch %d, although %s", e.leader, e.epoch, why)
	}
	holds := func(h *host) bool { return h.heldDuring(p, s, destroyed.Add(1), destroyed.Add(1)) }
	// No leader reads the backup of a partition that is not tiered. checkReports covers what it then gives up.
	inRemoteTier := w.tiers(p) && w.remote.heldSince(p, s, destroyed)
	if !destroyed.IsZero() && !slices.ContainsFunc(w.hosts, holds) && !inRemoteTier {
		return accept("every copy was destroyed", destroyed)
	}
	return objection
}

// inOtherHistory reports whether a replica has moved the record's offset to the remote tier, but with another record.
func (w *world) inOtherHistory(p *partitionState, s sought, c diskCopy) bool {
	return w.tiers(p) && slices.ContainsFunc(c, func(l diskLog) bool {
		epoch := l.epochAt(s.offset)
		sameEpoch := func(one *storedRecord) bool { return one.epoch == epoch }
		return l.start > s.offset && epoch >= 0 && !w.remote.stored(p, s, sameEpoch)
	})
}

// availableCopy names a copy of the record that an election could have used, or returns "".
func (w *world) availableCopy(p *partitionState, s sought, e election) string {
	for _, id := range e.replicas {
		if id == e.leader || !w.hosts[id-1].heldDuring(p, s, e.from, e.to) {
			continue
		}
		atElection := w.hosts[id-1].copiesDuring(p, e.from, e.from)[0]
		// A replica that has deleted the record would not have served it as the leader either.
		if w.isEarlierAttempt(p, s, e.epoch, atElection) || atElection.hasDeleted(s) {
			continue
		}
		if slices.Contains(e.reachable, id) {
			return fmt.Sprintf("broker %d had it and was reachable", id)
		}
		// Two snapshots can overlap. The first takes the record away, the broker reports that log and stops, and the second
		// brings the record back. No controller could know, and the election is reported as unclean.
		lostAt := w.hosts[id-1].setBackAt(p, s)
		cameBackUnnoticed := e.unclean && !lostAt.IsZero() && w.hosts[id-1].restoredAt(p, s, e.from).After(lostAt)
		if slices.Contains(e.inSync, id) && !cameBackUnnoticed {
			return fmt.Sprintf("broker %d had it and was in sync", id)
		}
	}
	if w.tiers(p) && w.remote.heldAt(p, s, e.from) && w.remote.reachableFor(e) {
		return "the store had it and was reachable"
	}
	return ""
}

// isEarlierAttempt reports whether c has the record only from an attempt that was given up before an epoch: a later
// leader gave the producer's retry the same offset. No election can prefer such a log, since it has diverged.
func (w *world) isEarlierAttempt(p *partitionState, s sought, before int32, c diskCopy) bool {
	writtenIn := func(c diskCopy) int32 {
		if i := slices.IndexFunc(c, func(l diskLog) bool { return l.has(s) }); i >= 0 {
			return c[i].epochAt(s.offset)
		}
		return -1
	}
	attempt := writtenIn(c)
	hasRetry := func(other pastCopy) bool {
		epoch := writtenIn(other.before)
		return attempt < epoch && epoch < before
	}
	return attempt >= 0 && slices.ContainsFunc(w.hosts, func(h *host) bool {
		past, _ := h.pastOf(p)
		return slices.ContainsFunc(past, hasRetry)
	})
}

// checkReports checks that each accepted loss was reported with its offsets, if the store or a checkpoint showed that
// the record was committed.
func (w *world) checkReports() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	reported := w.lines.reportedRanges()
	for _, l := range w.losses {
		if l.p.topic.deleted || l.record.offset < 0 {
			continue
		}
		witness := w.witnessOf(l)
		if witness == "" {
			continue
		}
		covers := func(r offsetRange) bool { return r.from <= l.record.offset && l.record.offset < r.to }
		if !slices.ContainsFunc(reported[l.p.String()], covers) {
			return fmt.Errorf("%s: record %x at offset %d is lost, and no warning names its offset, although %s", l.p,
				l.record.id, l.record.offset, witness)
		}
		w.coverage.hit("records: lost, and reported with their offsets")
	}
	return nil
}

// checkNoLogWasEmptied checks that no truncation in a lossless scenario has made a replica give up its compacted log. The
// replica copies the records again, so the other checks notice only if it is elected before it has them.
//
// A replica that must truncate inside damaged or missing batches is right to give up its log. Compaction may have relied on a
// transaction marker among them, and the replica cannot tell on which side of the truncation that marker was.
func (w *world) checkNoLogWasEmptied() error {
	damaged, truncatesInDamage := map[string][]offsetRange{}, map[string]bool{}
	for _, attrs := range w.lines.attributesOf(func(one line) bool { return one.text == "" }) {
		replica := attrs["process"] + " " + attrs["topic"] + " " + attrs["partition"]
		// Events omit an offset of 0.
		from, _ := strconv.ParseInt(attrs["from"], 10, 64)
		to, _ := strconv.ParseInt(attrs["to"], 10, 64)
		_, announcesTruncation := attrs["leadersEndOffset"]
		isEmptied := strings.Contains(attrs["cause"], "within the compacted section; the records are kept")
		switch {
		case attrs["reason"] == "segment-damaged":
			damaged[replica] = append(damaged[replica], offsetRange{from, to})
		case attrs["reason"] == "segment-repaired":
			damaged[replica] = slices.DeleteFunc(damaged[replica], func(r offsetRange) bool { return r.from == from })
		case announcesTruncation:
			hasTarget := func(r offsetRange) bool { return r.from < to && to < r.to }
			truncatesInDamage[replica] = slices.ContainsFunc(damaged[replica], hasTarget)
		case isEmptied && !truncatesInDamage[replica]:
			return fmt.Errorf("%s-%s: a replica emptied its log although no committed record was lost: %s",
				attrs["topic"], attrs["partition"], attrs["cause"])
		}
	}
	return nil
}

// witnessOf describes how a node replaced the lost record with another history while it knew it to be committed, or
// returns "". A fault may destroy that evidence first, and a deletion may have removed the offset anyway.
func (w *world) witnessOf(l loss) string {
	s := l.record
	if w.remote.removedByTruncation(l.p, s, l.since) {
		return "it was removed from the remote log"
	}
	for _, h := range w.hosts {
		past, present := h.pastOf(l.p)
		for i, c := range past {
			next := present
			if i+1 < len(past) {
				next = past[i+1].before
			}
			truncated := !c.byFault && len(next) > 0 && next.lacks(s)
			if !truncated || c.until.Before(l.since) || !c.before.knownCommitted(s) {
				continue
			}
			// A replica that was away has not learned of a deletion, which its new leader applies.
			deleted := w.lines.deletedBefore(l.p, s.offset, c.until)
			if !deleted && !w.leaderHeld(l.p, s, c.until) {
				return fmt.Sprintf("node %d truncated it below its checkpointed high watermark at %s", h.id,
					c.until.Sub(w.lines.began))
			}
		}
	}
	return ""
}

// leaderHeld reports whether the latest leader at a time had the record, on its disk or in its part of the remote log. A
// second unclean election can bring a lost record back, and a replica that is then moved away does not lose it again.
func (w *world) leaderHeld(p *partitionState, s sought, at time.Time) bool {
	for _, e := range slices.Backward(p.elections) {
		if !e.from.After(at) {
			c := w.hosts[e.leader-1].copiesDuring(p, at.Add(1), at.Add(1))[0]
			uploaded := w.tiers(p) && !c.lacks(s) && !w.inOtherHistory(p, s, c) && w.remote.heldAt(p, s, at)
			return c.has(s) || uploaded
		}
	}
	return false
}

// storedRecord is the time for which the remote log has had a record.
type storedRecord struct {
	id        uint64
	epoch     int32
	from      time.Time
	until     time.Time // zero while it is there
	truncated bool      // it was removed from the end, and not by retention or a fault
}

// storeOutage is a time in which requests of a host to the store may fail.
type storeOutage struct {
	host     int
	from, to time.Time
}

func (r *remoteTier) stored(p *partitionState, s sought, when func(*storedRecord) bool) bool {
	return r != nil && slices.ContainsFunc(r.log(p).records[s.offset], func(one *storedRecord) bool {
		return one.id == s.id && when(one)
	})
}

// heldSince reports whether the remote log had the record at t or later.
func (r *remoteTier) heldSince(p *partitionState, s sought, t time.Time) bool {
	return r.stored(p, s, func(one *storedRecord) bool { return one.until.IsZero() || one.until.After(t) })
}

func (r *remoteTier) heldAt(p *partitionState, s sought, t time.Time) bool {
	return r.heldSince(p, s, t) && r.stored(p, s, func(one *storedRecord) bool { return one.from.Before(t) })
}

func (r *remoteTier) removedByTruncation(p *partitionState, s sought, since time.Time) bool {
	return r.stored(p, s, func(one *storedRecord) bool { return one.truncated && !one.until.Before(since) })
}

// reachableFor reports whether a new leader could read the store. A request from before the election can still hang, and
// the leader may learn of its election late.
func (r *remoteTier) reachableFor(e election) bool {
	const margin = time.Minute
	return !slices.ContainsFunc(r.outages, func(o storeOutage) bool {
		return o.host == int(e.leader) && o.to.After(e.from.Add(-margin)) && o.from.Before(e.to.Add(margin/2))
	})
}

// forgetRecords notes that the remote log no longer has the records at offsets for which gone is true.
func (l *remoteLog) forgetRecords(truncated bool, gone func(offset int64) bool) {
	for offset, versions := range l.records {
		if last := versions[len(versions)-1]; last.until.IsZero() && gone(offset) {
			last.until, last.truncated = time.Now(), truncated
		}
	}
}

// retentionBytes is retention.bytes of the only topic that has retention.
const retentionBytes = 8000

// checkRetention checks that retention has left at least retentionBytes, in the longest log that was ever seen.
func (p *partitionState) checkRetention() error {
	start := p.retainedFrom
	if start == 0 {
		return nil
	}
	// The checker may have missed the last batches of a leader that failed, and those that moved to the store at once.
	const unseenBatches, largestBatch = 2, 140
	retained := unseenBatches * largestBatch
	for offset := start; offset < p.seenEnd; offset++ {
		if size, seen := p.sizes[offset]; seen {
			retained += size
		} else {
			retained += largestBatch
		}
	}
	if retained < retentionBytes {
		return fmt.Errorf("retention has moved the log start to %d, which leaves at most %d of %d bytes", start, retained,
			retentionBytes)
	}
	return nil
}

// noteSize counts a batch's size at its last offset.
func (p *partitionState) noteSize(b *readBatch) {
	for offset := b.base; offset < b.last; offset++ {
		p.sizes[offset] = max(p.sizes[offset], 0) // marks the offset as seen
	}
	p.sizes[b.last], p.seenEnd = max(p.sizes[b.last], b.size), max(p.seenEnd, b.last+1)
}
