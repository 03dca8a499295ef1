package tier

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/telemetry/events"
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
		return nil, fmt.Errorf("the remote log has offsets %d to %d, but offset %d is needed", m.LogStart, m.End()-1,
			offset-1)
	}
	s, err := p.m.bucket.stateFrom(ctx, p.id, m, offset)
	if err != nil {
		return nil, err
	}
	s.Replaced, err = p.disposalOfLocal(ctx, m, logStart)
	if _, differs := errors.AsType[*ConflictError](err); differs {
		s.Replaced, err = log.Discard, nil // the leader decides the history, and has verified the remote one
	}
	return s, err
}

// disposalOfLocal compares all local records from offset from on with the remote log that is about to replace them. They
// may be deleted only if it has them all. It returns *ConflictError if it has others.
func (p *Partition) disposalOfLocal(ctx context.Context, m *Manifest, from int64) (log.Disposal, error) {
	_, _, v := p.replica.State()
	local := offsetRange{max(from, v.LocalLogStartOffset), v.EndOffset}
	v.Release()
	if local.empty() {
		return log.Delete, nil
	}
	err := p.compare(ctx, m, local, true)
	if damage, ok := errors.AsType[*Damage](err); ok && damage.Object != "" {
		p.suspect(*damage)
	}
	if inconclusive(err) || (err == nil && local.from < m.LogStart) {
		return log.Discard, nil
	}
	return log.Delete, err
}

func (b Bucket) stateFrom(ctx context.Context, p kafka.TopicIDPartition, m *Manifest, offset int64) (*State, error) {
	read := func(page Entry) ([]Entry, error) { return b.Page(ctx, p, page) }
	e, err := m.find(offset-1, read)
	for err == nil && e.Partial && e.End < m.End() {
		e, err = m.find(e.End, read)
	}
	if err != nil {
		return nil, err
	}
	s := &State{Remote: m.remote(), Producers: m.Producers}
	s.Remote.End, s.Remote.Epochs = e.End, s.Remote.Epochs.TruncateFromEnd(e.End)
	if !e.Lost() {
		t, err := b.Trailer(ctx, p, e)
		if err != nil {
			return nil, err
		}
		if s.aborted = append([]AbortedTxn{}, t.Aborted...); !e.Partial {
			s.Producers = t.Producers
		}
	}
	if _, err := producer.ParseSnapshot(s.Producers); err != nil {
		return nil, fmt.Errorf("%w: producer state at offset %d: %w", ErrCorrupt, e.End, err)
	}
	return s, nil
}

// markers returns the markers of the transactions that are open at Remote.End. They were all completed, because only
// stable records are uploaded, so their coordinators will not send the markers again.
func (s *State) markers() (all []record.EndTxnMarker) {
	table, _ := producer.ParseSnapshot(s.Producers) // validated by stateFrom
	for _, open := range table.Open {
		st := table.ByID[open.ProducerID]
		aborted := s.aborted == nil || slices.ContainsFunc(s.aborted, func(t AbortedTxn) bool {
			return t.ProducerID == open.ProducerID && t.First == open.First
		})
		all = append(all, record.EndTxnMarker{
			Commit: !aborted, ProducerID: st.ID, ProducerEpoch: st.Epoch, CoordinatorEpoch: max(st.CoordinatorEpoch, 0),
		})
	}
	return all
}

// uncleanWait is the least that a replica waits for the store after an unclean election. It probably lacks records.
const uncleanWait = 30 * time.Second

// takeOver lets an Elected replica lead once it has continued the remote log or knows that it cannot. An empty replica
// waits indefinitely, because its first append would conflict with the whole remote log. So does an incomplete one, and
// any replica if Settings.LeaderWait says so.
func (w *worker) takeOver() error {
	h, err := w.history()
	if err != nil {
		return err
	}
	// Only stable records are uploaded, so a transaction that began in the remote tier is complete.
	open, err := w.openBelow(h.localStart)
	if err != nil {
		return err
	}
	w.incomplete = w.incomplete || h.end == h.logStart || len(open) > 0
	wait := w.m.Settings().LeaderWait
	waitsForever := wait < 0
	if w.role.Unclean {
		wait = max(wait, uncleanWait)
	}
	deadline := w.electedAt.Add(wait)
	if !w.incomplete && !waitsForever {
		var cancel context.CancelFunc
		w.ctx, cancel = context.WithDeadline(w.ctx, deadline)
		defer cancel()
	}
	err = w.continueRemote()
	// continueRemote may have learned that the log is incomplete.
	givesUp := !w.incomplete && !waitsForever && !time.Now().Before(deadline)
	if err == nil || givesUp {
		w.replica.Lead(w.role)
		return err
	}
	if damaged(err) {
		err = fmt.Errorf("%w; %s", err, RepairAdvice(w.topic, w.id.Partition))
	}
	return fmt.Errorf("the new leader may lack uploaded records, so the partition is unavailable for now: %w", err)
}

// openBelow returns the producers whose open transaction in the local log began below offset.
func (w *worker) openBelow(offset int64) (producers []int64, err error) {
	_, v, err := w.view()
	if err != nil {
		return nil, err
	}
	defer v.Release()
	if v.LastStableOffset >= offset {
		return nil, nil
	}
	snapshot, err := v.ProducersAt(v.EndOffset, nil)
	if err != nil {
		return nil, err
	}
	table, err := producer.ParseSnapshot(snapshot)
	for _, open := range table.Open {
		if open.First < offset {
			producers = append(producers, open.ProducerID)
		}
	}
	return producers, err
}

// continueRemote moves the log to the end of the remote log if it is a prefix of it, and completes the transactions
// that are open there. It can be repeated after a failure or a crash at any point.
func (w *worker) continueRemote() error {
	if err := w.m.writable(w.ctx); err != nil {
		return err
	}
	h, err := w.history()
	if err != nil {
		return err
	}
	m, err := w.acquire()
	if errors.Is(err, ErrNotFound) {
		if h.end > h.logStart {
			return nil
		}
		_, err := w.m.bucket.CheckUnused(w.ctx, w.id, h.end)
		return err
	} else if err != nil {
		return err
	}
	if err := w.replica.Update(w.role, func(l *log.Log) error { return l.RestoreEpochs(m.remote()) }); err != nil {
		return err
	}
	// An operator's choice of the local records cannot have meant an empty log, whose disk may have been wiped since.
	if m.KeepLocal && h.end > h.logStart {
		return nil
	}
	m.KeepLocal = false
	// After a clean election a difference is a conflict, and both histories are kept. After an unclean one the claim would
	// give up the uploaded records, which were committed, for local ones that are not known to be.
	if w.role.Unclean {
		if err := w.truncateSuperseded(m); err != nil {
			return err
		}
	}
	rel, err := w.relate(m)
	if err != nil {
		return err
	}
	if rel.behind {
		w.incomplete = true
		if err := w.completeManifest(m); err != nil {
			return err
		}
	}
	// Fence the previous leader first, or it could upload past the offset at which this one continues.
	if err := w.commit(m); err != nil {
		return err
	}
	if rel.behind {
		err = w.startAfter(m, rel.agreed)
	} else if common, ok := m.remote().CommonEnd(rel.agreed.epochs, rel.agreed.end); !ok || common < m.End() {
		return nil // the claim decides
	}
	if err != nil {
		return err
	}
	return w.completeTransactions(m)
}

// truncateSuperseded removes the records above the high watermark at whose offsets a later leader has uploaded others, as
// a follower of that leader would have.
func (w *worker) truncateSuperseded(m *Manifest) error {
	return w.replica.Update(w.role, func(l *log.Log) error {
		v := l.View()
		h, committed := historyOf(v), v.HighWatermark
		v.Release()
		unshared := h.unshared(m)
		if unshared.empty() || unshared.from >= h.end || unshared.from < committed {
			return nil
		}
		ours, knowsOurs := h.epochs.ForOffset(h.end - 1)
		theirs, knowsTheirs := m.remote().Epochs.ForOffset(unshared.from)
		if !knowsOurs || !knowsTheirs || theirs <= ours {
			return nil
		}
		return l.TruncateTo(unshared.from, "a later leader has uploaded other records at these offsets")
	})
}

// completeManifest prepares m for a leader that will continue at its end. Such a leader has no records that would show
// m to be an outdated copy, and would then reuse the offsets of the later objects.
func (w *worker) completeManifest(m *Manifest) error {
	listed, err := w.m.bucket.list(w.ctx, w.id)
	if err != nil {
		return err
	}
	if _, err := w.m.bucket.extendByLaterObjects(w.ctx, w.id, m, listed); err != nil {
		return err
	}
	m.KeepBelowEpoch = max(m.KeepBelowEpoch, w.role.LeaderEpoch) // what was left out may still be an only copy
	return m.paginate(w.put)
}

// startAfter replaces the log h with an empty one at the end of m.
func (w *worker) startAfter(m *Manifest, h history) (err error) {
	r := m.remote()
	if last, ok := r.Epochs.Latest(); ok && last.Epoch > w.role.LeaderEpoch {
		return &ConflictError{From: h.end, To: r.End, cause: fmt.Sprintf("it has records of leader epoch %d, above the "+
			"current epoch %d; to continue after them, skip the used epochs with `stele quorum recover`",
			last.Epoch, w.role.LeaderEpoch)}
	}
	s := &State{Remote: r, Producers: producer.FormatSnapshot(&producer.Table{})}
	if r.Start < r.End {
		if s, err = w.m.bucket.stateFrom(w.ctx, w.id, m, r.End); err != nil {
			return err
		}
	}
	if s.Replaced, err = w.disposalOfLocal(w.ctx, m, h.logStart); err != nil {
		return err
	}
	s.Remote.Start = max(r.Start, h.logStart)
	s.Remote.Epochs = s.Remote.Epochs.Range(s.Remote.Start, r.End)
	err = w.replica.Update(w.role, func(l *log.Log) error {
		return l.StartAfterRemote(s.Remote, s.Producers, "continuing at the end of the remote log", s.Replaced)
	})
	if err == nil {
		w.record(ledger.RemoteLogContinued, offsetRange{h.end, r.End}, "the new leader did not have these offsets")
	}
	return err
}

// completeTransactions appends the missing markers of the transactions that began in m, which is a prefix of the log.
func (w *worker) completeTransactions(m *Manifest) error {
	open, err := w.openBelow(m.End())
	if err != nil || len(open) == 0 || m.LogStart == m.End() {
		return err
	}
	w.incomplete = true
	s, err := w.m.bucket.stateFrom(w.ctx, w.id, m, m.End())
	if err != nil {
		return err
	}
	return w.replica.Update(w.role, func(l *log.Log) error {
		for _, marker := range s.markers() {
			if !slices.Contains(open, marker.ProducerID) {
				continue
			}
			batch := record.NewEndTxnBatch(marker, w.m.o.Now().UnixMilli())
			_, err := l.AppendAsLeader(batch, w.role.LeaderEpoch, log.AppendOptions{Origin: log.OriginCoordinator})
			if errors.Is(err, producer.ErrInvalidProducerEpoch) {
				// The marker was lost, and the producer has written to this log in a later epoch. The marker of that
				// transaction ends both. A retry would fail again, and keep the partition unavailable for ever.
				continue
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}
