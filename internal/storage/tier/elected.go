package tier

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/producer"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// uncleanWait is the least that a replica waits for the store after an unclean election. It probably lacks records.
const uncleanWait = 30 * time.Second

// prepareToLead lets an Elected replica lead once it has continued the remote log or knows that it cannot. An empty
// replica waits indefinitely, because its first append would conflict with the whole remote log. So does an incomplete
// one, and any replica if Settings.LeaderWait says so.
func (w *worker) prepareToLead() error {
	local, err := w.localLog()
	if err != nil {
		return err
	}
	// Only stable records are deleted locally, so a transaction that began in the remote tier is probably complete.
	open, err := w.openBelow(local.localStart)
	if err != nil {
		return err
	}
	lacksMarkers := len(open) > 0
	if local.empty() || lacksMarkers {
		w.wait.log = knownIncomplete
	}
	limit := w.m.Settings().LeaderWait
	mayLeadUncompared := limit >= 0
	if w.role.Unclean {
		limit = max(limit, uncleanWait)
	}
	deadline := w.wait.since.Add(limit)
	if mayLeadUncompared && w.wait.log == presumedComplete {
		// A store that does not respond must not keep the partition unavailable beyond the deadline.
		var cancel context.CancelFunc
		w.ctx, cancel = context.WithDeadline(w.ctx, deadline)
		defer cancel()
	}
	err = w.continueRemote()
	// continueRemote may have learned that the log is incomplete.
	givesUp := mayLeadUncompared && w.wait.log == presumedComplete && !time.Now().Before(deadline)
	if err == nil || givesUp {
		// After giving up, the claim compares the two logs once the store responds.
		w.replica.Lead(w.role)
		return err
	}
	if damaged(err) {
		// Unlike an outage, this does not end by itself.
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
		return nil, nil // no open transaction begins below the last stable offset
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
	local, err := w.localLog()
	if err != nil {
		return err
	}
	m, err := w.acquire()
	if errors.Is(err, ErrNotFound) {
		if local.end > local.logStart {
			return nil // there is no remote log to continue, and the claim creates the manifest
		}
		// An empty log may lead a new partition, but not one that has objects and has lost its manifest.
		_, err := w.m.bucket.CheckUnused(w.ctx, w.id, local.end)
		return err
	} else if err != nil {
		return err
	}
	// A log that has lost its epoch checkpoint would otherwise seem to have nothing in common with the manifest.
	if err := w.replica.Update(w.role, func(l *log.Log) error { return l.RebuildEpochs(m.remote()) }); err != nil {
		return err
	}
	// An operator's choice of the local records cannot have meant an empty log, whose disk may have been wiped since.
	if m.KeepLocal && local.end > local.logStart {
		return nil // the claim carries out the decision
	}
	m.KeepLocal = false
	// Otherwise the leader would serve local records that are not known to be committed, instead of uploaded ones that are.
	if err := w.truncateSuperseded(m); err != nil {
		return err
	}
	rel, err := w.relate(m)
	if err != nil {
		return err
	}
	if rel.behind {
		w.wait.log = knownIncomplete
		if err := w.completeManifest(m); err != nil {
			return err
		}
	}
	// Lock out the previous leader first, or it could upload past the offset at which this one continues.
	if err := w.commit(m); err != nil {
		return err
	}
	if rel.behind {
		if err := w.startAfter(m, rel.agreed); err != nil {
			return err
		}
		return w.completeTransactions(m)
	}
	common := rel.agreed.compare(m).SharedEnd
	remoteIsPrefix := common > 0 && common >= m.End()
	if !remoteIsPrefix {
		// The outcomes in the trailers may be those of another history. The claim decides which one stays.
		return nil
	}
	// An earlier attempt may have crashed after it continued the log, and before it wrote all markers.
	return w.completeTransactions(m)
}

// truncateSuperseded removes the records above the high watermark at whose offsets a later leader has uploaded others,
// as a follower of that leader would have.
func (w *worker) truncateSuperseded(m *Manifest) error {
	return w.replica.Update(w.role, func(l *log.Log) error {
		v := l.View()
		local := localLogOf(v)
		highWatermark := v.HighWatermark
		v.Release()
		unshared := local.unshared(m)
		hasOtherRecords := !unshared.empty() && unshared.from < local.end
		if !hasOtherRecords {
			return nil
		}
		if unshared.from < highWatermark {
			return nil // the local records were committed too, so only an unclean election or an operator can choose
		}
		ours, knowsOurs := local.epochs.ForOffset(local.end - 1)
		theirs, knowsTheirs := m.remote().Epochs.ForOffset(unshared.from)
		uploadedByLaterLeader := knowsOurs && knowsTheirs && theirs > ours
		if !uploadedByLaterLeader {
			return nil
		}
		const cause = "a later leader has uploaded other records at these offsets"
		if w.role.Unclean {
			return l.TruncateTo(unshared.from, cause)
		}
		if theirs >= w.role.LeaderEpoch {
			return nil // this cluster has not issued that epoch, so the numbers do not tell which leader was later
		}
		if check := w.m.admission.current(); check.skipped || len(check.refused) > 0 {
			// The whole cluster may have been rolled back, and have acknowledged these records while the store was away. Its
			// broker epochs can overtake those in the owner document meanwhile. The claim reports the conflict.
			return nil
		}
		// A replica that was in sync cannot have missed a leader, so this is an old disk. The owner document nearly always
		// shows a rollback of the whole cluster. If it has missed one, the records may have been acknowledged just before a
		// crash, with the high watermark not yet checkpointed.
		return l.DiscardFrom(unshared.from, cause)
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
	return nil
}

// startAfter replaces the local log with an empty one at the end of m.
func (w *worker) startAfter(m *Manifest, local localLog) (err error) {
	remote := m.remote()
	if last, ok := remote.Epochs.Latest(); ok && last.Epoch > w.role.LeaderEpoch {
		// The cluster's metadata is older than the records. An append would make the leader epoch fall along the log
		// (P1).
		return &ConflictError{From: local.end, To: remote.End, cause: fmt.Sprintf(
			"it has records of leader epoch %d, above the current epoch %d; to continue after them, skip the used "+
				"epochs with `stele quorum recover`", last.Epoch, w.role.LeaderEpoch)}
	}
	// If all remote records have expired, no trailer is left to take the producer state from.
	state := &State{Remote: remote, Producers: producer.FormatSnapshot(&producer.Table{})}
	if !m.empty() {
		if state, err = w.m.bucket.stateFrom(w.ctx, w.id, m, remote.End); err != nil {
			return err
		}
	}
	state.Replaced, err = w.disposalOfLocal(w.ctx, m, local.logStart)
	if err != nil {
		return err
	}
	// The manifest may not have the last DeleteRecords yet, whose records must not become readable again.
	state.Remote.Start = max(remote.Start, local.logStart)
	state.Remote.Epochs = state.Remote.Epochs.Range(state.Remote.Start, remote.End)
	err = w.replica.Update(w.role, func(l *log.Log) error {
		const cause = "continuing at the end of the remote log"
		return l.StartAfterRemote(state.Remote, state.Producers, cause, state.Replaced)
	})
	if err != nil {
		return err
	}
	w.wait.continued = true
	w.record(events.RemoteLogContinued, offsetRange{local.end, remote.End}, "the new leader did not have these offsets")
	return nil
}

// completeTransactions appends the missing markers of the transactions that began in m, which is a prefix of the log.
func (w *worker) completeTransactions(m *Manifest) error {
	if w.role.Mirror {
		// The source has the markers, at their offsets. One that was appended here would take the offset of its next record.
		return nil
	}
	lastEpoch, _ := m.remote().Epochs.Latest()
	if source := w.topicConfig().Restore; source.Active() && lastEpoch.Epoch < source.LeaderEpoch {
		// The restore point decides these transactions, and not what became of them later; see download.endTransactions.
		return nil
	}
	open, err := w.openBelow(m.End())
	if err != nil || len(open) == 0 || m.empty() {
		return err
	}
	if !w.InPoints() {
		// Without backup only stable records are uploaded, so the markers were lost. Leading without them would hold the
		// last stable offset back for ever.
		w.wait.log = knownIncomplete
	}
	state, err := w.m.bucket.stateFrom(w.ctx, w.id, m, m.End())
	if err != nil {
		return err
	}
	return w.replica.Update(w.role, func(l *log.Log) error {
		for _, marker := range state.markers() {
			if !slices.Contains(open, marker.ProducerID) {
				continue // the log already has this marker
			}
			if state.isUndecided(marker.ProducerID) && !w.wait.continued {
				// After a plain restart the transaction is still in progress, and its coordinator will end it. Only a replica
				// that lacked uploaded records has lost the rest of the transaction.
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
