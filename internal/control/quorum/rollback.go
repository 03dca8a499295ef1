package quorum

import (
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
	"google.golang.org/protobuf/proto"

	"github.com/stelelog/stele/internal/telemetry/events"
)

// Raft assumes that a voter keeps every entry that it has acknowledged. A voter whose disk is put back from a snapshot
// does not, and it keeps its directory ID. This file lets such a voter catch up again. That is safe while the other
// voters still have those entries.

// withSafeCommit returns a heartbeat whose commit index this voter's log can vouch for. Other messages are unchanged.
//
// A heartbeat has no entry to compare, so raft trusts the leader's memory of what the voter has acknowledged. After a
// rollback, raft would panic at an index beyond the log, or commit old entries that the leader has replaced since.
func (n *node) withSafeCommit(m *pb.Message) *pb.Message {
	if m.GetType() != pb.MsgHeartbeat {
		return m
	}
	// Only this leader writes entries of its term, so a log that ends with one is a prefix of the leader's.
	verified := uint64(0)
	if n.store.runs.lastTerm() == m.GetTerm() {
		verified = n.store.runs.lastIndex()
	}
	if m.GetCommit() <= verified {
		// The usual case: this voter has the leader's own entries up to the commit index.
		return m
	}
	// Raft never lowers its commit index, so a limit of 0 only postpones the commit to the next append.
	limited := proto.Clone(m).(*pb.Message)
	limited.Commit = &verified
	return limited
}

// rejectsAcknowledged reports whether m tells this leader that the sender lacks the last entry that it has acknowledged.
func (n *node) rejectsAcknowledged(m *pb.Message) (rejects bool) {
	if !n.leading() || m.GetType() != pb.MsgAppResp || !m.GetReject() || m.GetTerm() != n.term {
		return false
	}
	n.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		if id == m.GetFrom() {
			// In the probe state, the leader has gone back as far as it can: to the entry that the voter acknowledged.
			rejects = p.State == tracker.StateProbe && m.GetIndex() == p.Match
		}
	})
	return rejects
}

// reelect makes this leader step down and campaign at once, as the target of a leadership transfer does.
func (n *node) reelect(from uint64) error {
	nextTerm := n.term + 1
	return n.step(&pb.Message{Type: pb.MsgTimeoutNow.Enum(), From: &from, To: &n.id, Term: &nextTerm})
}

// rejectionsOfRollback is how many rejections in a row show a rollback. A single one may be an old, delayed response.
const rejectionsOfRollback = 5

// checkForRollback starts a new term if the response m shows that its sender has lost acknowledged entries. Within a
// term, raft never sends those again: it would repeat the same rejected request without a pause, for ever.
func (c *Core) checkForRollback(m *pb.Message) error {
	if m.GetType() != pb.MsgAppResp {
		return nil
	}
	from := m.GetFrom()
	if !c.node.rejectsAcknowledged(m) {
		delete(c.followers.rejections, from) // only rejections in a row count
		return nil
	}
	c.followers.rejections[from]++
	if c.followers.rejections[from] < rejectionsOfRollback {
		return nil
	}
	delete(c.followers.rejections, from)
	if at := slices.IndexFunc(c.node.voters, func(v Voter) bool { return raftIDOf(v) == from }); at >= 0 {
		acknowledged, _ := c.node.store.runs.offset(m.GetIndex() + 1)
		c.o.Ledger.Record(c.log, events.Entry{
			Reason: events.VoterRolledBack, Info: events.BrokerInfo{Broker: c.node.voters[at].VoterID},
			Cause: fmt.Sprintf("it had acknowledged the metadata log up to offset %d, as if its disk was put back from "+
				"a snapshot; the leader sends the missing records again", acknowledged),
		})
	}
	// A new leader assumes nothing about what the voters have, and so finds this one's real log end.
	return c.node.reelect(from)
}
