package quorum

import "time"

// isStuck reports whether, for an election timeout, the event loop has not turned and no heartbeat has been repeated. The
// usual cause is a stalled or full disk. It is safe for concurrent use.
//
// A stuck voter sends no raft heartbeats, so the others elect a new leader, but it cannot learn of that. The only voter
// of a quorum never counts as stuck, because nobody can replace it.
func (c *Core) isStuck(s *Status) bool {
	lastTurn := c.lastTurn.Load()
	if len(s.Voters) <= 1 || lastTurn == nil {
		return false
	}
	timeoutAgo := c.o.Now().Add(-c.o.Config.ElectionTimeout)
	// After a repeat the followers still name this leader. If it denied that, brokers would go back and forth.
	return lastTurn.Before(timeoutAgo) && c.heartbeats.lastRepeat().Before(timeoutAgo)
}

// hasLostMajority reports whether this is the active leader, and no majority has responded for an election timeout. From
// then on it may have a successor, but raft takes up to another timeout to step down.
func (c *Core) hasLostMajority(now time.Time) bool {
	if !c.machine.serving() {
		return false // the voters have had no time to respond to a new leader
	}
	responding := 0
	for _, v := range c.node.voters {
		id := raftIDOf(v)
		if id == c.node.id || now.Sub(c.followers.times[id].lastResponse) <= c.o.Config.ElectionTimeout {
			responding++
		}
	}
	return responding <= len(c.node.voters)/2
}

// trustedStatus returns the status to show to others. A voter that is stuck or has lost its majority resigns in it: it
// neither leads nor knows a leader. Brokers would otherwise keep fetching from it and take their metadata for current,
// and keep sending it their heartbeats until its successor fenced them all.
func (c *Core) trustedStatus() *Status {
	s := c.board.get()
	if !c.isStuck(s) && !c.lostMajority.Load() {
		return s
	}
	resigned := *s
	resigned.LeaderID, resigned.Leading, resigned.Active = -1, false, false
	return &resigned
}
