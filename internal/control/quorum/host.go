// Package quorum replicates the metadata log with etcd raft, runs the controller on it, and serves it to observers over
// Kafka's Fetch and FetchSnapshot APIs. Start with [Core.Turn]; mapping.go describes how raft entries are stored as
// Kafka batches.
//
// Invariants: term, vote and entries are durable before any message that depends on them is sent. A write completes
// only after it commits, and a read only after a majority confirms leadership. Observers see only committed batches. A
// voter is identified by node and directory ID, so a wiped disk never votes as its predecessor.
//
// One goroutine, the [Host]'s event loop, owns raft and the controller. Log views, committed images and [Status] may be
// read from any goroutine. PeerTransport.mu is acquired before the lock of a sendQueue or statusBoard.mu; those,
// observers.mu and heartbeatRepeater.mu are leaf locks.
package quorum

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Config is the part of the node's settings that concerns the quorum. Zero fields take Kafka's defaults.
type Config struct {
	SegmentBytes int32         // metadata.log.segment.bytes
	SegmentMs    int64         // metadata.log.segment.ms
	Snapshots    SnapshotRules // when to snapshot, and how much to keep
	// ElectionTimeout is controller.quorum.election.timeout.ms. A follower campaigns after one to two times this
	// interval without contact from a leader.
	ElectionTimeout time.Duration
}

// complete returns c with defaults in its zero fields.
func (c Config) complete() Config {
	defaults := config.Defaults()
	c.SegmentBytes = cmp.Or(c.SegmentBytes, int32(defaults.Int(config.MetadataLogSegmentBytes)))
	c.SegmentMs = cmp.Or(c.SegmentMs, defaults.Long(config.MetadataLogSegmentMs))
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, defaults.Duration(config.ControllerQuorumElectionTimeoutMs))
	c.Snapshots = c.Snapshots.complete()
	return c
}

// Options configures a Host or Core. FS, Dir, Identity and Controller.Rand are required.
type Options struct {
	FS       vfs.FS
	Dir      string // the metadata directory; the log lies in its __cluster_metadata-0
	Identity Identity
	// Controller configures the hosted controller.
	Controller controller.Options
	Config     Config
	// Endpoints are this node's advertised controller listeners. SetEndpoints changes them.
	Endpoints []metadata.VoterEndpoint
	// Transport reaches the other voters; nil if there are none.
	Transport Transport
	// ErrorCode maps errors to protocol error codes.
	ErrorCode func(error) int16
	// OnDiskFull, if set, is called on the event loop when the metadata disk fills up. It must not block.
	OnDiskFull func()
	// Pause sleeps between retries on a full disk and returns false to give up. Host supplies a default; for a Core,
	// nil makes a full disk fatal.
	Pause func(time.Duration) bool
	// Background runs a snapshot write, whose result SnapshotWritten collects. The default starts a goroutine.
	Background func(work func())
	Now        func() time.Time // nil: time.Now
	Logger     *slog.Logger     // nil: slog.Default()
	Ledger     *events.Ledger   // nil: events are only logged
}

const (
	// ticksPerElection is how many of raft's ticks make an election timeout.
	ticksPerElection = 10
	// maxBatchBytes is the largest batch of the metadata log.
	maxBatchBytes = 8 << 20
	// queueLength is the number of queued requests at which Do blocks.
	queueLength = 1024
	// groupLimit is how many queued requests share one write to disk.
	groupLimit = 256
)

// Host runs a Core on its own goroutine, in real time.
type Host struct {
	core *Core

	queue  chan *request
	posts  chan func() error
	stop   chan struct{}
	done   chan struct{}
	start  sync.Once // used by Start, or by a Close that comes first
	once   sync.Once // closes stop
	failed error     // the loop's error; read it only after done is closed
}

// request is a Request with a blocked caller.
type request struct {
	Request
	ctx   context.Context // the caller's context
	reply any
	err   error
	done  chan struct{}
}

func newRequest(
	ctx context.Context, fn func(c *controller.Controller, now time.Time, nextOffset int64) (controller.Result, error),
) *request {
	r := &request{ctx: ctx, done: make(chan struct{})}
	r.Request = Request{Run: fn, Done: func(reply any, err error) {
		r.reply, r.err = reply, err
		close(r.done)
	}}
	return r
}

// Open recovers the voter's state, log and latest snapshot. It fails with ErrNotFormatted, *ForeignDiskError,
// *CorruptStateError or *LostEntriesError if the directory is unusable. The Host is idle until Start.
func Open(o Options) (*Host, error) {
	h := &Host{
		queue: make(chan *request, queueLength), posts: make(chan func() error),
		stop: make(chan struct{}), done: make(chan struct{}),
	}
	if o.Pause == nil {
		o.Pause = h.pause
	}
	var err error
	h.core, err = OpenCore(o)
	if err != nil {
		return nil, err
	}
	return h, nil
}

// pause sleeps for d. It returns false if the host is stopped first.
func (h *Host) pause(d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-h.stop:
		return false
	case <-timer.C:
		return true
	}
}

// Start starts the event loop. A sole voter becomes leader before it handles the first request.
func (h *Host) Start() { h.start.Do(func() { go h.loop() }) }

// Close stops the host permanently and closes the log. Pending requests fail with ErrNotController and fetches with
// ErrBrokerNotAvailable. It returns any error from running or closing.
func (h *Host) Close() error {
	h.once.Do(func() { close(h.stop) })
	h.start.Do(func() {
		// The loop was never started, and now cannot be. Do its cleanup here.
		h.failed = h.core.Close(nil)
		close(h.done)
	})
	<-h.done
	return h.failed
}

// Done returns a channel that is closed when the host stops, after Close or a storage failure; see Err.
func (h *Host) Done() <-chan struct{} { return h.done }

// Err returns the error that stopped the host, or nil.
func (h *Host) Err() error {
	if !chans.IsClosed(h.done) {
		return nil
	}
	return h.failed
}

// Status returns the current quorum status.
func (h *Host) Status() *Status { return h.core.Status() }

// LeaderAndEpoch returns the leader's node ID (-1 if unknown) and epoch.
func (h *Host) LeaderAndEpoch() (leaderID, leaderEpoch int32) {
	s := h.core.Status()
	return s.LeaderID, s.LeaderEpoch
}

// Committed returns the latest committed image, which reflects every successful Do.
func (h *Host) Committed() *metadata.Image { return h.core.Committed() }

// WaitActive blocks until this node is the active controller. It fails if ctx is done or the host stops.
func (h *Host) WaitActive(ctx context.Context) error {
	return h.waitFor(ctx, func(s *Status) bool { return s.Active })
}

// WaitLed blocks until a leader is known. It fails if ctx is done or the host stops.
func (h *Host) WaitLed(ctx context.Context) error {
	return h.waitFor(ctx, func(s *Status) bool { return s.LeaderID >= 0 })
}

func (h *Host) waitFor(ctx context.Context, met func(*Status) bool) error {
	for {
		s := h.core.Status()
		if met(s) {
			return nil
		}
		select {
		case <-s.Changed():
		case <-ctx.Done():
			return ctx.Err()
		case <-h.done:
			return errors.Join(ErrClosed, h.failed)
		}
	}
}

// SetEndpoints sets this node's advertised controller listeners.
func (h *Host) SetEndpoints(endpoints []metadata.VoterEndpoint) error {
	return h.post(func() error {
		h.core.setEndpoints(endpoints)
		return nil
	})
}

// KRaftVersion is the finalized kraft.version: 1 if the log continues that of a dynamic quorum of Apache Kafka, else 0.
// It is safe for concurrent use.
func (h *Host) KRaftVersion() int16 { return int16(h.core.kraftVersion.Load()) }

// Do runs fn on the event loop, appends its records starting at nextOffset, and returns its reply once they commit. If
// there are no records, it waits for all earlier ones and for a majority to confirm leadership, so reads are never
// stale. fn must not retain the controller.
//
// The error is fn's, the result's, ErrNotController or ctx's. After the last two, the records may still commit.
func (h *Host) Do(
	ctx context.Context, fn func(c *controller.Controller, now time.Time, nextOffset int64) (controller.Result, error),
) (any, error) {
	r := newRequest(ctx, fn)
	select {
	case h.queue <- r:
	case <-ctx.Done():
		return nil, h.contextError(ctx)
	case <-h.done:
		return nil, ErrNotController
	}
	select {
	case <-r.done:
		return r.reply, r.err
	case <-ctx.Done():
		return nil, h.contextError(ctx)
	case <-h.done:
		// If both channels are ready, select picks either. A request that has completed must not be reported as failed.
		select {
		case <-r.done:
			return r.reply, r.err
		default:
			return nil, ErrNotController
		}
	}
}

// contextError returns ctx's error, wrapped in a DiskFullError if the disk is full.
func (h *Host) contextError(ctx context.Context) error {
	if h.core.full.Load() {
		return &DiskFullError{Dir: h.core.o.Dir, Err: ctx.Err()}
	}
	return ctx.Err()
}

// Fetch handles a metadata log Fetch received on the named listener, waiting up to MaxWaitMillis. It is safe for
// concurrent use.
func (h *Host) Fetch(ctx context.Context, req *kmsg.FetchRequest, listener string) *kmsg.FetchResponse {
	return h.core.observers.fetch(ctx, req, listener)
}

// FetchSnapshot handles a FetchSnapshot received on the named listener (KIP-630). It is safe for concurrent use.
func (h *Host) FetchSnapshot(req *kmsg.FetchSnapshotRequest, listener string) *kmsg.FetchSnapshotResponse {
	return h.core.observers.fetchSnapshot(req, listener)
}

// post hands f to the event loop without waiting for it to finish. An error from f stops the host.
func (h *Host) post(f func() error) error { return h.postWithin(context.Background(), f) }

// postWithin is like post but gives up when ctx is done. A full disk can block the event loop indefinitely.
func (h *Host) postWithin(ctx context.Context, f func() error) error {
	select {
	case h.posts <- f:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-h.done:
		return ErrClosed
	}
}

// loop runs the event loop, then fails the queued requests and closes the Core.
func (h *Host) loop() {
	defer close(h.done)
	ended := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() { h.watchHeartbeats(ended) })
	err := h.run()
	close(ended)
	watching.Wait()
	h.core.Abandon()
	h.failQueued()
	if err != nil {
		h.core.log.Error("metadata quorum failed; stopping", "error", err)
	}
	h.failed = h.core.Close(err)
}

// failQueued fails the requests that the event loop has not taken from the queue.
func (h *Host) failQueued() {
	for {
		select {
		case r := <-h.queue:
			r.Done(nil, ErrNotController)
		default:
			return
		}
	}
}

// run turns the Core after each input and at each deadline. It returns nil after Close, or the error that stops the
// voter.
func (h *Host) run() error {
	if err := h.core.Begin(); err != nil {
		return err
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		timer.Reset(max(0, h.core.Deadline().Sub(h.core.o.Now())))
		var requests []*Request
		select {
		case <-h.stop:
			return nil
		case f := <-h.posts:
			if err := f(); err != nil {
				return err
			}
		case r := <-h.queue:
			requests = h.collect(r)
		case f := <-h.core.snapshotter.finished:
			if err := h.core.snapshotFinished(f); err != nil {
				return err
			}
		case <-timer.C:
			// Handle queued requests before timers, so that a broker with a queued heartbeat is not fenced.
			select {
			case r := <-h.queue:
				requests = h.collect(r)
			default:
			}
		}
		if err := h.core.Turn(requests); err != nil {
			return err
		}
	}
}

// collect batches first with the requests already queued, up to groupLimit.
func (h *Host) collect(first *request) []*Request {
	var requests []*Request
	for r := first; ; {
		if err := r.ctx.Err(); err != nil {
			r.Done(nil, err) // the caller already saw a failure, so do not apply it
		} else {
			requests = append(requests, &r.Request)
		}
		if len(requests) == groupLimit {
			// The rest waits for the next turn, so that raft's ticks and messages are not held up.
			return requests
		}
		select {
		case r = <-h.queue:
		default:
			return requests
		}
	}
}
