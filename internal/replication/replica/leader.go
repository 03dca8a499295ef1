package replica

import (
	"context"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// Leader is a source of replication, like Kafka's LeaderEndPoint: a remote leader or, for a future replica, the local
// replica in any role. It is used by one goroutine. Implementations translate protocol errors to those of package
// partitionstate.
type Leader interface {
	// Fetch long-polls for records at the given positions, which it must not retain. Repeated calls must not starve
	// any partition. Unchanged partitions may be omitted. The error applies to the whole request. Records are valid
	// until the next call or, if any partition is Behind, the one after it. Closing endWait, which may be nil, asks the
	// leader to respond without waiting for records. Canceling ctx abandons the request, and with it the connection.
	Fetch(ctx context.Context, requested []FollowQuery, endWait <-chan struct{}) ([]Followed, error)
	// Offset returns the offset and epoch for LatestTimestamp, EarliestTimestamp, EarliestLocalTimestamp or
	// EarliestPendingUploadTimestamp. Either may be -1 (unknown).
	Offset(ctx context.Context, q FollowQuery, timestamp int64) (partitionstate.OffsetAndEpoch, error)
	// EndOffset returns the largest known epoch <= epoch and its end offset, or -1 for both.
	EndOffset(ctx context.Context, q FollowQuery, epoch int32) (partitionstate.OffsetAndEpoch, error)
	// Close releases the connection, if any.
	Close()
}

// FollowQuery is one partition of a follower's fetch request.
type FollowQuery struct {
	Topic     string
	TopicID   kafka.UUID
	Partition int32
	partitionstate.FollowPosition
	LogStart int64 // log start offset of the follower
	// LastBatch is set until a leader has compared the follower's log with its own by content.
	LastBatch BatchChecksum
	// Backoffs counts the responses that the follower could not apply. A fetch session repeats the leader's offsets only
	// for a query that has changed, so without it the follower could miss a high watermark for good.
	Backoffs int
}

// Followed is one partition of the response to a follower's fetch.
type Followed struct {
	TopicID   kafka.UUID
	Partition int32
	partitionstate.FollowResponse
	DivergingEpoch partitionstate.OffsetAndEpoch // valid if Diverging is set
	HighWatermark  int64                         // the leader's, -1 unknown
	LogStart       int64                         // the leader's, -1 unknown
	Removal        log.Removal                   // the leader's, if the fetch offset is below its end; otherwise zero
	ReliedTo       int64                         // the leader's log.View.ReliedTo, if Records begin below it; otherwise 0
	Records        []byte                        // raw batches; the last may be partial
}

// Behind reports whether the records begin below the leader's high watermark, as for a replica that is catching up.
func (a *Followed) Behind() bool {
	return len(a.Records) >= record.HeaderSize && record.Batch(a.Records).BaseOffset() < a.HighWatermark
}

func (a *Followed) key() kafka.TopicIDPartition {
	return kafka.TopicIDPartition{TopicID: a.TopicID, Partition: a.Partition}
}
