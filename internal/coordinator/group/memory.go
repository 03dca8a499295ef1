package group

import (
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Estimated fixed sizes in bytes, excluding strings and byte slices.
const (
	groupSize       = 1024
	memberSize      = 768
	protocolSize    = 64
	offsetSize      = 256 // 104 of them for its commitHistory
	offsetTableSize = 512

	consumerGroupSize = 2 * groupSize
)

// Release returns the shard's share of Config.Memory and Config.Reserve. The shard must not be used afterwards.
func (s *Shard) Release() {
	s.held.shard.Release()
	s.held.reserve.Release()
}

func (g *classicGroup) bytes() int64  { return int64(groupSize + len(g.id)) }
func (p *pendingMember) bytes() int64 { return int64(memberSize/2 + len(p.id)) }

// count updates the memory account with the member's current size.
func (g *classicGroup) count(m *member) {
	n := int64(memberSize + 2*len(m.id) + len(m.clientID) + len(m.clientHost) + len(m.assignment))
	for i := range m.protocols {
		n += int64(protocolSize + len(m.protocols[i].name) + len(m.protocols[i].metadata))
	}
	g.held.Add(n - m.counted)
	m.counted = n
}

func (g *classicGroup) uncount(m *member) {
	g.held.Add(-m.counted)
	m.counted = 0
}

// joinFitsMemory reports whether the memory limit admits a join. counted is the member's current size, or 0 for a new
// member.
func (s *Shard) joinFitsMemory(counted int64, j *join) bool {
	n := memberSize - counted
	for _, p := range j.protocols {
		n += int64(protocolSize + len(p.name) + len(p.metadata))
	}
	if counted == 0 {
		n += int64(2*len(j.req.Group) + 3*len(j.client.ClientID) + 2*len(deref(j.req.InstanceID)))
	}
	return s.held.admit(j.req.Group, j.client.Owner, n)
}

// assignmentFitsMemory reports whether the memory limit admits the leader's assignments in place of the stored ones.
func (s *Shard) assignmentFitsMemory(g *classicGroup, assignments []kmsg.SyncGroupRequestGroupAssignment) bool {
	n := 0
	for i := range assignments {
		n += len(assignments[i].MemberAssignment)
	}
	if stored, ok := s.replicated.groups.Get(g.id); ok {
		for i := range stored.Members {
			n -= len(stored.Members[i].Assignment)
		}
	}
	return s.held.admit(g.id, s.held.owner(g.id), 2*int64(n)) // counted in the record and in the members
}

// usualNamesSize is the length of a group id and a topic name together that offsetBytes does not count.
const usualNamesSize = 128

// offsetTableBytes is what a group with offsets takes in addition to them.
func offsetTableBytes(group string) int64 { return int64(offsetTableSize + len(group)) }

// offsetBytes returns the size of one offset. Offsets share their names in memory, but every record repeats them. Long
// names therefore count, or the tombstones of an expiry could take many times the memory limit.
func offsetBytes(group, topic string, v *OffsetCommitValue) int64 {
	return int64(offsetSize + max(len(group)+len(topic)-usualNamesSize, 0) + len(v.Metadata))
}

func groupValueBytes(id string, v *GroupMetadataValue) int64 {
	n := int64(groupSize/2 + len(id))
	for i := range v.Members {
		m := &v.Members[i]
		n += int64(memberSize/2 + len(m.MemberID) + len(m.ClientID) + len(m.ClientHost) + len(m.Subscription) +
			len(m.Assignment))
	}
	return n
}
