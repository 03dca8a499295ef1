package coordinator

import (
	"github.com/stelelog/stele/internal/protocol/record"
)

// Partition is the log under a shard: a partition of an internal topic that this broker leads. Production wraps
// *replica.Partition; tests use memory.
type Partition interface {
	// Append writes one batch as the leader of leaderEpoch, whose base offset must
	// become expectedEnd. It returns once the batch is in the local log.
	Append(batch record.Batch, leaderEpoch int32, expectedEnd int64, opts AppendOptions) error
	// Guard starts the verification of a transactional offset commit; see replica.Partition.GuardTxnOffsets. It returns
	// nil if no verification is needed. v2 is set for transaction.version 2 producers.
	Guard(producerID int64, producerEpoch int16, v2 bool) (TxnGuard, error)
	// Scan calls fn with every batch from the log start to the log end, and
	// returns that end. It fails at a batch with a wrong checksum.
	Scan(fn func(record.Batch) error) (end int64, err error)
	// HighWatermark returns the high watermark, or -1 after leadership is lost.
	HighWatermark() int64
	// Watch calls wake, from any goroutine and without blocking it, whenever the
	// high watermark may have moved or the leadership ended, until stop is called.
	Watch(wake func()) (stop func())
	// MaxBatchBytes returns the topic's maximum batch size.
	MaxBatchBytes() int
}

// TxnGuard is an opaque verification token that Guard returns and Append checks.
type TxnGuard any

// AppendOptions holds the options of a transactional append.
type AppendOptions struct {
	Guard TxnGuard
	TxnV2 bool // a marker of transaction.version 2
}
