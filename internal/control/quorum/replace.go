package quorum

import (
	"context"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// replaceAfterTicks is how long a voter must be silent, while an empty controller responds at its address, before it
// is replaced. A live voter that no leader reaches requests votes at least every two election timeouts. The time is
// counted in ticks so that a paused leader or a clock jump does not shorten it.
const replaceAfterTicks = 4 * ticksPerElection

// successor is an empty controller that responds at the address of a voter, with that voter's node id.
type successor struct {
	directory kafka.UUID
	since     uint64 // Core.ticks at the first response
}

// otherDirectory calls Core.OtherDirectory on the host's goroutine.
func (h *Host) otherDirectory(ctx context.Context, voter Voter, found Identity, st Statement) error {
	return h.postWithin(ctx, func() error {
		h.core.OtherDirectory(voter, found, st)
		return nil
	})
}

// OtherDirectory reports that a request sent to the address of voter got a response from the controller found, with
// the statement st. If that is the same node with an empty metadata log, and the voter has been silent for
// replaceAfterTicks since the first such report, the leader replaces the voter.
//
// The replacement is one joint-consensus change. It commits only with a majority of the old voters, in which the lost
// directory counts as failed, and any later leader completes it. The new directory has a raft id of its own, so it
// never votes as the old one. A process at any other address is never reported, and so never replaces a voter.
func (c *Core) OtherDirectory(voter Voter, found Identity, st Statement) {
	sameNode := found.ClusterID == c.o.Identity.ClusterID && found.NodeID == voter.VoterID
	if !sameNode || found.DirectoryID == voter.VoterDirectoryID || !c.machine.serving() {
		return
	}
	oldID, newID := raftIDOf(voter), RaftID(found.NodeID, found.DirectoryID)
	at := slices.IndexFunc(c.node.voters, func(v Voter) bool { return raftIDOf(v) == oldID })
	if at < 0 {
		return // the voter has been removed or replaced since the request was sent
	}
	// A controller that knows voters has a log, which may be of another quorum or restored from a backup. One that is
	// not formed has yet to decide whether it may join.
	known, err := decodeVoters(st.Voters)
	if isEmpty := st.Formed && err == nil && len(known) == 0; !isEmpty {
		return
	}
	seen, ok := c.followers.successors[oldID]
	if !ok || seen.directory != found.DirectoryID {
		// Start the wait. Any message from the voter cancels it; see Core.Receive.
		c.followers.successors[oldID] = successor{directory: found.DirectoryID, since: c.ticks}
		return
	}
	if c.ticks-seen.since < replaceAfterTicks {
		// The voter may still be alive at another address, and would then request votes within this time.
		return
	}
	done := func(err error) {
		if err != nil {
			return // the next report retries
		}
		delete(c.followers.successors, oldID)
		c.o.Ledger.Record(c.log, events.Entry{Reason: events.VoterReplaced, Info: events.BrokerInfo{
			Broker: voter.VoterID, FromDirectory: voter.VoterDirectoryID.String(),
			ToDirectory: found.DirectoryID.String(),
		}})
	}
	c.changeVoters(done, func(now []Voter) ([]Voter, []*pb.ConfChangeSingle, error) {
		after := slices.Clone(now)
		after[at].VoterDirectoryID = found.DirectoryID
		return after, []*pb.ConfChangeSingle{
			{Type: pb.ConfChangeRemoveNode.Enum(), NodeId: &oldID},
			{Type: pb.ConfChangeAddNode.Enum(), NodeId: &newID},
		}, nil
	})
}
