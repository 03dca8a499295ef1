package group

import (
	"fmt"
	"time"
)

// errMemberOfUnknownGroup is the response to a running member whose group does not exist here with the member's type. That
// happens after a failover or a restore, which bring a group's offsets but not its members, and if the group was deleted or
// converted while the member was frozen. Clients join again after UNKNOWN_MEMBER_ID. Kafka returns GROUP_ID_NOT_FOUND,
// after which they stop for good.
var errMemberOfUnknownGroup = fmt.Errorf("%w: the coordinator does not know the member's group; join again",
	ErrUnknownMemberID)

// typeOf returns the type of the group with this id, or "" if there is none. Committed offsets alone are a classic group.
func (s *Shard) typeOf(now time.Time, id string) string {
	switch {
	case s.replicated.consumers[id].exists():
		return ConsumerType
	case s.replicated.shares[id].exists():
		return ShareType
	case s.replicated.streams[id].exists():
		return StreamsType
	case s.group(now, id) != nil, s.replicated.hasOffsets(id):
		return ClassicType
	}
	return ""
}

// wrongTypeError rejects a request for a group of the type wanted, whose id belongs to a group of the type actual. The
// protocol has no error code for that, so only the message tells the user what is wrong.
func wrongTypeError(id, actual, wanted string) error {
	if actual == ClassicType {
		actual = "classic consumer"
	}
	return fmt.Errorf("%w: %.200s is not a %s group but a %s group; use another group.id", ErrGroupIDNotFound, id, wanted,
		actual)
}

// notConvertibleError rejects a KIP-848 member that joins a classic group which cannot become a consumer group.
func notConvertibleError(id, reason string) error {
	return fmt.Errorf("%w: %.200s is a classic group that cannot be converted while it has members, because %s; "+
		"set group.protocol=classic, or stop all members first", ErrGroupIDNotFound, id, reason)
}
