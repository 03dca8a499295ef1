package quorum

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file lets a voter of a dynamic quorum restart at another address with its disk, as UpdateRaftVoter does in KIP-853.
//
// Every request announces the address that its sender advertises. A voter has moved if it responds there, and no longer
// at its known address. But that is also true of a copy of its disk, while a network partition hides the original. If
// some voters used the copy and others the original, there would be two majorities. So a node uses a new address only in
// these cases:
//
//   - The voter set has it. The leader goes on sending to the old address until that change is committed, so it takes a
//     majority without the moved voter.
//   - The moved voter is the leader, so a majority has accepted it.
//   - There is no leader to commit the change, and every other voter states the new address in its responses. A voter
//     that states it exchanges no raft messages with the old address, so the original is in no majority by then.
//
// In the last two cases the address is provisional: it is only in memory, until a leader commits it.

// addressCheckInterval is how often announcements are verified.
const addressCheckInterval = 250 * time.Millisecond

// announcement is a voter's unverified claim to have another address than the known one.
type announcement struct {
	voter Voter // with the advertised endpoints
	leads bool  // it came with a message that only a leader sends
}

// move is a verified change of address.
type move struct {
	from string // the address in the voter set
	to   Voter
}

// pendingMove is a move that this node has verified without a leader, and that the other voters have yet to confirm.
// Meanwhile this node sends no raft messages to the voter, and accepts them only from the new address.
type pendingMove struct {
	move
	stated bool // false while this node tries to withdraw it
}

var errMovePending = errors.New("the voter has a new address, which not all other voters have confirmed yet")

// noteAnnouncement keeps the address that the sender of a request advertises, if that is a voter with another address.
func (m *PeerTransport) noteAnnouncement(from Identity, req *extension.QuorumPeerRequest, messages []*pb.Message) {
	// A process that does not state Formed has not yet passed CheckNoTwin.
	if !m.o.Dynamic || !req.Formed {
		return
	}
	sender, valid := Statement{Self: req.Self}.Sender(from)
	m.mu.Lock()
	defer m.mu.Unlock()
	if !valid || m.host == nil {
		return
	}
	status := m.host.Status()
	known, _ := status.voter(sender.VoterID)
	if !status.votes(sender) || m.listenerAddress(sender) == m.address(known) {
		return
	}
	leads := slices.ContainsFunc(messages, func(message *pb.Message) bool {
		return message.GetType() == pb.MsgApp || message.GetType() == pb.MsgHeartbeat
	})
	m.announced[raftIDOf(sender)] = announcement{voter: sender, leads: leads}
}

// forgetAnnouncement is called when a voter turns out not to have moved. Often it only advertises another name.
func (m *PeerTransport) forgetAnnouncement(v Voter) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.announced, raftIDOf(v))
}

// withProvisionalAddress returns v with the endpoints at which this node reaches it. The caller holds mu.
func (m *PeerTransport) withProvisionalAddress(v Voter) Voter {
	if moved, ok := m.provisional[raftIDOf(v)]; ok && moved.from == m.listenerAddress(v) {
		return moved.to
	}
	return v
}

// withStatedAddress returns v with the endpoints that this node states to others. The caller holds mu.
func (m *PeerTransport) withStatedAddress(v Voter) Voter {
	if pending := m.pending[raftIDOf(v)]; pending.stated {
		return pending.to
	}
	return m.withProvisionalAddress(v)
}

// pendingAddress returns the new address of v, if v has a pendingMove.
func (m *PeerTransport) pendingAddress(v Voter) (addr string, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	pending, ok := m.pending[raftIDOf(v)]
	return m.listenerAddress(pending.to), ok
}

func (m *PeerTransport) currentAddress(v Voter) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.address(v)
}

// followAddresses acts on announcements until the transport is closed.
func (m *PeerTransport) followAddresses(host *Host) {
	for range chans.Ticks(m.ctx, addressCheckInterval) {
		status := host.Status()
		m.commitProvisionalAddresses(host, status)
		m.acceptMoves(host, m.otherVoters(status))
		m.settlePendingMoves(host.Status())
		if status.Voting && status.LeaderID < 0 {
			// If the other voters have moved too, only the settings tell where to announce this node's address.
			m.identifyAll(m.ctx, m.o.BootstrapServers)
		}
	}
}

func (m *PeerTransport) otherVoters(s *Status) []Voter {
	return slices.DeleteFunc(slices.Clone(s.Voters), func(v Voter) bool { return v.VoterID == m.o.Identity.NodeID })
}

// commitProvisionalAddresses proposes the provisional addresses if this node leads, and drops those that the voter set
// has replaced.
func (m *PeerTransport) commitProvisionalAddresses(host *Host, s *Status) {
	var uncommitted []Voter
	m.mu.Lock()
	for id, moved := range m.provisional {
		if known, _ := s.voter(moved.to.VoterID); m.listenerAddress(known) == moved.from {
			uncommitted = append(uncommitted, moved.to)
		} else {
			delete(m.provisional, id)
		}
	}
	m.mu.Unlock()
	for _, v := range uncommitted {
		host.commitAddress(m.ctx, v)
	}
}

// acceptMoves verifies the announcements of the other voters, and applies the rules at the top of this file.
func (m *PeerTransport) acceptMoves(host *Host, others []Voter) {
	var unmoved []Voter
	var withoutLeader []move
	for _, known := range others {
		m.mu.Lock()
		announced, ok := m.announced[raftIDOf(known)]
		m.mu.Unlock()
		if !ok || !m.hasMoved(known, announced.voter) {
			unmoved = append(unmoved, known)
			continue
		}
		moved := move{from: m.listenerAddress(known), to: announced.voter}
		switch status := host.Status(); {
		case status.Leading:
			host.commitAddress(m.ctx, moved.to)
		case status.LeaderID == known.VoterID && announced.leads:
			m.useProvisionally(moved)
		case status.LeaderID < 0:
			withoutLeader = append(withoutLeader, moved)
		}
	}
	isSilent := func(v Voter) bool { return !m.respondsAt(v, m.currentAddress(v)) }
	if len(withoutLeader) == 0 || slices.ContainsFunc(unmoved, isSilent) {
		return
	}
	for _, moved := range withoutLeader {
		// Another voter may rely on an earlier move of the same voter, so that must be settled first.
		if _, exists := m.pendingAddress(moved.to); !exists {
			m.setPending(pendingMove{move: moved, stated: true})
		}
	}
}

func (m *PeerTransport) setPending(pending pendingMove) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pending[raftIDOf(pending.to)] = pending
}

func (m *PeerTransport) settlePendingMoves(s *Status) {
	m.mu.Lock()
	all := maps.Clone(m.pending)
	m.mu.Unlock()
	for id, pending := range all {
		if m.settleMove(s, pending.move) {
			m.mu.Lock()
			delete(m.pending, id)
			m.mu.Unlock()
		}
	}
}

// settleMove uses or withdraws a pending move if that is safe, and reports whether the move is no longer pending.
func (m *PeerTransport) settleMove(s *Status, moved move) bool {
	known, _ := s.voter(moved.to.VoterID)
	voterSetChanged := !s.votes(moved.to) || m.listenerAddress(known) != moved.from
	if voterSetChanged || m.currentAddress(known) == m.listenerAddress(moved.to) {
		return true // a leader has decided
	}
	if all, _ := m.othersState(s, moved); all {
		m.useProvisionally(moved)
		return true
	}
	if m.hasMoved(known, moved.to) {
		return false
	}
	// The original is back, or the new process is gone. A voter that relies on this node's statement has stated the move
	// itself before it asked. So if none states it after this node has stopped, none uses it, and none can begin to.
	m.setPending(pendingMove{move: moved})
	if _, none := m.othersState(s, moved); none {
		return true
	}
	m.setPending(pendingMove{move: moved, stated: true})
	return false
}

// othersState reports whether all or none of the voters, apart from this node and the moved one, state the new address.
// Both are false if one does not respond.
func (m *PeerTransport) othersState(s *Status, moved move) (all, none bool) {
	hasNewAddress := func(v Voter) bool {
		return raftIDOf(v) == raftIDOf(moved.to) && m.listenerAddress(v) == m.listenerAddress(moved.to)
	}
	all, none = true, true
	for _, other := range m.otherVoters(s) {
		if other.VoterID == moved.to.VoterID {
			continue
		}
		addr, hasMovedToo := m.pendingAddress(other)
		if !hasMovedToo {
			addr = m.currentAddress(other)
		}
		resp, err := m.identify(m.ctx, addr)
		if err != nil || m.check(other, resp) != nil {
			return false, false
		}
		stated, _ := decodeVoters(resp.Voters) // a peer that is still starting has none
		if slices.ContainsFunc(stated, hasNewAddress) {
			none = false
		} else {
			all = false
		}
	}
	return all, none
}

// hasMoved reports whether a voter responds at its announced address, and not at the known one. Otherwise it drops the
// announcement.
func (m *PeerTransport) hasMoved(known, announced Voter) bool {
	from, to := m.currentAddress(known), m.listenerAddress(announced)
	// The new address is tried before and after the old one. Both may lead to one process that is just starting or stopping.
	moved := m.respondsAt(known, to) && !m.respondsAt(known, from) && m.respondsAt(known, to)
	if !moved {
		m.forgetAnnouncement(known)
	}
	return moved
}

func (m *PeerTransport) respondsAt(v Voter, addr string) bool {
	resp, err := m.identify(m.ctx, addr)
	return err == nil && m.check(v, resp) == nil
}

func (m *PeerTransport) useProvisionally(moved move) {
	m.o.Logger.Info("voter found at a new address", "voter", moved.to.VoterID, "from", moved.from,
		"to", m.listenerAddress(moved.to))
	m.mu.Lock()
	defer m.mu.Unlock()
	m.provisional[raftIDOf(moved.to)] = moved
}

// identifyAll contacts the addresses at the same time, and returns the responses from this cluster.
func (m *PeerTransport) identifyAll(ctx context.Context, addresses []string) []*extension.QuorumPeerResponse {
	responses := make([]*extension.QuorumPeerResponse, len(addresses))
	var requests sync.WaitGroup
	for i, addr := range addresses {
		requests.Go(func() { responses[i], _ = m.identify(ctx, addr) })
	}
	requests.Wait()
	return slices.DeleteFunc(responses, func(resp *extension.QuorumPeerResponse) bool {
		return resp == nil || resp.ClusterID != m.o.Identity.ClusterID
	})
}

// otherOwnAddresses returns the addresses that this node has on its disk and in the voter sets of the other voters. If
// this node is a copy, the original runs at the former. If a copy has taken over its vote, that runs at the latter.
func (m *PeerTransport) otherOwnAddresses(ctx context.Context, s *Status) (addresses []string) {
	var peers []string
	for _, v := range m.otherVoters(s) {
		peers = append(peers, m.currentAddress(v))
	}
	voters := slices.Clone(s.storedVoters)
	for _, resp := range m.identifyAll(ctx, peers) {
		theirs, _ := decodeVoters(resp.Voters) // a peer that is still starting has none
		voters = append(voters, theirs...)
	}
	for _, v := range voters {
		if v.VoterID == m.o.Identity.NodeID {
			addresses = append(addresses, m.listenerAddress(v))
		}
	}
	return addresses
}

// VotersAt returns the voter set of the controller at addr. It fails for a controller of Apache Kafka.
func (m *PeerTransport) VotersAt(ctx context.Context, addr string) ([]Voter, error) {
	resp, err := m.identify(ctx, addr)
	if err != nil {
		return nil, err
	}
	return decodeVoters(resp.Voters)
}

// commitAddress calls Core.commitAddress on the host's goroutine.
func (h *Host) commitAddress(ctx context.Context, v Voter) {
	_ = h.postWithin(ctx, func() error { // fails only during a shutdown
		h.core.commitAddress(v)
		return nil
	})
}

// commitAddress proposes the endpoints of v for the voter set, if this node leads. Callers repeat it until it has worked.
func (c *Core) commitAddress(v Voter) {
	id := raftIDOf(v)
	at := slices.IndexFunc(c.node.voters, func(known Voter) bool { return raftIDOf(known) == id })
	if at < 0 || sameEndpoints(c.node.voters[at], v) {
		return
	}
	done := func(err error) {
		if err == nil {
			c.log.Info("address of a voter changed", "voter", v.VoterID, "address", addressOf(v.Endpoints[0]))
		}
	}
	c.changeVoters(done, func(now []Voter) ([]Voter, []*pb.ConfChangeSingle, error) {
		after := slices.Clone(now)
		after[at].Endpoints = v.Endpoints
		return after, []*pb.ConfChangeSingle{{Type: pb.ConfChangeUpdateNode.Enum(), NodeId: &id}}, nil
	})
}

// commitOwnAddress proposes this leader's advertised endpoints if a follower uses them in its encoded voter set. The
// leader cannot find out by itself whether others reach it there.
func (c *Core) commitOwnAddress(followersVoters []byte) {
	if !c.machine.serving() || len(c.o.Endpoints) == 0 {
		return
	}
	voters, _ := decodeVoters(followersVoters) // a follower that is being added has none
	for _, v := range voters {
		if raftIDOf(v) == c.node.id && sameEndpoints(v, Voter{Endpoints: c.o.Endpoints}) {
			c.commitAddress(v)
		}
	}
}

func sameEndpoints(a, b Voter) bool {
	return slices.EqualFunc(a.Endpoints, b.Endpoints, func(x, y metadata.VoterEndpoint) bool {
		return x.Name == y.Name && addressOf(x) == addressOf(y)
	})
}
