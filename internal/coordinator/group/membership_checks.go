package group

import "cmp"

// Member epochs with which a heartbeat asks to join, to leave, or to leave temporarily (a static member).
const (
	joinEpoch        = 0
	leaveEpoch       = -1
	staticLeaveEpoch = -2
)

// unchangedTimeout is the rebalance timeout of a heartbeat that does not set one.
const unchangedTimeout = -1

// An InvalidRequestError reports a request that is invalid regardless of group state.
type InvalidRequestError struct{ Reason string }

func (e *InvalidRequestError) Error() string { return e.Reason }

// Unwrap returns ErrInvalidRequest.
func (e *InvalidRequestError) Unwrap() error { return ErrInvalidRequest }

// invalidIf returns an *InvalidRequestError if the condition holds. The validators list such checks in cmp.Or, which
// returns the first error.
func invalidIf(condition bool, reason string) error {
	if condition {
		return &InvalidRequestError{Reason: reason}
	}
	return nil
}

// A heartbeatHeader holds the fields that the heartbeats of the three protocols have in common. Its checks are separate
// methods, because each protocol has checks of its own that take precedence over some of them.
type heartbeatHeader struct {
	group, member      string
	instanceID, rackID *string
	epoch              int32
	rebalanceTimeoutMs int32
}

func (h heartbeatHeader) checkMemberID() error {
	return invalidIf(h.member == "", "MemberId can't be empty.")
}

func (h heartbeatHeader) checkGroupID() error {
	return invalidIf(h.group == "", "GroupId can't be empty.")
}

// checkOptionalIDs accepts an absent instance id or rack, but not an empty one.
func (h heartbeatHeader) checkOptionalIDs() error {
	return cmp.Or(
		invalidIf(h.instanceID != nil && *h.instanceID == "", "InstanceId can't be empty."),
		invalidIf(h.rackID != nil && *h.rackID == "", "RackId can't be empty."),
	)
}

// checkRebalanceTimeout is for the protocols in which members revoke their assignments.
func (h heartbeatHeader) checkRebalanceTimeout() error {
	missing := h.epoch == joinEpoch && h.rebalanceTimeoutMs == unchangedTimeout
	return invalidIf(missing, "RebalanceTimeoutMs must be provided in first request.")
}

// checkLeaveEpoch is for the protocols that have static members.
func (h heartbeatHeader) checkLeaveEpoch() error {
	return cmp.Or(
		invalidIf(h.epoch == staticLeaveEpoch && h.instanceID == nil, "InstanceId can't be null."),
		invalidIf(h.epoch < staticLeaveEpoch, "MemberEpoch is less than -2."),
	)
}

// memberEpochs holds the epochs of a member's current assignment, and judges the epoch in the member's requests.
//
// Invariant: apart from a join, a request with another epoch than the current one is accepted only if that epoch is
// earlier and the protocol confirms that the request cannot conflict with another member.
type memberEpochs struct {
	current, previous int32
	// classic is set for a member of a consumer group that uses the classic protocol.
	classic bool
}

// checkHeartbeat returns ErrFencedMemberEpoch if a heartbeat has the wrong epoch. ownsOnlyAssigned reports whether the
// heartbeat proves that the member uses nothing outside its current assignment.
func (m memberEpochs) checkHeartbeat(epoch int32, ownsOnlyAssigned func() bool) error {
	if epoch == joinEpoch || epoch == m.current {
		return nil
	}
	// The previous epoch can be the higher one: a static member that has left has staticLeaveEpoch.
	lostResponse := epoch == m.previous && epoch < m.current
	if lostResponse && ownsOnlyAssigned() {
		return nil
	}
	return ErrFencedMemberEpoch
}

// needsNoMember reports whether a commit is accepted without a member id and epoch.
func (c committer) needsNoMember(groupIsEmpty bool) bool {
	if c.generation >= 0 {
		return false
	}
	// An administrator or a standalone consumer may commit only while no member can be consuming. Producers before
	// KIP-447 send no group metadata, whatever the state of the group.
	producerBeforeKIP447 := c.transactional && c.memberID == "" && c.instanceID == nil
	return groupIsEmpty || producerBeforeKIP447
}

// checkCommit validates the epoch of a commit. An earlier epoch is accepted if ownedSinceThen reports that the member
// has had all partitions of the commit since that epoch (KIP-1251).
func (m memberEpochs) checkCommit(c committer, ownedSinceThen func() bool) error {
	stale := ErrStaleMemberEpoch
	switch {
	case m.classic, c.transactional && c.version < 6:
		stale = ErrIllegalGeneration // these clients do not know the newer error
	case !c.transactional && c.version < 9:
		return ErrUnsupportedVersion
	}
	if c.generation == m.current {
		return nil
	}
	earlier := c.generation >= 0 && c.generation < m.current
	if earlier && ownedSinceThen() {
		return nil
	}
	return stale
}

// checkFetch validates the epoch of an OffsetFetch.
func (m memberEpochs) checkFetch(epoch int32) error {
	switch {
	case epoch == m.current:
		return nil
	case m.classic:
		return ErrIllegalGeneration
	}
	return ErrStaleMemberEpoch
}
