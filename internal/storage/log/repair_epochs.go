package log

import (
	"slices"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// repairMissingEpochs learns the leader epochs that began inside a missing segment from a peer.
//
// If the epoch checkpoint is lost while a segment is missing, the cache is rebuilt from the remaining batches, and
// extends the epoch before the gap over all of it. Every peer would then be rejected for its epochs, for ever.
func (r *repairing) repairMissingEpochs(peers []Peer) error {
	for _, d := range r.ranges {
		// An epoch that starts inside the gap shows that the cache was not rebuilt without those batches.
		knowsEpochsInGap := r.epochs.Range(d.from, d.to).Len() > 1
		if !d.missing() || knowsEpochsInGap {
			continue
		}
		for _, peer := range peers {
			inGap, ok := r.epochsAcross(d, peer)
			if !ok {
				// The peer is unreachable or damaged, or has another history.
				continue
			}
			if err := r.replaceEpochs(d, inGap); err != nil {
				return err
			}
			break
		}
	}
	return nil
}

// epochsAcross returns the leader epochs of a peer's batches in the gap d. ok is false unless the peer's first batch
// after the gap has the local epoch, which proves that the batches before it are the missing ones (P4).
func (r *repairing) epochsAcross(d damagedRange, peer Peer) (inGap []leaderepoch.Entry, ok bool) {
	latest := int32(record.NoLeaderEpoch)
	if before, known := r.epochs.ForOffset(d.from - 1); known {
		latest = before
	}
	for next := max(d.from, r.view.LogStartOffset); ; {
		data, _, err := peer.Read(next)
		if err != nil {
			return nil, false
		}
		requested := next
		for b, invalid := range record.Batches(data) {
			if invalid != nil {
				break // a response may end with a partial batch
			}
			e := b.PartitionLeaderEpoch()
			inOrder := b.LastOffset() >= next && e >= latest
			if !inOrder || b.VerifyCRC() != nil {
				// The peer is damaged too, or has another history.
				return nil, false
			}
			if b.BaseOffset() >= d.to {
				local, known := r.epochs.ForOffset(b.BaseOffset())
				return inGap, known && local == e && b.BaseOffset() < r.view.EndOffset
			}
			if e > latest {
				inGap = append(inGap, leaderepoch.Entry{Epoch: e, StartOffset: max(b.BaseOffset(), requested)})
			}
			latest = e
			next = b.NextOffset()
		}
		if next == requested {
			// The peer has no further batch, so nothing confirms that its history is this log's.
			return nil, false
		}
	}
}

// replaceEpochs puts the epochs inGap into the log's cache and its checkpoint.
func (r *repairing) replaceEpochs(d damagedRange, inGap []leaderepoch.Entry) error {
	l := r.l
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.usable(); err != nil {
		return err
	}
	// After a truncation, the peer's batch that confirmed these epochs may no longer be part of this log.
	if l.truncations != r.truncations {
		return errSegmentChanged
	}
	entries := slices.Concat(l.epochs.cache.TruncateFromEnd(d.from).Entries(), inGap)
	for _, e := range l.epochs.cache.Entries() {
		// The epoch that follows the gap may have begun inside it.
		isLater := len(entries) == 0 || e.Epoch > entries[len(entries)-1].Epoch
		if e.StartOffset >= d.to && isLater {
			entries = append(entries, e)
		}
	}
	repaired, err := leaderepoch.New(entries...)
	if err != nil {
		return err
	}
	r.epochs = repaired
	if repaired.Equal(l.epochs.cache) {
		return nil
	}
	l.epochs.set(repaired)
	l.publish()
	l.event(Event{Kind: EventRebuilt, From: d.from, To: d.to,
		Cause: leaderepoch.CheckpointName + ": epochs of a missing segment restored from another replica"})
	if err := l.persistEpochs(); err != nil {
		return l.diskError("write "+leaderepoch.CheckpointName, err)
	}
	return nil
}
