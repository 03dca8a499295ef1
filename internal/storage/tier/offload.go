package tier

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/storage/log"
)

// localRetentionEnd returns the offset below which local segments breach local retention, and whether there are any.
func (w *worker) localRetentionEnd() (end int64, due bool, err error) {
	c := w.topicConfig()
	if !c.Enabled {
		return 0, false, context.Canceled // disabled during this round
	}
	err = w.replica.Update(w.role, func(l *log.Log) error {
		end, err = l.LocalRetentionEnd(w.m.o.Now(), c.LocalRetentionMs, c.LocalRetentionBytes)
		v := l.View()
		defer v.Release()
		due = end > v.LocalLogStartOffset
		return err
	})
	return end, due, err
}

// offload deletes the local segments below end whose records the remote log of m has. It checks each one against the
// store just before, because the manifest alone proves neither that the objects are there nor whose records they hold.
func (w *worker) offload(m *Manifest, end int64) error {
	for {
		deleted, err := w.offloadOldest(m, end)
		if err != nil || !deleted {
			return err
		}
	}
}

// offloadOldest is offload for the first local segment. It deletes nothing unless that ends at or below limit.
func (w *worker) offloadOldest(m *Manifest, limit int64) (deleted bool, err error) {
	if err := w.m.uploads.acquire(w.ctx); err != nil {
		return false, err
	}
	defer w.m.uploads.release()
	_, v, err := w.view()
	if err != nil {
		return false, err
	}
	defer v.Release()
	segment := offsetRange{v.LocalLogStartOffset, v.SegmentEnd(v.LocalLogStartOffset)}
	// Leader epochs that differ are normal until a new leader has claimed the manifest, and need no download to tell.
	common := m.remote().Compare(v.Epochs, v.HighWatermark).SharedEnd
	// The backup of a log that was compacted before it was tiered is about to be discarded.
	uploaded := m.LogStart <= v.LogStartOffset && segment.to <= common && !m.Compacted
	due := !segment.empty() && segment.to <= limit
	// A backup also uploads the records of open transactions. Those stay on the disk until their outcome is known.
	stable := segment.to <= v.LastStableOffset
	if !due || !uploaded || !stable {
		return false, nil
	}
	// Another cluster could delete the objects at any time.
	if err := w.m.writable(w.ctx); err != nil {
		return false, err
	}
	c := comparison{ctx: w.ctx, bucket: w.m.bucket, id: w.id, manifest: m, local: v, depth: checkObjects}
	disposal, err := w.compareSegment(c, segment)
	if err != nil {
		return false, err
	}
	err = w.replica.Update(w.role, func(l *log.Log) error {
		if !w.topicConfig().Enabled {
			return context.Canceled // the remote log is about to be discarded
		}
		return l.Offload(v, segment.to, disposal)
	})
	return err == nil, err
}

// compareSegment compares a local segment with the remote log, and returns how it may be removed.
func (w *worker) compareSegment(c comparison, segment offsetRange) (log.Disposal, error) {
	disposal := log.Delete
	for from := segment.from; ; {
		err := c.run(from, segment.to)
		damage, isDamage := errors.AsType[*Damage](err)
		givenUp := isDamage && damage.Object == ""
		switch {
		case givenUp && w.role.Duty == Following:
			// An unclean election or an operator gave these offsets up. Only a leader could upload them again, and
			// waiting for that would fill the disk.
			disposal = log.Discard
			from = damage.To
		case isDamage:
			return disposal, fmt.Errorf("the local copy is kept, because the remote one is damaged: %w", err)
		case inconclusive(err):
			// The remote copy is not the damaged one, so the local one is.
			return disposal, w.localError(err)
		default:
			return disposal, err
		}
	}
}

// offloadOrRepair applies local retention on a leader. It uploads again what the remote log turns out to lack.
func (w *worker) offloadOrRepair() error {
	end, due, err := w.localRetentionEnd()
	if err != nil || !due {
		return err
	}
	for attempted := int64(-1); ; {
		err := w.offload(w.owned, end)
		damage, ok := errors.AsType[*Damage](err)
		if !ok || damage.From <= attempted {
			// If the same damage is found again, the repair has not helped, and another would loop for ever.
			return err
		}
		attempted = damage.From
		if err := w.repair(w.owned.next(), []Damage{*damage}); err != nil {
			return err
		}
	}
}

// follow deletes the local segments that are due and uploaded. It reads the manifest only if there are any, or if the
// log has lost the epochs of its remote records.
func (w *worker) follow() error {
	local, err := w.localLog()
	if err != nil {
		return err
	}
	end, due, err := w.localRetentionEnd()
	if err != nil {
		return err
	}
	_, epochsKnown := local.epochs.ForOffset(local.logStart)
	epochsLost := !epochsKnown && local.hasRemoteRecords()
	if !due && !epochsLost {
		return nil
	}
	m, err := w.refresh(w.ctx)
	if errors.Is(err, ErrNotFound) {
		w.forgetManifest()
		return nil // the leader has not created it yet
	} else if err != nil {
		return err
	}
	return w.offload(m, end)
}
