package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// Voter change errors (KIP-853).
var (
	// ErrDuplicateVoter: the node ID is already a voter. If its directory ID differs, remove the old voter first.
	ErrDuplicateVoter = errors.New("the node is a voter already")
	// ErrVoterNotFound: there is no voter of that node and directory.
	ErrVoterNotFound = errors.New("there is no such voter")
	// ErrVoterUnreachable: the new voter does not respond, so adding it could stall the quorum.
	ErrVoterUnreachable = errors.New("the new voter is unreachable")
	// ErrOtherQuorum: the new voter has a metadata log that may belong to a different quorum.
	ErrOtherQuorum = errors.New("the new voter belongs to another quorum")
	// ErrChangePending: another change of the membership is under way.
	ErrChangePending = errors.New("another change of the voters is under way")
	// ErrLastVoter: a quorum has at least one voter.
	ErrLastVoter = errors.New("it is the only voter, and the cluster needs a voting controller; first add another with " +
		"`stele quorum add`")
)

// memberChange is the single voter change in flight.
type memberChange struct {
	context []byte // encoded new voter set; identifies the entry
	done    func(error)
}

// AddVoter adds v and waits for the change to commit. Non-leaders return ErrNotController. v must be running with a
// directory that has never voted; see PeerTransport.Reach.
func (h *Host) AddVoter(ctx context.Context, v Voter) error {
	return h.changeVoters(ctx, func(done func(error)) { h.core.AddVoter(v, done) })
}

// RemoveVoter removes a voter and waits for the change to commit. A leader that is removed steps down.
func (h *Host) RemoveVoter(ctx context.Context, nodeID int32, directoryID kafka.UUID) error {
	return h.changeVoters(ctx, func(done func(error)) { h.core.RemoveVoter(nodeID, directoryID, done) })
}

// changeVoters runs begin on the event loop and waits until it calls done. After ctx ends, the change may still commit.
func (h *Host) changeVoters(ctx context.Context, begin func(done func(error))) error {
	outcome := make(chan error, 1)
	err := h.post(func() error {
		begin(func(err error) { outcome <- err })
		return nil
	})
	if err != nil {
		return ErrNotController // the host has stopped
	}
	select {
	case err := <-outcome:
		return err
	case <-ctx.Done():
		return ctx.Err()
	case <-h.done:
		return ErrNotController
	}
}

// AddVoter is the asynchronous form of Host.AddVoter. It calls done with the result.
func (c *Core) AddVoter(v Voter, done func(error)) {
	c.changeVoters(done, func(now []Voter) ([]Voter, []*pb.ConfChangeSingle, error) {
		// Compare only the node ID: two voters on one node would count a single machine twice.
		if slices.ContainsFunc(now, func(o Voter) bool { return o.VoterID == v.VoterID }) {
			return nil, nil, fmt.Errorf("%w: %d", ErrDuplicateVoter, v.VoterID)
		}
		id := raftIDOf(v)
		add := &pb.ConfChangeSingle{Type: pb.ConfChangeAddNode.Enum(), NodeId: &id}
		return append(slices.Clone(now), v), []*pb.ConfChangeSingle{add}, nil
	})
}

// RemoveVoter is the asynchronous form of Host.RemoveVoter. It calls done with the result.
func (c *Core) RemoveVoter(nodeID int32, directoryID kafka.UUID, done func(error)) {
	c.changeVoters(done, func(now []Voter) ([]Voter, []*pb.ConfChangeSingle, error) {
		i := slices.IndexFunc(now, func(o Voter) bool {
			return o.VoterID == nodeID && o.VoterDirectoryID == directoryID
		})
		switch {
		case i < 0:
			return nil, nil, fmt.Errorf("%w: node %d, directory %s", ErrVoterNotFound, nodeID, directoryID)
		case len(now) == 1:
			// Nobody could commit another change, not even one that adds a voter.
			return nil, nil, ErrLastVoter
		}
		id := raftIDOf(now[i])
		return slices.Delete(slices.Clone(now), i, i+1), []*pb.ConfChangeSingle{
			{Type: pb.ConfChangeRemoveNode.Enum(), NodeId: &id},
		}, nil
	})
}

// changeVoters proposes one membership change. Raft applies a change of one voter directly; for more it enters a joint
// configuration, and leaves it by itself.
func (c *Core) changeVoters(done func(error), plan func(now []Voter) ([]Voter, []*pb.ConfChangeSingle, error)) {
	switch {
	case !c.machine.serving():
		// A leader that has not applied all earlier terms may not know the current voters.
		done(ErrNotController)
		return
	case c.change != nil, c.node.joint():
		// Raft allows one change at a time, and would replace a second with an empty entry.
		done(ErrChangePending)
		return
	}
	after, changes, err := plan(c.node.voters)
	if err != nil {
		done(err)
		return
	}
	// Raft's configuration has only raft IDs. The context carries the node IDs and endpoints, and becomes the Voters
	// record.
	context := encodeVoters(after)
	if err := c.node.proposeChange(&pb.ConfChangeV2{Changes: changes, Context: context}); err != nil {
		done(fmt.Errorf("%w: %w", ErrChangePending, err))
		return
	}
	c.change = &memberChange{context: context, done: done}
}

// changed handles a committed voter change and reports whether e is one.
func (c *Core) changed(e *pb.Entry) bool {
	if e.GetType() == pb.EntryNormal {
		return false
	}
	voters, ok := outcome(e)
	if !ok {
		return true // raft has left a joint configuration; the voters changed when it entered it
	}
	c.log.Info("voters of the metadata log changed", "voters", members(voters), "index", e.GetIndex(),
		"epoch", e.GetTerm())
	c.board.update(func(s *Status) { s.Voters = c.endpoints(c.node.voters) })
	// The entry may be an earlier leader's change, or one that this node merely follows.
	if c.change != nil && string(c.change.context) == string(encodeVoters(voters)) {
		done := c.change.done
		c.change = nil
		done(nil)
	}
	return true
}

// abandonChange fails the pending voter change after leadership is lost. The change may still commit.
func (c *Core) abandonChange() {
	if c.change != nil {
		done := c.change.done
		c.change = nil
		done(ErrNotController)
	}
}

// voterResponded calls Core.VoterResponded on the host's goroutine, unless that stays busy for a tick. The caller has
// heartbeats to send meanwhile, and reports a later response too. itsVoters is the encoded voter set in the response.
func (h *Host) voterResponded(ctx context.Context, v Voter, itsVoters []byte) {
	limited, cancel := context.WithTimeout(ctx, h.core.tickInterval())
	defer cancel()
	_ = h.postWithin(limited, func() error {
		h.core.commitOwnAddress(itsVoters)
		h.core.VoterResponded(v)
		return nil
	})
}

// VoterResponded reports a response from the voter v, with the endpoints that it advertises. If v or this node has
// added or removed a controller listener, the leader commits that to the voter set, as UpdateRaftVoter does in KIP-853.
// Voters and brokers need it to move to another listener.
func (c *Core) VoterResponded(v Voter) {
	if !c.machine.serving() {
		return // only the leader can change the voter set
	}
	after := slices.Clone(c.node.voters)
	var changes []*pb.ConfChangeSingle
	for i, known := range after {
		id, advertised := raftIDOf(known), v.Endpoints
		if id == c.node.id {
			// The leader gets no responses from itself, so any response is an occasion to check its own listeners.
			advertised = c.o.Endpoints
		} else if id != raftIDOf(v) {
			continue
		}
		if merged, differs := withListeners(known, advertised); differs {
			after[i].Endpoints = merged
			// Raft's configuration stays the same. One change is enough to carry the new voter set, even if both voters
			// differ.
			changes = []*pb.ConfChangeSingle{{Type: pb.ConfChangeUpdateNode.Enum(), NodeId: &id}}
		}
	}
	if changes != nil {
		// After a failure, the next response retries.
		c.changeVoters(func(error) {}, func([]Voter) ([]Voter, []*pb.ConfChangeSingle, error) {
			return after, changes, nil
		})
	}
}

// withListeners returns the endpoints of v for the advertised listeners, and whether a listener was added or removed.
// A listener that v already has keeps its address: that one is known to be reachable, and the advertised one is not.
// addresses.go handles a voter that is no longer reachable there.
func withListeners(v Voter, advertised []metadata.VoterEndpoint) (merged []metadata.VoterEndpoint, differs bool) {
	kept := 0
	for _, e := range advertised {
		if known, ok := endpointOf(v, e.Name); ok {
			e = known
			kept++
		}
		merged = append(merged, e)
	}
	added := kept != len(merged)
	removed := kept != len(v.Endpoints)
	// A voter that advertises nothing keeps its endpoints, or it could never be reached again.
	return merged, len(merged) > 0 && (added || removed)
}
