package sim

import (
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/coordinator/group"
)

// assignments checks the group's committed records against these invariants:
//   - No partition has two owners in a classic generation, a target or the current assignment.
//   - A member gains only partitions in its target that no other member is processing.
//   - A computed target is complete and balanced to within one partition.
//   - Epochs never decrease, and member epoch <= target epoch <= group epoch.
type assignments struct {
	w                  *pipeline
	epoch, targetEpoch int32
	members            map[string]*group.ConsumerMemberValue
	targets            map[string][]int32
	currents           map[string]*group.ConsumerCurrentValue
	classicMembers     int
	ended              bool // the last record was the tombstone of a consumer group
}

func newAssignments(w *pipeline) *assignments {
	return &assignments{
		w: w, members: map[string]*group.ConsumerMemberValue{}, targets: map[string][]int32{},
		currents: map[string]*group.ConsumerCurrentValue{},
	}
}

func (a *assignments) apply(e entry) {
	if e.producerID >= 0 {
		return
	}
	ended := a.ended
	a.ended = false
	switch rec := must(group.DecodeRecord(e.key, e.value)).(type) {
	case *group.GroupMetadataRecord:
		a.classic(rec.Value, ended)
	case *group.ConsumerGroupRecord:
		if rec.Value == nil {
			a.epoch, a.targetEpoch, a.ended = 0, 0, true
			return
		}
		if rec.Value.Epoch < a.epoch {
			a.w.fail("the group epoch falls from %d to %d", a.epoch, rec.Value.Epoch)
		}
		a.epoch = rec.Value.Epoch
	case *group.ConsumerMemberRecord:
		a.members[rec.Member] = rec.Value
		if rec.Value == nil {
			delete(a.members, rec.Member)
		}
	case *group.ConsumerTargetMemberRecord:
		if delete(a.targets, rec.Member); rec.Value != nil {
			a.targets[rec.Member] = numbers(rec.Value.Partitions)
		}
	case *group.ConsumerTargetRecord:
		if rec.Value != nil {
			a.target(rec.Value)
		}
	case *group.ConsumerCurrentRecord:
		a.current(rec.Member, rec.Value)
	}
}

func (a *assignments) classic(v *group.GroupMetadataValue, converted bool) {
	if v == nil {
		if a.classicMembers > 0 {
			a.w.count("group: upgraded with members")
		}
		a.classicMembers = 0
		return
	}
	shares := map[string][]int32{}
	for _, m := range v.Members {
		shares[m.MemberID] = assignedIn(m.Assignment)
	}
	a.classicMembers = len(shares)
	if converted && len(shares) > 0 {
		a.w.count("group: downgraded with members")
	}
	a.w.totals["group: classic assignments"]++
	a.w.note("| generation %d: %v", v.Generation, shares)
	a.disjoint("a generation", shares)
}

// disjoint checks that no partition is assigned twice and returns them all, sorted.
func (a *assignments) disjoint(what string, shares map[string][]int32) []int32 {
	all := slices.Concat(slices.Collect(maps.Values(shares))...)
	slices.Sort(all)
	if len(slices.Compact(slices.Clone(all))) != len(all) {
		a.w.fail("a partition has two owners in %s: %v", what, shares)
	}
	return all
}

func (a *assignments) target(v *group.ConsumerTargetValue) {
	a.w.totals["group: targets"]++
	a.w.note("| target %d: %v", v.Epoch, a.targets)
	if v.Epoch < a.targetEpoch || v.Epoch > a.epoch {
		a.w.fail("target epoch %d after %d, in group epoch %d", v.Epoch, a.targetEpoch, a.epoch)
	}
	a.targetEpoch = v.Epoch
	all := a.disjoint("a target", a.targets)
	if v.Timestamp == 0 { // converted from a classic generation, or empty
		return
	}
	var sizes []int
	for id, m := range a.members {
		if len(m.Topics) > 0 || len(a.targets[id]) > 0 { // a regular expression may not be resolved yet
			sizes = append(sizes, len(a.targets[id]))
		}
	}
	if sizes != nil && (len(all) < partitions || int(all[len(all)-1]) != len(all)-1 ||
		slices.Max(sizes) > slices.Min(sizes)+1) {
		a.w.fail("the target has a gap, or is uneven: %v", a.targets)
	}
}

func (a *assignments) current(id string, is *group.ConsumerCurrentValue) {
	was := a.currents[id]
	if delete(a.currents, id); is == nil {
		a.w.note("| %s is gone", id)
		return
	}
	a.currents[id] = is
	a.w.note("| %s in epoch %d has %v, revokes %v", id, is.Epoch, numbers(is.Assigned), numbers(is.Revoking))
	if is.Epoch > max(a.targetEpoch, 1) || (was != nil && is.Epoch > 0 && is.Epoch < was.Epoch) {
		a.w.fail("%s is in epoch %d after %+v, at target epoch %d", id, is.Epoch, was, a.targetEpoch)
	}
	if was == nil && is.Epoch == is.PreviousEpoch {
		return // inherited from a classic generation or the previous process
	}
	for _, p := range numbers(is.Assigned) {
		if was == nil || !slices.Contains(numbers(was.Assigned, was.Revoking), p) {
			a.gains(id, p)
		}
	}
}

func (a *assignments) gains(id string, p int32) {
	a.w.totals["group: partitions handed over"]++
	if !slices.Contains(a.targets[id], p) {
		a.w.fail("%s gains partition %d outside its target %v", id, p, a.targets[id])
	}
	for _, k := range a.w.owners(p) {
		// A classic member that has missed a generation is fenced, as is one that was removed.
		if other := a.currents[k.memberID]; other != nil && k.memberID != id &&
			(!k.classic || k.generation == other.Epoch) {
			a.w.fail("%s gains partition %d while member %s works on it", id, p, k.memberID)
		}
	}
}

// check is made between writes.
func (a *assignments) check() {
	shares := map[string][]int32{}
	for id, c := range a.currents {
		shares[id] = numbers(c.Assigned, c.Revoking)
	}
	a.disjoint("the group", shares)
	if len(a.members) > 0 && a.classicMembers > 0 {
		a.w.fail("the group is of both types at once")
	}
}
