package partitionstate

// PreferredReadReplica returns the most caught-up ISR follower in rack that has offset (KIP-392). ok is false if there
// is none or the leader itself is in rack. pos describes the leader's log.
func (s *State) PreferredReadReplica(
	rack string, offset int64, pos Positions, brokers BrokerLookup,
) (id int32, ok bool) {
	if s.role.Kind != RoleLeader || rack == "" {
		return 0, false
	}
	if offset < pos.LogStart || offset > pos.End {
		// The leader itself answers with OFFSET_OUT_OF_RANGE.
		return 0, false
	}
	if self, registered := brokers(s.self); registered && self.Rack == rack {
		return 0, false
	}
	best := NoOffset
	for i := range s.followers {
		f := &s.followers[i]
		broker, registered := brokers(f.ID)
		liveInRack := registered && !broker.Fenced && broker.Rack == rack
		// A replica outside the ISR may be arbitrarily far behind, and would delay the consumer as much.
		if !liveInRack || !s.committedISR(f.ID) {
			continue
		}
		hasOffset := f.LogStart != NoOffset && f.LogStart <= offset && offset <= f.End
		if hasOffset && f.End > best {
			id, ok = f.ID, true
			best = f.End
		}
	}
	return id, ok
}
