package quorum

import (
	"sync"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"golang.org/x/time/rate"
)

// Raft creates heartbeats on the event loop, which also syncs the log. One slow fsync, as other writers to the same disk
// can cause, would therefore look like a dead leader and start an election. So a second goroutine repeats the last
// heartbeats while the event loop is late. That is safe, because the network may duplicate and delay any message too.

const (
	// repeatAfterTicks is the silence after which heartbeats are repeated. It leaves the repeat most of an election
	// timeout to arrive, which it may need on a busy node.
	repeatAfterTicks = 3
	// A leader can save up repeatBurst repeats, and earns one in repeatRefillTicks. That is enough for one slow fsync.
	// Without a limit, a leader whose every fsync is slow would never be replaced, and would delay every failover.
	repeatBurst       = 4
	repeatRefillTicks = 3 * ticksPerElection
)

// heartbeat is a raft heartbeat and its receiver.
type heartbeat struct {
	to      Voter
	message *pb.Message
}

// heartbeatRepeater decides when a leader's last heartbeats are sent again. It is safe for concurrent use.
type heartbeatRepeater struct {
	tick   time.Duration
	budget *rate.Limiter

	mu         sync.Mutex
	last       []heartbeat // raft creates them for all voters at once
	createdAt  time.Time
	repeatedAt time.Time // zero before the first repeat
}

func newHeartbeatRepeater(tick time.Duration) *heartbeatRepeater {
	return &heartbeatRepeater{tick: tick, budget: rate.NewLimiter(rate.Every(repeatRefillTicks*tick), repeatBurst)}
}

// note remembers the heartbeats among the messages that raft sends to the voters, if there are any.
func (r *heartbeatRepeater) note(messages []*pb.Message, voters []Voter, now time.Time) {
	var found []heartbeat
	for _, m := range messages {
		if m.GetType() != pb.MsgHeartbeat {
			continue
		}
		for _, v := range voters {
			if raftIDOf(v) == m.GetTo() {
				found = append(found, heartbeat{to: v, message: m})
			}
		}
	}
	if len(found) == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last, r.createdAt = found, now
}

// takeDue returns the heartbeats to repeat now, if any. None is repeated for longer than an election timeout, so that a
// leader with a stalled disk is still replaced.
func (r *heartbeatRepeater) takeDue(now time.Time) []heartbeat {
	r.mu.Lock()
	defer r.mu.Unlock()
	age := now.Sub(r.createdAt)
	silence := min(age, now.Sub(r.repeatedAt))
	due := silence >= repeatAfterTicks*r.tick && age <= ticksPerElection*r.tick
	if !due || !r.budget.AllowN(now, 1) {
		return nil
	}
	r.repeatedAt = now
	return r.last
}

// lastRepeat returns when heartbeats were last repeated, or the zero time.
func (r *heartbeatRepeater) lastRepeat() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.repeatedAt
}

// repeatLateHeartbeats sends a leader's last heartbeats again if that is due. It is safe for concurrent use.
func (c *Core) repeatLateHeartbeats() {
	if !c.Status().Leading {
		// A leader that has stepped down wants a successor, and its heartbeats would delay the election.
		return
	}
	for _, h := range c.heartbeats.takeDue(c.o.Now()) {
		c.o.Transport.Send(h.to, []*pb.Message{h.message})
	}
}

// watchHeartbeats calls Core.repeatLateHeartbeats until stop is closed.
func (h *Host) watchHeartbeats(stop <-chan struct{}) {
	// Unlike a ticker, a timer never leaves less than a tick between two calls, so a repeat is not put off for being a
	// little early.
	timer := time.NewTimer(h.core.tickInterval())
	defer timer.Stop()
	for {
		select {
		case <-stop:
			return
		case <-timer.C:
			h.core.repeatLateHeartbeats()
			timer.Reset(h.core.tickInterval())
		}
	}
}
