package tier

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
)

// State is what a replica needs to continue a log at Remote.End; see log.Log.StartAfterRemote.
type State struct {
	Remote log.Remote
	// Producers is the producer snapshot at Remote.End.
	Producers []byte
	// Replaced says what happens to the replica's local records.
	Replaced log.Disposal
	// aborted has the aborted transactions among those open at Remote.End. It is nil if their outcomes are lost.
	aborted []AbortedTxn
	// undecided has those whose outcome was not known at the upload.
	undecided []UndecidedTxn
}

// StateFrom reads the manifest and returns the state at the first segment boundary at or above offset. The caller must
// verify that its source has the same leader epoch at Remote.End-1. The replica's own records are compared with the
// remote log, unless they are below logStart, the source's log start offset.
func (p *Partition) StateFrom(ctx context.Context, logStart, offset int64) (*State, error) {
	m, _, err := p.m.readManifest(ctx, p.id)
	if err != nil {
		return nil, err
	}
	if offset <= m.LogStart || offset > m.End() {
		// The state at an offset comes from the object that has the record before it.
		return nil, fmt.Errorf("the remote log has offsets %d to %d, but offset %d is needed", m.LogStart, m.End()-1,
			offset-1)
	}
	s, err := p.m.bucket.stateFrom(ctx, p.id, m, offset)
	if err != nil {
		return nil, err
	}
	s.Replaced, err = p.disposalOfLocal(ctx, m, logStart)
	if isConflict(err) {
		// The leader decides the history, and has verified the remote one. The local records are kept for the grace
		// period.
		s.Replaced = log.Discard
		return s, nil
	}
	return s, err
}

// disposalOfLocal compares all local records from offset from on with the remote log that is about to replace them.
// They may be deleted only if it has them all. It returns *ConflictError if it has others.
func (p *Partition) disposalOfLocal(ctx context.Context, m *Manifest, from int64) (log.Disposal, error) {
	_, _, v := p.replica.State()
	local := offsetRange{max(from, v.LocalLogStartOffset), v.EndOffset}
	v.Release()
	if local.empty() {
		return log.Delete, nil
	}
	err := p.compare(ctx, m, local, checkObjects)
	if damage, ok := errors.AsType[*Damage](err); ok && damage.Object != "" {
		// The object was expected to be there, unlike one of offsets that were given up, so it needs a repair.
		p.suspect(*damage)
	}
	partlyCompared := err == nil && local.from < m.LogStart
	if inconclusive(err) || partlyCompared {
		// The local records may be the only copy, so they are kept for the grace period (P13).
		return log.Discard, nil
	}
	return log.Delete, err
}

// stateFrom returns the state at the first offset, at or above offset, for which m has the producer state.
func (b Bucket) stateFrom(ctx context.Context, p kafka.TopicIDPartition, m *Manifest, offset int64) (*State, error) {
	read := func(page Entry) ([]Entry, error) { return b.Page(ctx, p, page) }
	e, err := m.find(offset-1, read)
	// The trailer of a partial entry has the producer state of another offset. Only for the last entry does the
	// manifest have the right one.
	for err == nil && e.Partial && e.End < m.End() {
		e, err = m.find(e.End, read)
	}
	if err != nil {
		return nil, err
	}
	s := &State{Remote: m.remote(), Producers: m.Producers}
	s.Remote.End = e.End
	s.Remote.Epochs = s.Remote.Epochs.TruncateFromEnd(e.End)
	if !e.Lost() {
		t, err := b.Trailer(ctx, p, e)
		if err != nil {
			return nil, err
		}
		s.aborted = append([]AbortedTxn{}, t.Aborted...) // not nil, even if it is empty
		s.aborted = append(s.aborted, m.AbortedByRestore...)
		s.undecided = t.Undecided
		// An entry of a rebuilt manifest is also partial if only the start of its object has been deleted.
		if !e.Partial || t.End == e.End {
			s.Producers = t.Producers
		}
	}
	if _, err := producer.ParseSnapshot(s.Producers); err != nil {
		return nil, fmt.Errorf("%w: producer state at offset %d: %w", ErrCorrupt, e.End, err)
	}
	return s, nil
}

// isUndecided reports whether the transaction that a producer has open at Remote.End may still be in progress.
func (s *State) isUndecided(producerID int64) bool {
	return undecidedAt(s.undecided, producerID, s.Remote.End) && !abortedAt(s.aborted, producerID, s.Remote.End)
}

// markers returns a marker for each transaction that is open at Remote.End. It is an abort marker unless the transaction
// is known to have been committed.
func (s *State) markers() (all []record.EndTxnMarker) {
	table, _ := producer.ParseSnapshot(s.Producers) // validated by stateFrom
	for _, open := range table.Open {
		writer := table.ByID[open.ProducerID]
		// Committing a transaction whose outcome is unknown could expose records that were aborted.
		outcomeUnknown := s.aborted == nil || s.isUndecided(open.ProducerID)
		aborted := outcomeUnknown || abortedAt(s.aborted, open.ProducerID, s.Remote.End)
		all = append(all, record.EndTxnMarker{
			Commit: !aborted, ProducerID: writer.ID, ProducerEpoch: writer.Epoch,
			CoordinatorEpoch: max(writer.CoordinatorEpoch, 0), // it is -1 until the producer's first marker
		})
	}
	return all
}
