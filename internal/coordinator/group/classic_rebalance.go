package group

import (
	"time"

	"github.com/stelelog/stele/internal/telemetry/events"
)

// prepareRebalance starts a join phase and fails waiting SyncGroup requests. An Empty group waits for the initial
// rebalance delay; any other waits up to its rebalance timeout.
func (s *Shard) prepareRebalance(now time.Time, g *classicGroup, fx *Effects) {
	if g.state == CompletingRebalance {
		s.dropAssignments(now, g, ErrRebalanceInProgress, fx)
	}
	s.soft.timers.stop(&g.syncTimer)
	g.lastSync = 0
	if g.rebalance.began.IsZero() {
		g.rebalance.began = now
	}
	g.initial, g.added = g.state == Empty, false
	g.enter(now, PreparingRebalance)
	switch {
	case g.initial:
		g.delay = max(s.config.InitialRebalanceDelay, 0)
		g.remaining = max(g.rebalanceTimeout()-g.delay, 0)
		s.soft.timers.set(&g.joinTimer, now.Add(g.delay))
	case g.allJoined():
		s.completeJoin(now, g, fx)
	default:
		s.soft.timers.set(&g.joinTimer, now.Add(g.rebalanceTimeout()))
	}
}

// dropAssignments clears the assignments and fails waiting SyncGroup requests with err.
func (s *Shard) dropAssignments(now time.Time, g *classicGroup, err error, fx *Effects) {
	for _, m := range g.members {
		m.assignment = nil
		if m.replyToSync(syncError(err), fx) {
			s.restartSession(now, g, m)
		}
	}
}

// completeIfAllJoined ends the join phase early if all members have joined, except in an initial rebalance.
func (s *Shard) completeIfAllJoined(now time.Time, g *classicGroup, fx *Effects) {
	if g.state == PreparingRebalance && !g.initial && g.allJoined() {
		s.completeJoin(now, g, fx)
	}
}

// joinPhaseEnds handles the join timer. An initial rebalance is extended while new members arrive, up to the rebalance
// timeout.
func (s *Shard) joinPhaseEnds(now time.Time, g *classicGroup, fx *Effects) {
	if g.initial && g.added && g.remaining > 0 {
		waited := g.delay
		g.added = false
		g.delay = min(max(s.config.InitialRebalanceDelay, 0), g.remaining)
		g.remaining = max(g.remaining-waited, 0)
		s.soft.timers.set(&g.joinTimer, now.Add(g.delay))
		return
	}
	s.completeJoin(now, g, fx)
}

// completeJoin starts a new generation. It removes dynamic members that did not rejoin; static members stay.
func (s *Shard) completeJoin(now time.Time, g *classicGroup, fx *Effects) {
	s.soft.timers.stop(&g.joinTimer)
	timeout := g.rebalanceTimeout()
	for _, m := range append([]*member(nil), g.members...) {
		if !m.joining && m.instanceID == nil {
			s.removeMember(g, m, rebalanceTimedOut("join again", timeout), fx)
		}
	}
	if len(g.members) > 0 && !g.electJoined() {
		s.soft.timers.set(&g.joinTimer, now.Add(g.rebalanceTimeout()))
		return
	}
	g.generation++
	g.initial = false
	if len(g.members) == 0 {
		g.protocol = nil
		g.enter(now, Empty)
		g.noteRebalanced(now, fx)
		fx.Append(g.record(nil))
		return
	}
	g.protocol = g.choose()
	g.enter(now, CompletingRebalance)
	for _, m := range g.members {
		m.isNew, m.synced = false, false
		m.replyToJoin(g.joined(m, m == g.leader), fx)
		s.restartSession(now, g, m)
	}
	s.soft.timers.set(&g.syncTimer, now.Add(g.rebalanceTimeout()))
}

// electJoined ensures that the leader is a member that rejoined. It returns false if there is none.
func (g *classicGroup) electJoined() bool {
	if g.leader.joining {
		return true
	}
	for _, m := range g.members {
		if m.joining {
			g.leader = m
			return true
		}
	}
	return false
}

// removeMember removes a member and fails its waiting requests. The caller advances the group state, usually with
// memberGone.
func (s *Shard) removeMember(g *classicGroup, m *member, why departure, fx *Effects) {
	noteLeft(fx, g.id, m.id, m.actor(), m.rebalanceTimeout, why)
	g.rebalance.setOnce(events.MemberRemoved, nil, m.actor())
	m.replyToJoin(joinError(ErrUnknownMemberID, ""), fx)
	m.replyToSync(syncError(ErrUnknownMemberID), fx)
	s.soft.timers.stop(&m.session)
	g.remove(m)
}

// memberGone starts or advances a rebalance after members were removed.
func (s *Shard) memberGone(now time.Time, g *classicGroup, fx *Effects) {
	switch g.state {
	case Stable, CompletingRebalance:
		s.prepareRebalance(now, g, fx)
	case PreparingRebalance:
		s.completeIfAllJoined(now, g, fx)
	}
	s.storeDepartures(now, g, fx)
}

// restartSession resets a member's session timer.
func (s *Shard) restartSession(now time.Time, g *classicGroup, m *member) {
	s.setSession(g, m, now.Add(m.sessionTimeout))
}

func (s *Shard) setSession(g *classicGroup, m *member, at time.Time) {
	if m.session.fire == nil {
		m.session.fire = func(s *Shard, now time.Time, fx *Effects) { s.sessionEnds(now, g, m, fx) }
	}
	s.soft.timers.set(&m.session, at)
}

// sessionEnds removes a member whose session expired. A member with a waiting request cannot send heartbeats, so it is
// exempt, except in its first join.
func (s *Shard) sessionEnds(now time.Time, g *classicGroup, m *member, fx *Effects) {
	if !m.isNew && m.parked() {
		return
	}
	why := sessionExpired(m.sessionTimeout)
	if m.sessionTimeout == departedSession {
		why = departedEarlier()
	}
	s.removeMember(g, m, why, fx)
	s.memberGone(now, g, fx)
}
