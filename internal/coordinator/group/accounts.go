package group

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/coordinator/timeline"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// accounts charges the memory of each group of a shard to one owner: the client that last committed an offset or added
// to the group. Offsets and group epochs store it, so that the next coordinator knows it too. The record of a classic
// group cannot, so after a load such a group has an owner only if it has offsets, or once a member joins.
//
// An owner that has used up its share gets no new groups, but its existing groups must keep working. Their growth from
// then on is limited by the reserve. The reserve does not count what they had before, so it is free even if a
// failover or a lower setting has put the owner above its share, up to the bound of exceedsBound.
//
// Invariant: groups has exactly the groups that take memory. shard has all their bytes, and reserve the part that
// groupUse.reserved returns.
type accounts struct {
	shard, reserve timeline.Account
	groups         map[string]*groupUse
	// admitted is the last request that was admitted. If it creates its group, that takes memory only afterwards, when
	// its records are replayed, and not all of those name the owner.
	admitted struct {
		group string
		owner fair.Owner
	}
}

type groupUse struct {
	owner fair.Owner // empty if unknown
	bytes int64
	// reserveFrom is the value of bytes when the group began to need the reserve, or 0 if it does not.
	reserveFrom int64
	// memberLeftAt is when a member last left a consumer or streams group, in Unix ms, or 0 if none has since the load.
	memberLeftAt int64
}

// reserved returns the group's bytes that count towards the reserve.
func (u *groupUse) reserved() int64 {
	if u.reserveFrom == 0 {
		return 0
	}
	return max(u.bytes-u.reserveFrom, 0)
}

func newAccounts(memory, reserve *timeline.Memory) *accounts {
	return &accounts{
		shard: timeline.Account{Memory: memory}, reserve: timeline.Account{Memory: reserve},
		groups: map[string]*groupUse{},
	}
}

// add records that a group's state has changed by n bytes.
func (a *accounts) add(group string, n int64) {
	if n == 0 {
		return
	}
	use := a.groups[group]
	if use == nil {
		use = &groupUse{}
		if a.admitted.group == group {
			use.owner = a.admitted.owner
		}
		a.groups[group] = use
	}
	reservedBefore := use.reserved()
	use.bytes += n
	a.reserve.Add(use.owner, use.reserved()-reservedBefore)
	a.shard.Add(use.owner, n)
	if use.bytes == 0 {
		delete(a.groups, group)
	}
}

// owner returns the owner of a group, or "" if it is unknown.
func (a *accounts) owner(group string) fair.Owner {
	if use := a.groups[group]; use != nil {
		return use.owner
	}
	return ""
}

// setOwner moves all memory of a group to owner. It does nothing if owner is empty or the group takes no memory yet.
func (a *accounts) setOwner(group string, owner fair.Owner) {
	use := a.groups[group]
	if use == nil || owner == "" || owner == use.owner {
		return
	}
	a.shard.Add(use.owner, -use.bytes)
	a.shard.Add(owner, use.bytes)
	a.reserve.Add(use.owner, -use.reserved())
	a.reserve.Add(owner, use.reserved())
	use.owner = owner
}

// admit reports whether owner may add n bytes to a group. If so, the group becomes that owner's: otherwise the bytes
// would be charged to another, and the client would never reach its share.
func (a *accounts) admit(group string, owner fair.Owner, n int64) bool {
	if n > 0 && !a.findMemory(a.groups[group], owner, n) {
		return false
	}
	if n > 0 || a.owner(group) == "" {
		a.setOwner(group, owner)
		a.admitted.group, a.admitted.owner = group, owner
	}
	return true
}

// findMemory reports whether the owner's share or the reserve has n bytes for a group. use is nil for a new group.
func (a *accounts) findMemory(use *groupUse, owner fair.Owner, n int64) bool {
	switch {
	case use == nil || a.reserve.Memory == nil:
		return a.shard.Admits(owner, n)
	case a.shard.Fits(owner, n):
		// The share has room again, for example after a purge, and covers all of the group.
		a.reserve.Add(use.owner, -use.reserved())
		use.reserveFrom = 0
		return true
	case a.exceedsBound(owner, n):
		return a.shard.Admits(owner, n) // reports the rejection
	case a.reserve.Admits(owner, n):
		use.reserveFrom = cmp.Or(use.reserveFrom, use.bytes)
		return true
	}
	return false
}

// exceedsBound reports whether n more bytes would give an owner more than twice the limit and the reserve together.
// Every load empties the reserve, so without this bound an owner could grow by one reserve per load, for ever. Twice
// leaves room for all groups of a coordinator that has failed.
func (a *accounts) exceedsBound(owner fair.Owner, n int64) bool {
	return (a.shard.Memory.Held(owner)+n)/2 > a.shard.Memory.Limit()+a.reserve.Memory.Limit()
}

// memberLeft records that a group was in use until now.
func (a *accounts) memberLeft(now time.Time, group string) {
	if use := a.groups[group]; use != nil {
		use.memberLeftAt = now.UnixMilli()
	}
}

// An account is the part of accounts for one group. The zero value counts nothing.
type account struct {
	all   *accounts
	group string
}

func (a *accounts) of(group string) account { return account{a, group} }

// Add records that the group's state has changed by n bytes.
func (a account) Add(n int64) {
	if a.all != nil {
		a.all.add(a.group, n)
	}
}

// storedOwner returns the owner in a record and the record's group. The owner is empty if the record has none.
func storedOwner(rec Record) (group string, owner fair.Owner) {
	switch rec := rec.(type) {
	case *OffsetCommitRecord:
		if rec.Value != nil {
			return rec.Group, rec.Value.Owner
		}
	case *KeptOffsetRecord:
		if rec.Value != nil {
			return rec.Group, rec.Value.Owner
		}
	case *ConsumerGroupRecord:
		if rec.Value != nil {
			return rec.Group, rec.Value.Owner
		}
	case *GroupRecord[ShareGroupValue]:
		if rec.Value != nil {
			return rec.Group, rec.Value.Owner
		}
	case *GroupRecord[StreamsGroupValue]:
		if rec.Value != nil {
			return rec.Group, rec.Value.Owner
		}
	}
	return "", ""
}

// OwnedGroups are the groups of one owner.
type OwnedGroups struct {
	Empty       []string // sorted
	WithMembers int
}

// GroupsOf returns the groups that are charged to an owner and are selected.
func (s *Shard) GroupsOf(now time.Time, owner fair.Owner, selection extension.PurgeSelection) OwnedGroups {
	var owned OwnedGroups
	for id, use := range s.held.groups {
		if use.owner != owner || !selection.Matches(id) {
			continue
		}
		classic, shares := s.soft.groups[id], s.replicated.shares[id]
		hasMembers := s.replicated.hasMembers(id) || (classic != nil && classic.state != Empty) ||
			(shares.exists() && !shares.empty())
		if hasMembers {
			owned.WithMembers++
		} else if selection.IsIdle(now, s.lastUse(now, id)) {
			owned.Empty = append(owned.Empty, id)
		}
	}
	slices.Sort(owned.Empty)
	return owned
}

// lastUse returns when a group without members last committed or changed its state, in Unix ms. It returns now if the
// group has offsets in an open transaction, or if its records have no time, like those of a share group.
func (s *Shard) lastUse(now time.Time, group string) int64 {
	var last int64
	if classic := s.soft.groups[group]; classic != nil {
		last = classic.stateSince
	}
	if s.replicated.consumers[group].exists() || s.replicated.streams[group].exists() {
		// Their records do not say when the last member left, so that may have been just before the load.
		last = max(s.held.groups[group].memberLeftAt, s.soft.loadedAt.UnixMilli())
	}
	if offsets := s.replicated.offsets[group]; offsets != nil {
		for _, entry := range offsets.Newest() {
			last = max(last, entry.CommitTimestamp)
		}
	}
	if last <= 0 || len(s.replicated.open[group]) > 0 {
		return now.UnixMilli()
	}
	return last
}
