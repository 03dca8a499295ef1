package timeline

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/telemetry/events"
)

// Errors common to all coordinators, named after Kafka's error codes.
var (
	ErrCoordinatorNotAvailable = errors.New("coordinator not available")
	ErrNotCoordinator          = errors.New("not coordinator")
	ErrUnknownServer           = errors.New("unknown server error")
)

// A ReplyTo is an opaque handle of a request that awaits its response. A shard replies to each handle exactly once.
type ReplyTo uint64

// A Connection describes where a client's request has arrived. It is zero for a request of a broker.
type Connection struct {
	// ID is higher for a connection that was accepted later.
	ID uint64
	// MayNotRetry is set if the client may fail, instead of sending the request again, when the connection is closed.
	MayNotRetry bool
}

// A Reply is a response addressed to one request.
type Reply struct {
	To       ReplyTo
	Response Response
	// AfterCommit delays the reply until the high watermark passes the effects' last record or, if there is none, all
	// records so far. If the write fails, Response.Failed is sent instead.
	AfterCommit bool
}

// A Response is the version-independent content of a reply.
type Response interface {
	// Failed returns the response to send if the request's records could not be committed.
	Failed(err error) Response
}

// Rejecting is a Response to an application that can tell the application to stop, or to start again.
type Rejecting interface {
	// Rejection returns the error of the response, the first if it has several, or nil.
	Rejection() error
}

// A WriteID identifies a write whose outcome affects unreplicated state. The runtime passes it to Finish once.
type WriteID uint64

// Effects is the output of one event. The runtime appends and replays the records, then sends the replies. R is the
// shard's record type. The zero value has no effect.
type Effects[R any] struct {
	Records []R
	// If HasProducer is set, the records form one transactional batch with this producer id and epoch.
	ProducerID    int64
	ProducerEpoch int16
	HasProducer   bool
	// Guard is the verification guard of a transactional batch (KIP-890). The runtime sets it.
	Guard any
	// Splittable allows the records to span several batches. Otherwise they are written atomically.
	Splittable bool
	Replies    []Reply
	// Write, if not 0, must be passed to Finish when the records commit or fail.
	Write WriteID
	// Background, if not nil, is slow work that does not access the shard. The runtime runs it on another goroutine and
	// delivers the result as an event. It must return a partial result promptly when ctx ends.
	Background func(ctx context.Context) any
	// Notes are events for the ledger. They are recorded without waiting for the records to commit.
	Notes []events.Entry
}

// Append adds records.
func (fx *Effects[R]) Append(recs ...R) { fx.Records = append(fx.Records, recs...) }

// Reply adds a reply that is sent immediately.
func (fx *Effects[R]) Reply(to ReplyTo, r Response) {
	fx.Replies = append(fx.Replies, Reply{To: to, Response: r})
}

// ReplyAfterCommit adds a reply that is sent once the records are committed.
func (fx *Effects[R]) ReplyAfterCommit(to ReplyTo, r Response) {
	fx.Replies = append(fx.Replies, Reply{To: to, Response: r, AfterCommit: true})
}
