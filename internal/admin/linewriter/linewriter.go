// Package linewriter produces one record for each line of an input, and accounts for every line: however the work
// ends, a line is written, not written, or unknown.
//
// One goroutine reads and sends, and Writer.Run collects the results in the order of the lines. After a failure or an
// interrupt, no more lines are read, but the records that the client has accepted get some time to complete. On a
// healthy cluster, the written lines of an interrupted input therefore have no gaps. No locks are nested.
package linewriter

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxPending limits the lines whose result has not been collected.
const maxPending = 100_000

// ErrTimeout means that a record was retried for Writer.Timeout without success.
var ErrTimeout = errors.New("no broker has acknowledged the record")

// InputError is the error of a line that could not be read or converted.
type InputError struct{ error }

func (e InputError) Unwrap() error { return e.error }

// RecordError is the failure of a record that was handed to the client. A broker rejects whole batches, so several lines
// can share an error. Line is the first of them or, if the batch was too large, the line with the largest record.
type RecordError struct {
	Line int64
	// Bytes is the RecordSize of that line's record.
	Bytes int
	Err   error
}

func (e RecordError) Error() string { return e.Err.Error() }
func (e RecordError) Unwrap() error { return e.Err }

// IsTooLarge reports whether the batch was rejected for its size.
func (e RecordError) IsTooLarge() bool {
	return errors.Is(e.Err, kerr.MessageTooLarge) || errors.Is(e.Err, kerr.RecordListTooLarge)
}

// RecordSize returns the bytes of a record's key, value and headers.
func RecordSize(record *kgo.Record) int {
	size := len(record.Key) + len(record.Value)
	for _, h := range record.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

// Range is the lines from First to Last, both included. The first line of an input is 1.
type Range struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
}

// Lines is a set of lines, as ascending ranges.
type Lines []Range

func (l *Lines) add(line int64) {
	if last := len(*l) - 1; last >= 0 && (*l)[last].Last == line-1 {
		(*l)[last].Last = line
		return
	}
	*l = append(*l, Range{line, line})
}

// Count returns the number of lines.
func (l Lines) Count() (count int64) {
	for _, r := range l {
		count += r.Last - r.First + 1
	}
	return count
}

// Report says what has become of each line.
type Report struct {
	// Written lines were acknowledged, or with acks=0 were sent.
	Written Lines `json:"written"`
	// Unknown lines may have reached a broker, but got no final response.
	Unknown Lines `json:"unknown"`
	// NotWritten lines were rejected or never sent. They all come before NotWrittenFrom.
	NotWritten Lines `json:"notWritten"`
	// NotWrittenFrom is the line from which on nothing was written. It may be beyond the end of the input.
	NotWrittenFrom int64 `json:"notWrittenFrom"`
}

// Writer writes one input.
type Writer struct {
	// Timeout is how long the oldest pending record may be retried. The client's own RecordDeliveryTimeout must not be
	// set: it counts from a record's timestamp, and so rejects the copy of an old record at once.
	Timeout time.Duration
	// Grace is how long pending records may take after a failure or an interrupt.
	Grace time.Duration
	// OnWritten gets the topic, partition and offset of each written record, in the order of the lines.
	OnWritten func(*kgo.Record)

	traffic traffic
	pending chan *pendingLine
	failure RecordError // the line to blame for ending the work; its Err is nil if there is none

	sending  sync.Mutex // held while a line is handed to the client, and guards the fields below
	ended    bool       // pending is closed
	endCause error      // nil if the whole input was read
}

type pendingLine struct {
	done   chan struct{} // closed once the other fields are set
	record *kgo.Record
	bytes  int
	err    error
}

// ClientOptions returns the options that the client of Run needs.
func (w *Writer) ClientOptions() []kgo.Opt {
	return []kgo.Opt{kgo.WithHooks(&w.traffic), kgo.MaxBufferedRecords(maxPending)}
}

// Run writes the records that next returns until io.EOF, and closes the client. The error is an InputError, ErrTimeout,
// a RecordError, or the cause of ctx. A call of next that blocks can outlast Run.
func (w *Writer) Run(ctx context.Context, client *kgo.Client, next func() (*kgo.Record, error)) (Report, error) {
	ctx, stop := context.WithCancelCause(ctx)
	w.pending = make(chan *pendingLine, maxPending)
	go w.sendAll(ctx, stop, client, next)

	collected, closed := make(chan struct{}), make(chan struct{})
	context.AfterFunc(ctx, func() { w.endInput(context.Cause(ctx)) })
	context.AfterFunc(ctx, func() {
		if w.traffic.mayHaveSent() {
			select {
			case <-collected:
			case <-time.After(w.Grace):
			}
		}
		client.Close()
		close(closed)
	})
	report, complete := w.collect(ctx, stop, closed)
	close(collected)
	stop(nil)
	<-closed
	if w.failure.Err != nil {
		return report, w.failure
	}
	if !complete {
		return report, context.Cause(ctx)
	}
	return report, w.endCause
}

func (w *Writer) sendAll(
	ctx context.Context, stop context.CancelCauseFunc, client *kgo.Client, next func() (*kgo.Record, error),
) {
	for number := int64(1); ; number++ {
		record, err := next()
		switch {
		case ctx.Err() != nil:
			return // Ctrl-C also ends the program that writes the input, whose last line may be cut short
		case err == io.EOF:
			w.endInput(nil)
			return
		case err != nil:
			w.endInput(InputError{fmt.Errorf("line %d: %w", number, err)})
			return
		}
		w.send(stop, client, record)
	}
}

func (w *Writer) send(stop context.CancelCauseFunc, client *kgo.Client, record *kgo.Record) {
	w.sending.Lock()
	defer w.sending.Unlock()
	if w.ended {
		return
	}
	line := &pendingLine{done: make(chan struct{}), bytes: RecordSize(record)}
	w.pending <- line
	// Cancelling the record would hide whether it was written. Closing the client ends it instead.
	client.Produce(context.Background(), record, func(_ *kgo.Record, err error) {
		// The line may wait behind a stalled partition, and no longer counts against the client's memory limit.
		line.record = &kgo.Record{Topic: record.Topic, Partition: record.Partition, Offset: record.Offset}
		line.err = err
		close(line.done)
		// Stopping closes the client. If that came first, collect could take this line for one that the closing has ended.
		if err != nil {
			stop(err)
		}
	})
}

func (w *Writer) endInput(cause error) {
	w.sending.Lock()
	defer w.sending.Unlock()
	if !w.ended {
		w.ended, w.endCause = true, cause
		close(w.pending)
	}
}

// collect waits for the result of each line that was sent, and reports whether all of them were written.
func (w *Writer) collect(
	ctx context.Context, stop context.CancelCauseFunc, closed <-chan struct{},
) (report Report, complete bool) {
	report = Report{Written: Lines{}, Unknown: Lines{}, NotWritten: Lines{}}
	number := int64(0)
	for line := range w.pending {
		number++
		err := w.await(line, stop, closed)
		if err != nil {
			stop(err) // the client's callback may not have stopped the work yet
		}
		hasEndedWork := err != nil && errors.Is(err, context.Cause(ctx))
		isLikelierCause := w.failure.Err == nil || (w.failure.IsTooLarge() && line.bytes > w.failure.Bytes)
		if hasEndedWork && isLikelierCause {
			w.failure = RecordError{Line: number, Bytes: line.bytes, Err: err}
		}
		switch {
		case err == nil:
			report.Written.add(number)
			w.OnWritten(line.record)
		case w.traffic.provesNotWritten(err):
			report.NotWritten.add(number)
		default:
			report.Unknown.add(number)
		}
	}
	report.NotWrittenFrom = number + 1
	if last := len(report.NotWritten) - 1; last >= 0 && report.NotWritten[last].Last == number {
		report.NotWrittenFrom = report.NotWritten[last].First
		report.NotWritten = report.NotWritten[:last]
	}
	return report, report.Written.Count() == number
}

func (w *Writer) await(line *pendingLine, stop context.CancelCauseFunc, closed <-chan struct{}) error {
	select {
	case <-line.done:
		return line.err
	default:
	}
	timeout := time.AfterFunc(w.Timeout, func() { stop(fmt.Errorf("%w within %v", ErrTimeout, w.Timeout)) })
	defer timeout.Stop()
	select {
	case <-line.done:
	case <-closed:
	}
	// The line's own failure may have closed the client, so both channels can be ready.
	select {
	case <-line.done:
		return line.err
	default:
		return kgo.ErrClientClosed
	}
}

// traffic observes a client through its hooks, to tell a record that was not written from one whose fate is unknown.
type traffic struct {
	partitioned  atomic.Bool // the client has found the topic
	connected    atomic.Bool // to an advertised address; records are never sent over a bootstrap connection
	lostResponse atomic.Bool // of a Produce request
}

func (t *traffic) OnProduceRecordPartitioned(*kgo.Record, int32) { t.partitioned.Store(true) }

func (t *traffic) OnBrokerConnect(broker kgo.BrokerMetadata, _ time.Duration, _ net.Conn, err error) {
	if err == nil && broker.NodeID >= 0 {
		t.connected.Store(true)
	}
}

func (t *traffic) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, exchange kgo.BrokerE2E) {
	if key == kmsg.Produce.Int16() && exchange.Err() != nil {
		t.lostResponse.Store(true)
	}
}

func (t *traffic) mayHaveSent() bool { return t.partitioned.Load() && t.connected.Load() }

// rejections are the errors that a broker returns before it appends a batch, and that the client does not retry.
var rejections = []*kerr.Error{
	kerr.MessageTooLarge, kerr.RecordListTooLarge, kerr.InvalidRecord, kerr.InvalidTimestamp, kerr.CorruptMessage,
	kerr.InvalidTopicException, kerr.PolicyViolation, kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed,
	kerr.UnsupportedCompressionType,
}

func (t *traffic) provesNotWritten(err error) bool {
	if !t.mayHaveSent() || IsNoSuchPartition(err) {
		return true
	}
	// After a lost response, the rejected request may be the retry of a request that was written.
	code, _ := errors.AsType[*kerr.Error](err)
	return slices.Contains(rejections, code) && !t.lostResponse.Load()
}

// IsNoSuchPartition reports whether the client has rejected a record because its topic lacks the chosen partition.
func IsNoSuchPartition(err error) bool { return strings.Contains(err.Error(), "partitioning choice") }
