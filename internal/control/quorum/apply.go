package quorum

import (
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime/debug"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/record"
)

// machine connects the controller to the metadata log. A standby replays committed entries; the active controller
// replays its own records as it proposes them.
//
// Invariant: the controller has replayed all offsets below replayed. That is the end of the proposed entries while
// active, and of the applied entries otherwise.
type machine struct {
	controller *controller.Controller
	node       *node
	log        *slog.Logger
	image      atomic.Pointer[metadata.Image] // newest committed image, for readers
	bootstrap  Bootstrap                      // of a new cluster

	replayed int64
	// active is set on a leader that has applied all entries of earlier terms. The following fields are valid only
	// then.
	active    bool
	term      uint64 // term of activation
	lastIndex uint64 // raft index of the last replayed entry
	proposed  int    // entries proposed since the last drain
	begun     uint64 // index of the last activation entry

	// waiting holds pending writes and reading holds pending reads, both in index order.
	waiting, reading []waiter
	readSeq          uint64 // sequence number of the last ReadIndex request
}

// waiter is a request that completes when index is committed. A request without records also needs a later ReadIndex
// confirmation, because the leader may have been deposed without knowing.
type waiter struct {
	index   uint64
	readSeq uint64 // ReadIndex request to wait for, or 0
	r       *Request
	result  controller.Result
	err     error
}

func newMachine(c *controller.Controller, n *node, bootstrap Bootstrap, logger *slog.Logger) *machine {
	m := &machine{controller: c, node: n, bootstrap: bootstrap, log: logger}
	m.publish()
	return m
}

// load initializes the controller from the snapshot at the given position.
func (m *machine) load(fsys vfs.FS, dir string, at position) error {
	if at.EndOffset > 0 {
		img, err := readImage(fsys, filepath.Join(dir, at.snapshotID().file()), at)
		if err != nil {
			return err
		}
		m.controller.Load(img)
	}
	m.replayed = at.EndOffset
	m.publish()
	return nil
}

// readImage reads a snapshot into an image.
func readImage(fsys vfs.FS, name string, at position) (*metadata.Image, error) {
	delta := metadata.NewDelta(metadata.EmptyImage())
	err := readSnapshot(fsys, name, func(value []byte) error {
		rec, _, err := metadata.DecodeRecord(value)
		if err != nil {
			return err
		}
		return delta.Replay(rec, at.EndOffset-1)
	})
	if err != nil {
		return nil, err
	}
	return delta.Apply(at.EndOffset-1, int32(at.Term)), nil
}

// publish makes the latest committed image visible to readers.
func (m *machine) publish() { m.image.Store(m.controller.Committed()) }

// known reports whether the high watermark is known. A leader must first commit an entry of its own term.
func (m *machine) known() bool {
	if !m.node.leading() {
		return m.node.applied.EndOffset > 0
	}
	return m.node.applied.Term == m.node.term
}

// apply replays a committed entry, unless it was replayed when proposed, and completes its waiters.
func (m *machine) apply(c committed) error {
	if c.Position.EndOffset > m.replayed {
		if err := m.replay(c.Batch); err != nil {
			return err
		}
		// While active, this is an entry that raft itself appended after all proposals.
		m.lastIndex = c.Position.Index
	}
	m.controller.CommittedTo(c.Position.EndOffset)
	// Publish first, so that callers can read their own writes.
	m.publish()
	m.complete(c.Position.Index)
	return nil
}

// replay passes a batch, which must start at m.replayed, to the controller.
func (m *machine) replay(b record.Batch) error {
	if b.BaseOffset() != m.replayed {
		return fmt.Errorf("batch at offset %d to replay, the controller is at %d", b.BaseOffset(), m.replayed)
	}
	recs, err := decodeRecords(b)
	if err != nil {
		return err
	}
	if err := m.controller.Replay(b.BaseOffset(), b.LastOffset(), b.PartitionLeaderEpoch(), recs); err != nil {
		return err
	}
	m.replayed = b.NextOffset()
	return nil
}

func decodeRecords(b record.Batch) ([]metadata.Record, error) {
	if b.IsControl() {
		return nil, nil
	}
	it := record.NewRecordIterator(b, record.Limits{})
	defer it.Close()
	recs := make([]metadata.Record, 0, b.Count())
	for it.Next() {
		rec, _, err := metadata.DecodeRecord(it.Record().Value)
		if err != nil {
			return nil, fmt.Errorf("metadata record at offset %d: %w", b.OffsetOf(it.Record()), err)
		}
		recs = append(recs, rec)
	}
	return recs, it.Err()
}

// complete finishes the requests that wait for entries up to the committed index.
func (m *machine) complete(index uint64) {
	for len(m.waiting) > 0 && m.waiting[0].index <= index {
		m.waiting[0].finish()
		m.waiting = m.waiting[1:]
	}
	m.release(index)
}

// release finishes the confirmed reads up to index.
func (m *machine) release(index uint64) {
	for len(m.reading) > 0 && m.reading[0].index <= index && m.reading[0].readSeq == 0 {
		m.reading[0].finish()
		m.reading = m.reading[1:]
	}
}

// confirmReads issues a ReadIndex request if reads have arrived since the last one.
func (m *machine) confirmReads() error {
	if n := len(m.reading); n == 0 || m.reading[n-1].readSeq <= m.readSeq {
		return nil
	}
	return m.reconfirmReads()
}

// reconfirmReads issues a ReadIndex request for all pending reads. It is also needed after a voter change, when earlier
// requests may never complete.
func (m *machine) reconfirmReads() error {
	if len(m.reading) == 0 {
		return nil
	}
	m.readSeq++
	return m.node.readIndex(m.readSeq)
}

// confirmed handles a majority's confirmation of the given ReadIndex request and all earlier ones.
func (m *machine) confirmed(seq uint64) {
	for i := range m.reading {
		if m.reading[i].readSeq <= seq {
			m.reading[i].readSeq = 0
		}
	}
	m.release(m.node.applied.Index)
}

func (w waiter) finish() {
	switch {
	case w.err != nil:
		w.r.Done(nil, w.err)
	case w.result.Err != nil:
		w.r.Done(w.result.Reply, w.result.Err)
	default:
		w.r.Done(w.result.Reply, nil)
	}
}

// abandon fails all pending requests with ErrNotController. Their records may or may not commit.
func (m *machine) abandon() {
	waiting := append(m.waiting, m.reading...)
	m.waiting, m.reading = nil, nil
	for _, w := range waiting {
		w.r.Done(nil, ErrNotController)
	}
}

// resignIfDeposed deactivates the controller if its term of leadership has ended.
func (m *machine) resignIfDeposed() {
	if m.active && (!m.node.leading() || m.node.term != m.term) {
		m.resign()
	}
}

// resign deactivates the controller and discards uncommitted state. Entries that the next leader commits are replayed
// by apply.
func (m *machine) resign() {
	m.active = false
	m.abandon()
	m.controller.Deactivate()
	m.replayed = m.node.applied.EndOffset
	m.proposed = 0
}

// activate activates the controller once the leader has applied the first entry of its term. It reports whether it did,
// in which case there may be proposals to drain.
func (m *machine) activate(now time.Time) (bool, error) {
	if m.active || !m.node.leading() || m.node.applied.Term != m.node.term {
		return false, nil
	}
	if err := m.catchUp(); err != nil {
		return false, err
	}
	m.active, m.term = true, m.node.term
	m.log.Info("became the active controller", "epoch", m.term, "offset", m.replayed)
	at := controller.At{Now: now, Next: m.replayed}
	err := m.proposeResult(m.controller.Activate(at, m.bootstrap.Level, m.bootstrap.Credentials...), now)
	m.begun = m.lastIndex
	return true, err
}

// serving reports whether the controller is active and its activation records are committed.
func (m *machine) serving() bool { return m.active && m.node.applied.Index >= m.begun }

// catchUp replays the entries that raft itself appended after the controller's proposals.
func (m *machine) catchUp() error {
	s := m.node.store
	m.lastIndex, m.proposed = s.runs.lastIndex(), 0
	if m.replayed == s.runs.nextOffs {
		return nil
	}
	return s.batches(m.replayed, s.runs.nextOffs, scanBytes, func(b record.Batch) (bool, error) {
		return true, m.replay(b.Clone())
	})
}

// verify checks after a drain that the log's offsets match those that the controller replayed.
func (m *machine) verify() error {
	if !m.active || !m.node.leading() || m.node.term != m.term {
		return nil
	}
	if end, ok := m.node.store.runs.offset(m.lastIndex + 1); !ok || end != m.replayed {
		return fmt.Errorf("controller replayed up to offset %d with index %d, in the log that ends at %d", m.replayed,
			m.lastIndex, end)
	}
	return m.catchUp()
}

// handle runs requests in order, each seeing the effects of the previous ones, and queues their responses.
func (m *machine) handle(requests []*Request, now time.Time) error {
	for _, r := range requests {
		result, err := m.compute(r, now)
		if err := m.park(r, result, err, now); err != nil {
			return err
		}
	}
	return nil
}

// park proposes a request's records and queues its response until they commit or leadership is confirmed.
func (m *machine) park(r *Request, result controller.Result, err error, now time.Time) error {
	if err == nil {
		err2 := m.proposeResult(result, now)
		if errors.Is(err2, ErrNotController) {
			r.Done(nil, err2)
			return nil
		}
		var rejected *recordsError
		if errors.As(err2, &rejected) {
			err = rejected
		} else if err2 != nil {
			return err2
		}
	}
	w := waiter{index: m.lastIndex, r: r, result: result, err: err}
	if err == nil && len(result.Records) > 0 {
		m.waiting = append(m.waiting, w)
		return nil
	}
	w.readSeq = m.readSeq + 1
	m.reading = append(m.reading, w)
	return nil
}

// compute runs a request. Requests do not mutate metadata, so a panic fails only that request.
func (m *machine) compute(r *Request, now time.Time) (result controller.Result, err error) {
	defer func() {
		if p := recover(); p != nil {
			m.log.Error("request to the controller panicked", "panic", p, "stack", string(debug.Stack()))
			result, err = controller.Result{}, &PanicError{Value: p}
		}
	}()
	return r.Run(m.controller, now, m.replayed)
}

// nextDeadline returns when tick is next due.
func (m *machine) nextDeadline() (time.Time, bool) { return m.controller.NextDeadline() }

// tick runs up to groupLimit of the controller's due timer tasks.
func (m *machine) tick(now time.Time) error {
	m.controller.Resume(now)
	for range groupLimit {
		at, ok := m.controller.NextDeadline()
		if !ok || at.After(now) {
			return nil
		}
		result := m.controller.Tick(controller.At{Now: now, Next: m.replayed})
		if err := m.proposeResult(result, now); errors.Is(err, ErrNotController) {
			return nil
		} else if err != nil {
			return err
		}
		if f, ok := result.Reply.(controller.Fenced); ok {
			m.log.Info("broker fenced", "broker", f.Broker, "brokerEpoch", f.Epoch, "cause", f.Cause)
		}
	}
	return nil
}

// recordsError means that a result could not be encoded as batches. Nothing was written.
type recordsError struct{ err error }

func (e *recordsError) Error() string { return "records cannot be written: " + e.err.Error() }
func (e *recordsError) Unwrap() error { return e.err }

// proposeResult proposes and replays a result's records. On ErrNotController or *recordsError, nothing was proposed.
func (m *machine) proposeResult(result controller.Result, now time.Time) error {
	batches, err := m.build(result, now)
	if err != nil {
		return &recordsError{err}
	}
	for i, b := range batches {
		err := m.node.propose(m.term, m.lastIndex, b.data, m.proposed)
		var stale *staleProposalError
		if errors.As(err, &stale) || errors.Is(err, raft.ErrProposalDropped) {
			if i > 0 {
				return fmt.Errorf("raft rejected batch %d of an operation after accepting the first: %w", i, err)
			}
			return ErrNotController
		}
		if err != nil {
			return err
		}
		m.lastIndex, m.proposed = m.lastIndex+1, m.proposed+1
		last := m.replayed + int64(len(b.records)) - 1
		if err := m.controller.Replay(m.replayed, last, int32(m.term), b.records); err != nil {
			return err
		}
		m.replayed = last + 1
	}
	return nil
}

// built is one batch and the records in it.
type built struct {
	data    []byte
	records []metadata.Record
}

// build encodes a result's records in as few batches as possible, and in exactly one if it is atomic.
func (m *machine) build(result controller.Result, now time.Time) ([]built, error) {
	if len(result.Records) == 0 {
		return nil, nil
	}
	level := m.controller.Image().MetadataVersion()
	timestamp := now.UnixMilli()
	var out []built
	b, first := record.NewBuilder(record.BuilderOptions{}), 0
	for i, rec := range result.Records {
		value, err := metadata.AppendRecord(nil, rec, level.RecordVersion(rec))
		if err != nil {
			return nil, err
		}
		full := b.Count() == controller.MaxRecordsPerRequest || b.SizeWith(nil, value, nil) > maxBatchBytes
		if full && result.Atomic && b.SizeWith(nil, value, nil) > maxBatchBytes {
			return nil, fmt.Errorf("%d records that must be one batch are larger than %d bytes", len(result.Records),
				maxBatchBytes)
		}
		if full && !result.Atomic && b.Count() > 0 {
			out = append(out, built{b.Bytes(), result.Records[first:i]})
			b, first = record.NewBuilder(record.BuilderOptions{}), i
		}
		if err := b.Append(timestamp, nil, value, nil); err != nil {
			return nil, err
		}
	}
	return append(out, built{b.Bytes(), result.Records[first:]}), nil
}
