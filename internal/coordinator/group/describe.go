package group

import (
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A DescribedGroup is the DescribeGroups result for one group. An unknown group has ErrGroupIDNotFound and state Dead.
type DescribedGroup struct {
	Group        string
	Err          error
	State        string
	ProtocolType string
	Protocol     string // "" unless Stable
	Members      []DescribedMember
}

// A DescribedMember is one member of a described group. Metadata is empty unless the group is Stable.
type DescribedMember struct {
	MemberID   string
	InstanceID *string
	ClientID   string
	ClientHost string
	Metadata   []byte
	Assignment []byte
}

// DescribeGroup returns the in-memory state of a classic group.
func (s *Shard) DescribeGroup(now time.Time, id string) DescribedGroup {
	g := s.group(now, id)
	if g == nil {
		if s.simpleGroup(id) && !s.replicated.consumers[id].exists() && !s.replicated.streams[id].exists() {
			return DescribedGroup{Group: id, State: Empty}
		}
		return DescribedGroup{Group: id, Err: ErrGroupIDNotFound, State: Dead}
	}
	d := DescribedGroup{Group: id, State: g.state, ProtocolType: g.protocolType}
	if g.state == Stable {
		d.Protocol = deref(g.protocol)
	}
	for _, m := range g.members {
		dm := DescribedMember{
			MemberID:   m.id,
			InstanceID: m.instanceID,
			ClientID:   m.clientID,
			ClientHost: m.clientHost,
			Metadata:   []byte{},
			Assignment: append([]byte{}, m.assignment...),
		}
		if g.state == Stable {
			dm.Metadata = m.metadataOf(g.protocol)
		}
		d.Members = append(d.Members, dm)
	}
	return d
}

// simpleGroup reports whether the group has committed or pending offsets, which make it exist without members.
func (s *Shard) simpleGroup(id string) bool {
	t := s.replicated.offsets[id]
	found := false
	if t != nil {
		t.CommittedKeys(func(kafka.TopicPartition) { found = true })
	}
	return found || len(s.replicated.open[id]) > 0
}

// Group types in ListGroups.
const (
	ClassicType  = "classic"
	ConsumerType = "consumer"
)

// A ListedGroup is one entry of a ListGroups result. ProtocolType is empty for a group with only offsets.
type ListedGroup struct {
	Group        string
	ProtocolType string
	State        string
	Type         string
}

// ListGroups returns the groups that match both filters, sorted by id. Filters ignore case and surrounding spaces; an
// empty filter matches everything.
func (s *Shard) ListGroups(now time.Time, states, types []string) []ListedGroup {
	var listed []ListedGroup
	stateMatches, typeMatches := matcher(states), matcher(types)
	for _, id := range s.groupIDs(now) {
		l := ListedGroup{Group: id, State: Empty, Type: ClassicType}
		if consumers := s.replicated.consumers[id]; consumers.exists() {
			l.ProtocolType, l.State, l.Type = consumerProtocolType, consumers.state(), ConsumerType
		} else if shares := s.replicated.shares[id]; shares.exists() {
			l.ProtocolType, l.State, l.Type = ShareType, shares.stateName(), ShareType
		} else if streams := s.replicated.streams[id]; streams.exists() {
			l.ProtocolType, l.State, l.Type = StreamsType, streams.stateName(), StreamsType
		} else if g := s.group(now, id); g != nil {
			l.ProtocolType, l.State = g.protocolType, g.state
		} else if !s.simpleGroup(id) {
			continue
		}
		if stateMatches(l.State) && typeMatches(l.Type) {
			listed = append(listed, l)
		}
	}
	return listed
}

// matcher returns a test for the words in filter; an empty filter matches all. The filter, which may be long, is
// scanned once for each distinct word.
func matcher(filter []string) func(word string) bool {
	results := map[string]bool{}
	return func(word string) bool {
		if _, known := results[word]; !known {
			results[word] = len(filter) == 0 || slices.ContainsFunc(filter, func(f string) bool {
				return strings.EqualFold(strings.TrimSpace(f), word)
			})
		}
		return results[word]
	}
}

// groupIDs lists every group, whether it has members, a record or offsets only.
func (s *Shard) groupIDs(now time.Time) []string {
	for _, id := range sortedKeys(s.replicated.groups.Newest()) {
		s.group(now, id) // restores the group from its record if needed
	}
	ids := sortedKeys(s.soft.groups)
	for _, id := range s.GroupsWithOffsets() {
		if s.soft.groups[id] == nil {
			ids = append(ids, id)
		}
	}
	for id := range s.replicated.consumers {
		ids = append(ids, id)
	}
	for id := range s.replicated.shares {
		ids = append(ids, id)
	}
	for id := range s.replicated.streams {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// Stats holds a shard's gauges.
type Stats struct {
	Groups  map[string]int // by state; simple groups are Empty
	Members int
	Offsets int // including unreplicated commits
}

// Stats returns the shard's current statistics.
func (s *Shard) Stats() Stats {
	st := Stats{Groups: map[string]int{}}
	for _, g := range s.soft.groups {
		st.Groups[g.state]++
		st.Members += len(g.members)
	}
	for id := range s.replicated.groups.Newest() {
		if s.soft.groups[id] == nil {
			st.Groups[Empty]++
		}
	}
	for _, g := range s.replicated.consumers {
		if g.exists() {
			st.Groups[g.state()]++
			st.Members += len(g.members.Newest())
		}
	}
	for _, g := range s.replicated.shares {
		if g.exists() {
			st.Groups[g.stateName()]++
			st.Members += len(g.members.Newest())
		}
	}
	for _, g := range s.replicated.streams {
		if g.exists() {
			st.Groups[g.stateName()]++
			st.Members += len(g.members.Newest())
		}
	}
	for id, t := range s.replicated.offsets {
		st.Offsets += len(t.Newest())
		if _, known := s.replicated.groups.Newest()[id]; !known && s.soft.groups[id] == nil &&
			!s.replicated.consumers[id].exists() && !s.replicated.streams[id].exists() {
			st.Groups[Empty]++
		}
	}
	return st
}

// DeleteGroup removes an Empty group with all its offsets, also those of open transactions. The write is atomic
// if it fits in one batch. Otherwise the offsets go first, so that a deletion that fails halfway can be repeated.
func (s *Shard) DeleteGroup(now time.Time, to ReplyTo, id string) Effects {
	var fx Effects
	reply := &DeleteReply{Group: id}
	g, consumers, streams := s.group(now, id), s.replicated.consumers[id], s.replicated.streams[id]
	switch shares := s.replicated.shares[id]; {
	case shares.exists():
		s.ShareGroups().delete(now, shares, reply, &fx)
	case g == nil && !consumers.exists() && !streams.exists() && !s.replicated.hasOffsets(id):
		reply.Err = ErrGroupIDNotFound
	case g != nil && g.state != Empty, consumers.exists() && len(consumers.members.Newest()) > 0, streams.hasMembers():
		reply.Err = ErrNonEmptyGroup
	default:
		fx.Splittable = true
		for _, tp := range s.partitionsOf(id) {
			s.removeOffset(&fx, id, tp, events.GroupDeleted, "")
		}
		s.dropKeptOffsets(id, &fx)
		if g != nil {
			s.removeGroup(g, &fx)
		}
		if consumers.exists() {
			s.deleteConsumer(consumers, &fx)
		}
		if streams.exists() {
			streams.delete(&fx)
		}
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}
