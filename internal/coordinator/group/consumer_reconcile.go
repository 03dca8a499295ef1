package group

import (
	"maps"

	"github.com/stelelog/stele/internal/base/kafka"
)

// A reconciliation computes one step from a member's current assignment towards its target.
type reconciliation struct {
	member      string
	current     *ConsumerCurrentValue
	target      []TopicPartitions
	targetEpoch int32
	// owned is the set that the member reported. If ownedKnown is false, it reported none and acknowledges no
	// revocation.
	owned      map[kafka.TopicIDPartition]struct{}
	ownedKnown bool
	// subscribed reports whether the member subscribes to an existing topic. changed is set if this heartbeat changed
	// the subscription.
	subscribed func(topic [16]byte) bool
	changed    bool
	owner      func(kafka.TopicIDPartition) (string, bool)
}

// next returns the member's new assignment, or r.current if nothing changes.
//
// A partition is assigned only after its previous owner has revoked it or left the group. The member epoch advances
// only when nothing remains to revoke.
func (r *reconciliation) next() *ConsumerCurrentValue {
	c := r.current
	switch c.State {
	case memberStable:
		switch {
		case c.Epoch != r.targetEpoch:
			return r.compute()
		case r.changed:
			return r.drop()
		}
		return c
	case memberUnrevoked:
		if r.meets(ownershipOf(c.Revoking, c.Epoch)) {
			if r.changed {
				return r.drop()
			}
			return c
		}
	}
	return r.compute()
}

// meets reports whether the member may still own any of the partitions.
func (r *reconciliation) meets(partitions ownership) bool {
	if !r.ownedKnown {
		return true
	}
	for p := range partitions {
		if _, ok := r.owned[p]; ok {
			return true
		}
	}
	return false
}

// drop revokes partitions of unsubscribed topics without changing the member epoch.
func (r *reconciliation) drop() *ConsumerCurrentValue {
	c := r.current
	keep, revoke := ownership{}, ownership{}
	for p, epoch := range ownershipOf(c.Assigned, c.Epoch) {
		if r.subscribed(p.TopicID) {
			keep[p] = epoch
		} else {
			revoke[p] = epoch
		}
	}
	if len(revoke) == 0 {
		return c
	}
	if !r.meets(revoke) && c.State == memberStable {
		return r.changedTo(&ConsumerCurrentValue{Epoch: c.Epoch, State: memberStable, Assigned: keep.list()})
	}
	maps.Copy(revoke, ownershipOf(c.Revoking, c.Epoch))
	return r.changedTo(&ConsumerCurrentValue{
		Epoch: c.Epoch, State: memberUnrevoked, Assigned: keep.list(), Revoking: revoke.list(),
	})
}

func (r *reconciliation) compute() *ConsumerCurrentValue {
	c := r.current
	goal := map[kafka.TopicIDPartition]struct{}{}
	for p := range eachPartition(r.target) {
		if r.subscribed(p.TopicID) {
			goal[p] = struct{}{}
		}
	}
	keep, revoke := ownership{}, ownership{}
	for p, epoch := range ownershipOf(c.Assigned, c.Epoch) {
		if _, ok := goal[p]; ok {
			keep[p] = epoch
		} else {
			revoke[p] = epoch
		}
	}
	if len(revoke) > 0 && r.meets(revoke) {
		return r.changedTo(&ConsumerCurrentValue{
			Epoch: c.Epoch, State: memberUnrevoked, Assigned: keep.list(), Revoking: revoke.list(),
		})
	}
	state := memberStable
	for p := range goal {
		if _, ok := keep[p]; ok {
			continue
		}
		if owner, taken := r.owner(p); taken && owner != r.member {
			state = memberUnreleased
			continue
		}
		keep[p] = r.targetEpoch
	}
	return r.changedTo(&ConsumerCurrentValue{Epoch: r.targetEpoch, State: state, Assigned: keep.list()})
}

// changedTo returns next, or r.current if the two are equivalent.
func (r *reconciliation) changedTo(next *ConsumerCurrentValue) *ConsumerCurrentValue {
	c := r.current
	next.PreviousEpoch = c.Epoch
	if next.Epoch == c.Epoch && next.State == c.State && samePartitions(next.Assigned, c.Assigned) &&
		samePartitions(next.Revoking, c.Revoking) {
		return c
	}
	return next
}
