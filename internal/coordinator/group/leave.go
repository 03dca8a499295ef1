package group

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// LeaveGroup removes one member or, from v3, several, with a single rebalance.
func (s *Shard) LeaveGroup(now time.Time, to ReplyTo, req *kmsg.LeaveGroupRequest) Effects {
	var fx Effects
	if req.Group == "" {
		fx.ReplyAfterCommit(to, &LeaveReply{Err: ErrInvalidGroupID})
		return fx
	}
	if consumers := s.replicated.consumers[req.Group]; consumers.exists() {
		members := req.Members
		if req.Version < 3 {
			members = []kmsg.LeaveGroupRequestMember{{MemberID: req.MemberID}}
		}
		reply := &LeaveReply{Members: s.leaveConsumers(now, consumers, members, &fx)}
		if req.Version < 3 {
			reply.Err, reply.Members = reply.Members[0].Err, nil
		}
		fx.ReplyAfterCommit(to, reply)
		return fx
	}
	g := s.group(now, req.Group)
	if req.Version < 3 {
		err := s.leave(now, g, req.MemberID, nil, nil, &fx)
		fx.ReplyAfterCommit(to, &LeaveReply{Err: err})
		if err == nil {
			s.memberGone(now, g, &fx)
		}
		return fx
	}
	reply := &LeaveReply{Members: make([]LeftMember, len(req.Members))}
	left := false
	for i, m := range req.Members {
		err := s.leave(now, g, m.MemberID, m.InstanceID, m.Reason, &fx)
		reply.Members[i] = LeftMember{MemberID: m.MemberID, InstanceID: m.InstanceID, Err: err}
		left = left || err == nil
	}
	fx.ReplyAfterCommit(to, reply)
	if left {
		s.memberGone(now, g, &fx)
	}
	return fx
}

// leave removes one member or pending member. An administrator may remove a static member by instance id alone.
func (s *Shard) leave(now time.Time, g *classicGroup, id string, instanceID, reason *string, fx *Effects) error {
	if g == nil {
		return ErrUnknownMemberID
	}
	if id == "" {
		if instanceID == nil {
			return ErrUnknownMemberID
		}
		m := g.byInstance[*instanceID]
		if m == nil {
			return ErrUnknownMemberID
		}
		s.removeMember(g, m, removedByAdmin(reason), fx)
		return nil
	}
	if p := g.pending[id]; p != nil {
		s.removePending(g, p)
		return nil
	}
	m, err := g.checkMember(id, instanceID)
	if err != nil {
		return err
	}
	s.removeMember(g, m, leaveRequested(reason).lastCommit(m.commits.last, now), fx)
	return nil
}

const (
	// departedSession is the stored session timeout of a classic member that has left since the latest assignment.
	departedSession = 0
	// departureInterval is the shortest time between two writes of storeDepartures for one group. The record has all
	// members, so 1,000 members that stop together would otherwise write 1,000 large records.
	departureInterval = 250 * time.Millisecond
)

// storeDepartures marks the members that have left in the record of a classic group.
//
// That record is otherwise written only when a rebalance ends, seconds later. If the coordinator failed in between, the next
// coordinator would wait a whole session for the member, and so would the group.
//
// The member stays in the record, with a session that expires at once. Every coordinator then rebalances, including those
// of Apache Kafka and Stele 0.1.0. Without the member, the group would look stable while some partitions have no owner.
func (s *Shard) storeDepartures(now time.Time, g *classicGroup, fx *Effects) {
	stored, isStored := s.replicated.groups.Get(g.id)
	isRebalancing := g.state == PreparingRebalance || g.state == CompletingRebalance
	if !isStored || !isRebalancing || g.departureTimer.running() {
		return
	}
	marked := *stored
	marked.Members = slices.Clone(stored.Members)
	changed := false
	for i := range marked.Members {
		m := &marked.Members[i]
		// A static member that has restarted during this rebalance has a new member ID.
		isPresent := g.byID[m.MemberID] != nil || (m.InstanceID != nil && g.byInstance[*m.InstanceID] != nil)
		if !isPresent && m.SessionTimeoutMs != departedSession {
			m.SessionTimeoutMs = departedSession
			changed = true
		}
	}
	if changed {
		fx.Append(&GroupMetadataRecord{Group: g.id, Value: &marked})
		// The timer stores later departures, and these again if the write fails.
		s.soft.timers.set(&g.departureTimer, now.Add(departureInterval))
	}
}
