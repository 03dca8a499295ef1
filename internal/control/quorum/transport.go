package quorum

import (
	"context"
	"maps"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// Transport delivers raft messages to other voters. It may drop, duplicate or reorder them. PeerTransport is the
// production implementation.
//
// A MsgSnap carries only its position and membership. The receiving transport must fetch the file and append it to the
// data before calling Host.Receive.
type Transport interface {
	// Send queues messages without blocking. It may retain but not modify them. Outcomes are reported through
	// Host.Unreachable, Host.SnapshotLost and Host.SnapshotDelivered. A Host calls it from two goroutines.
	Send(to Voter, messages []*pb.Message)
}

// Admit returns a *ForeignVoterError if messages from peer must be rejected. A joining controller, which has no voter
// set yet, admits any peer of its cluster. It is safe for concurrent use.
func (h *Host) Admit(peer Identity, messages ...*pb.Message) error {
	return h.core.Admit(peer, messages...)
}

// Admit is the synchronous form of [Host.Admit].
func (c *Core) Admit(peer Identity, messages ...*pb.Message) error {
	voters := c.board.get().Voters
	// Admit a leader or candidate that addresses this voter's raft ID: it may have been added while this voter was
	// down. This is safe because Reach prevents other quorums from adding this voter, only known voters' votes count,
	// and a wiped node never campaigns.
	leadsOrStands := slices.ContainsFunc(messages, func(m *pb.Message) bool {
		return m.GetTo() == c.node.id && !raft.IsResponseMsg(m.GetType())
	})
	joining := len(voters) == 0
	sameCluster := peer.ClusterID == c.o.Identity.ClusterID
	if sameCluster && (joining || leadsOrStands) {
		return nil
	}
	return admit(c.o.Identity.ClusterID, voters, peer)
}

// Receive admits a peer and hands its messages to the event loop, blocking until they are accepted or ctx is done.
// Misaddressed messages are dropped. It is safe for concurrent use.
func (h *Host) Receive(ctx context.Context, peer Identity, messages []*pb.Message) error {
	if err := h.Admit(peer, messages...); err != nil {
		return err
	}
	return h.postWithin(ctx, func() error { return h.core.Receive(peer, messages) })
}

// Receive processes messages from a peer that passed Admit.
func (c *Core) Receive(peer Identity, messages []*pb.Message) error {
	from := RaftID(peer.NodeID, peer.DirectoryID)
	delete(c.followers.successors, from) // the voter is alive
	for _, m := range messages {
		if m.GetFrom() != from || m.GetTo() != c.node.id {
			// Expected after this node's disk was wiped. The sender learns the new identity from the response.
			c.log.Debug("dropping raft message: sender or recipient mismatch", "peer", peer.String(),
				"type", m.GetType().String())
			continue
		}
		if err := c.checkForRollback(m); err != nil {
			return err
		}
		if err := c.node.step(m); err != nil {
			return err
		}
		c.recordResponse(m)
	}
	return nil
}

// Unreachable reports that messages to v were lost.
func (h *Host) Unreachable(v Voter) error {
	return h.post(func() error {
		h.core.Unreachable(v)
		return nil
	})
}

// Unreachable is the synchronous form of [Host.Unreachable].
func (c *Core) Unreachable(v Voter) { c.node.raft.ReportUnreachable(raftIDOf(v)) }

// SnapshotLost reports a failed snapshot transfer. Raft pauses replication to v until it knows the outcome.
func (h *Host) SnapshotLost(v Voter) error {
	return h.post(func() error {
		h.core.SnapshotLost(v)
		return nil
	})
}

// SnapshotLost is the synchronous form of [Host.SnapshotLost].
func (c *Core) SnapshotLost(v Voter) { c.node.raft.ReportSnapshot(raftIDOf(v), raft.SnapshotFailure) }

// SnapshotDelivered reports a completed snapshot transfer, so that replication resumes even if v's raft response is
// lost.
func (h *Host) SnapshotDelivered(v Voter) error {
	return h.post(func() error {
		h.core.SnapshotDelivered(v)
		return nil
	})
}

// SnapshotDelivered is the synchronous form of [Host.SnapshotDelivered].
func (c *Core) SnapshotDelivered(v Voter) {
	c.node.raft.ReportSnapshot(raftIDOf(v), raft.SnapshotFinish)
}

// VoterGone reports that v's process has exited: it closed its connection and refuses new ones. If v was the leader, an
// election starts before the timeout. A false report costs at most an election.
func (h *Host) VoterGone(v Voter) error {
	return h.post(func() error { return h.core.VoterGone(v) })
}

// VoterGone is the synchronous form of [Host.VoterGone].
func (c *Core) VoterGone(v Voter) error {
	if c.node.leader != raftIDOf(v) {
		return nil // the loss of a follower needs no election
	}
	c.log.Info("metadata quorum leader is down; scheduling an election", "leader", v.VoterID, "epoch", c.node.term,
		"cause", "connection closed and reconnect refused")
	// Schedule first: the order of the campaigns depends on who the leader was.
	c.scheduleCampaign()
	return c.node.forgetLeader()
}

// send hands raft's messages to the transport, by receiver.
func (c *Core) send(messages []*pb.Message) {
	if c.o.Transport == nil {
		return
	}
	c.heartbeats.note(messages, c.node.voters, c.o.Now())
	byVoter := map[uint64][]*pb.Message{}
	for _, m := range messages {
		byVoter[m.GetTo()] = append(byVoter[m.GetTo()], m)
	}
	for _, v := range c.node.voters {
		if batch := byVoter[raftIDOf(v)]; len(batch) > 0 {
			c.o.Transport.Send(v, batch)
			delete(byVoter, raftIDOf(v))
		}
	}
	// The rest is for peers that this node's log does not list yet. The order is fixed so that simulations repeat.
	for _, id := range slices.Sorted(maps.Keys(byVoter)) {
		if v, ok := c.extraPeers[id]; ok {
			c.o.Transport.Send(v, byVoter[id])
		}
	}
}

// maxExtraPeers limits the tracked peers that are not known voters.
const maxExtraPeers = 64

// addPeer calls Core.AddPeer on the event loop, unless v is a known voter.
func (h *Host) addPeer(ctx context.Context, v Voter) error {
	if h.Status().votes(v) {
		return nil
	}
	return h.postWithin(ctx, func() error {
		h.core.AddPeer(v)
		return nil
	})
}

// AddPeer records the endpoints of a peer outside the known voter set, so that raft responses can reach it.
func (c *Core) AddPeer(v Voter) {
	if c.board.get().votes(v) {
		return
	}
	if _, known := c.extraPeers[raftIDOf(v)]; !known && len(c.extraPeers) >= maxExtraPeers {
		clear(c.extraPeers) // active peers are added again by their next request
	}
	c.extraPeers[raftIDOf(v)] = v
}

// votes reports whether v's node and directory ID belong to a voter.
func (s *Status) votes(v Voter) bool {
	known, ok := s.voter(v.VoterID)
	return ok && known.VoterDirectoryID == v.VoterDirectoryID
}
