package consumer

import (
	"log/slog"
	"time"
)

// This file keeps the package's main promise: if the next record of a partition does not follow the last one, an event
// comes first. A machine explains the moves that the log or a seek causes, but it lives only as long as one assignment.
// The check in deliverable does not depend on what has caused a move.

// expectation is where the program expects a partition to continue: after the last record that it has received, or at
// the target of the last event. It outlasts assignments, and is guarded by Consumer.mu.
type expectation struct {
	next Optional[boundPosition] // unknown until the partition has had a position
	// interruption is why the last assignment ended. It is empty once the position of the next one has been compared.
	interruption Cause
}

// continueAt records that the program knows of the position.
func (e *expectation) continueAt(position Position, topicID [16]byte) {
	*e = expectation{next: Known(boundPosition{position, topicID})}
}

// metBy reports whether a partition that continues at position needs no event.
func (e *expectation) metBy(position Position, topicID [16]byte) bool {
	next, known := e.next.Get()
	if !known {
		return true
	}
	// While another member had the partition, the log may have been truncated and have grown to the same offset again.
	// Within an assignment, the machine validates the epoch itself.
	epochsDiffer := next.Epoch.known && position.Epoch.known && next.Epoch != position.Epoch
	otherHistory := e.interruption != "" && epochsDiffer
	return next.Offset == position.Offset && !otherHistory && !differentTopics(next.id, topicID)
}

// deliverable reports whether the program may receive the record at the partition's position now. Both Poll and Process
// ask it before they take records from the buffer. The caller holds c.mu.
func (c *Consumer) deliverable(p *partition) bool {
	if p.paused || p.revoking || p.machine.state != fetching {
		return false
	}
	c.announceIfUnexpected(p, p.machine.pos, p.machine.topicID)
	return len(c.events) == 0
}

// announceIfUnexpected emits an event unless the program expects the partition to continue at position.
func (c *Consumer) announceIfUnexpected(p *partition, position Position, topicID [16]byte) {
	if !p.expected.metBy(position, topicID) {
		last := p.expected.next.value
		ev := p.machine.event(p.expected.interruption, time.Now())
		ev.From, ev.To = Known(last.Position), Known(position)
		if differentTopics(last.id, topicID) {
			ev.Cause = CauseTopicRecreated // the offsets of two topics have no distance
		} else {
			ev.measure()
		}
		c.emit(ev)
	}
	p.expected.continueAt(position, topicID)
}

// announce emits an event of the partition's machine, so that it starts where the program expects the partition.
func (c *Consumer) announce(p *partition, ev ResetEvent) {
	last, hadPosition := p.expected.next.Get()
	if hadPosition && p.expected.interruption != "" {
		if from, known := ev.From.Get(); known {
			// The program was at 100, the new assignment began at the commit 10, and retention now moves it to 50.
			// Without the step from 100 to 10, it would be told that it has missed 40 records.
			c.announceIfUnexpected(p, from, last.id)
		} else if !differentTopics(last.id, p.machine.topicID) {
			ev.From = Known(last.Position)
			ev.measure()
		}
	}
	c.emit(ev)
	if to, known := ev.To.Get(); known {
		p.expected.continueAt(to, p.machine.topicID)
	}
}

// emit counts and logs an event, and queues it for OnReset.
func (c *Consumer) emit(ev ResetEvent) {
	c.stats.Resets[ev.Cause]++
	c.logEvent(ev)
	if c.options.OnReset != nil {
		c.events = append(c.events, ev)
	}
	signal(c.ready)
}

// deliverEvents passes the pending reset events to OnReset.
func (c *Consumer) deliverEvents() {
	c.mu.Lock()
	if c.resetPanicked {
		// A deferred Close is running. Another panic would keep it from committing and leaving the group.
		c.mu.Unlock()
		return
	}
	undelivered := c.events
	c.events = nil
	c.mu.Unlock()
	defer func() {
		if len(undelivered) == 0 {
			return
		}
		// OnReset has panicked. As pending events, these moves are not committed, so the next start reports them again.
		c.mu.Lock()
		defer c.mu.Unlock()
		c.events = append(undelivered, c.events...)
		c.resetPanicked = true
	}()
	for len(undelivered) > 0 {
		c.runCallback(func() { c.options.OnReset(undelivered[0]) })
		undelivered = undelivered[1:]
	}
}

// logEvent logs a reset event: at INFO if it is part of normal operation, and otherwise at WARN.
func (c *Consumer) logEvent(ev ResetEvent) {
	level := slog.LevelWarn
	startsWithoutGroup := ev.Cause == CauseNoCommit && ev.Group == ""
	groupHasAdvanced := ev.Cause == CauseReassigned && ev.Skipped > 0
	if ev.Cause == CauseSeek || startsWithoutGroup || groupHasAdvanced {
		level = slog.LevelInfo
	}
	args := []any{"topic", ev.Topic, "partition", ev.Partition, "from", ev.From.String(), "to", ev.To.String(), "cause",
		string(ev.Cause), "policy", ev.Policy.String(),
		"logStart", ev.LogStart.String(), "logEnd", ev.LogEnd.String(), "leader", ev.Leader, "leaderEpoch",
		ev.LeaderEpoch.String()}
	if ev.Group != "" {
		args = append(args, "group", ev.Group)
	}
	if ev.Divergent.known {
		args = append(args, "divergent", ev.Divergent.String(), "atMost", ev.AtMost)
	}
	if r, ok := ev.Unmirrored.Get(); ok {
		args = append(args, "unmirroredFrom", r.From, "unmirroredTo", r.To.String())
	}
	if ev.Skipped > 0 {
		args = append(args, "skipped", ev.Skipped)
	}
	if ev.Repeated > 0 {
		args = append(args, "repeated", ev.Repeated)
	}
	text := "position reset"
	switch {
	case ev.Cause == CauseSeek:
		text = "position set"
	case !ev.Moved():
		text = "position kept"
	}
	c.log.Log(c.ctx, level, text, args...)
}
