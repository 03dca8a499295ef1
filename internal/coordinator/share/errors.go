package share

import "errors"

// Errors of the state machines. Compare them with errors.Is; package server maps them to codes.
var (
	ErrInvalidRequest     = errors.New("invalid request")
	ErrInvalidRecordState = errors.New("invalid record state")
	ErrFencedLeaderEpoch  = errors.New("the share partition has a leader with a newer epoch")
	ErrFencedStateEpoch   = errors.New("the state of the share partition was reset")
	ErrUnknownPartition   = errors.New("unknown topic or partition")
	ErrUninitialized      = errors.New("the share partition is not initialized: no member was assigned to it")
	ErrStateLimit         = errors.New("the share coordinator has no room for the state; raise " +
		"group.coordinator.max.bytes, or max.message.bytes of __share_group_state")
)
