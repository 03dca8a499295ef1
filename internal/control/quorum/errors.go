package quorum

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/control/controller"
)

// Request errors, named after Kafka's. Package server maps them to protocol codes.
var (
	// ErrNotController: this node is not the active controller. If it lost leadership mid-request, the records may
	// still commit.
	ErrNotController = controller.ErrNotController
	// ErrNotLeaderOrFollower: the metadata log's leader is another node.
	ErrNotLeaderOrFollower = errors.New("not the leader of the metadata log")
	// ErrBrokerNotAvailable: this controller has not finished starting, or is stopping.
	ErrBrokerNotAvailable = errors.New("controller is not available")
	// ErrInconsistentClusterID: the request names another cluster.
	ErrInconsistentClusterID = errors.New("request is for another cluster")
	// ErrInvalidRequest: a request field has an invalid value.
	ErrInvalidRequest = errors.New("invalid request")
	// ErrUnknownTopicOrPartition: only __cluster_metadata-0 is served here.
	ErrUnknownTopicOrPartition = errors.New("not the metadata log")
	// ErrSnapshotNotFound: the snapshot does not exist or was deleted.
	ErrSnapshotNotFound = errors.New("snapshot not found")
	// ErrPositionOutOfRange: the position is not inside the snapshot.
	ErrPositionOutOfRange = errors.New("position is not inside the snapshot")
	// ErrClosed: the host was closed.
	ErrClosed = errors.New("quorum host is closed")
)

// FencedLeaderEpochError means that the request's leader epoch is older than the current one.
type FencedLeaderEpochError struct{ Requested, Current int32 }

func (e *FencedLeaderEpochError) Error() string {
	return fmt.Sprintf("leader epoch %d is fenced, it is %d now", e.Requested, e.Current)
}

// UnknownLeaderEpochError means that the request's leader epoch is newer than the current one.
type UnknownLeaderEpochError struct{ Requested, Current int32 }

func (e *UnknownLeaderEpochError) Error() string {
	return fmt.Sprintf("leader epoch %d is not known here, it is %d", e.Requested, e.Current)
}

// PanicError means that a request handler panicked (UNKNOWN_SERVER_ERROR). The metadata is unchanged.
type PanicError struct{ Value any }

func (e *PanicError) Error() string { return fmt.Sprintf("request panicked: %v", e.Value) }

// DiskFullError means that a request expired while the metadata log's disk was full. Err is the context's error.
type DiskFullError struct {
	Dir string
	Err error
}

func (e *DiskFullError) Error() string {
	return fmt.Sprintf("the disk of the metadata log in %s is full; metadata changes resume when space is freed: %v",
		e.Dir, e.Err)
}

func (e *DiskFullError) Unwrap() error { return e.Err }
