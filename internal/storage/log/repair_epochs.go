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
		// An epoch that starts in the gap shows that the cache was not rebuilt without those batches. It then knows more than
		// a peer that has compacted them. An entry at the log start offset shows nothing, because entries are moved there.
		knowsEpochsInGap := slices.ContainsFunc(r.epochs.Entries(), func(e leaderepoch.Entry) bool {
			return max(d.from, r.view.LogStartOffset+1) <= e.StartOffset && e.StartOffset < d.to
		})
		if !d.missing() || knowsEpochsInGap {
			continue
		}
		for _, peer := range peers {
			inGap, ok := r.epochsAcross(d, peer)
			if !ok {
				// The peer is unreachable or damaged, or has another history.
				continue
			}
			if err := r.replaceEpochs(d, inGap, "epochs of a missing segment"); err != nil {
				return err
			}
			break
		}
	}
	return nil
}

// correctEpochs changes the epoch cache where it contradicts batches of this segment that a peer has too. Its checkpoint
// has no checksum, so it is then the damaged one. Every peer would otherwise be rejected for its epochs, for ever.
func (r *repairing) correctEpochs(peers []Peer) error {
	for _, d := range r.ranges {
		// The wrong epoch would remain as the latest one, starting at the log end offset. It could not be told from the
		// epoch of a new leader that has written nothing yet.
		reachesLogEnd := d.to >= r.view.EndOffset
		if !d.readable || reachesLogEnd {
			continue
		}
		crcs, epochs := map[int64]uint32{}, map[int32]bool{}
		err := r.scanLocal(r.at, d.pos, d.end, func(b record.Batch) error {
			crcs[b.BaseOffset()] = b.CRC()
			epochs[b.PartitionLeaderEpoch()] = true
			return nil
		})
		if err != nil || len(epochs) != 1 {
			continue // one wrong entry of the cache does not explain this, so the batches are replaced
		}
		isOurs := func(b record.Batch) bool {
			crc, exists := crcs[b.BaseOffset()]
			return exists && crc == b.CRC() && epochs[b.PartitionLeaderEpoch()]
		}
		epoch, confirmed := epochOfAny(peers, d.from, isOurs)
		if !confirmed {
			continue
		}
		var begins []leaderepoch.Entry
		if before, known := r.epochs.ForOffset(d.from - 1); !known || before != epoch {
			begins = []leaderepoch.Entry{{Epoch: epoch, StartOffset: d.from}}
		}
		if err := r.replaceEpochs(d, begins, "a damaged entry"); err != nil {
			return err
		}
	}
	return nil
}

// epochOfAny returns the leader epoch of the first matching batch that a peer sends for one request from offset.
func epochOfAny(peers []Peer, offset int64, matches func(record.Batch) bool) (epoch int32, found bool) {
	for _, peer := range peers {
		data, _, err := peer.Read(offset)
		if err != nil {
			continue // splice reports why no peer could help
		}
		for b, invalid := range record.Batches(data) {
			if invalid != nil {
				break // a response may end with a partial batch
			}
			if matches(b) {
				return b.PartitionLeaderEpoch(), true
			}
		}
	}
	return 0, false
}

// epochsAcross returns the leader epochs of a peer's batches in the gap d. ok is false unless a batch of the peer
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
			if isAfterGap := b.BaseOffset() >= d.to; isAfterGap {
				return inGap, r.confirms(b, d, inGap)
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

// confirms reports whether b, a peer's batch after the gap d, shows that the peer's epochs inGap are this log's.
func (r *repairing) confirms(b record.Batch, d damagedRange, inGap []leaderepoch.Entry) bool {
	local, known := r.epochs.ForOffset(b.BaseOffset())
	sameEpoch := known && local == b.PartitionLeaderEpoch() && b.BaseOffset() < r.view.EndOffset
	// If b is far beyond the gap, a damaged epoch in the gap can be in order on the peer, but not in this log (P1).
	following, knowsFollowing := r.epochs.ForOffset(d.to)
	exceedsFollowing := knowsFollowing && len(inGap) > 0 && inGap[len(inGap)-1].Epoch > following
	return sameEpoch && !exceedsFollowing
}

// replaceEpochs puts the epochs inGap into the log's cache and its checkpoint. what names them in the event.
func (r *repairing) replaceEpochs(d damagedRange, inGap []leaderepoch.Entry, what string) error {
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
	// The batches after the gap must keep their epoch, even if it began in the gap and the peer has no batch of it there.
	// Followers would otherwise take them for another history, and truncate committed records.
	for _, e := range l.epochs.cache.TruncateFromStart(d.to).Entries() {
		// The first of these epochs may already have an entry, in or before the gap.
		isLater := len(entries) == 0 || e.Epoch > entries[len(entries)-1].Epoch
		if isLater {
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
		Cause: leaderepoch.CheckpointName + ": " + what + " restored from another replica"})
	if err := l.persistEpochs(); err != nil {
		return l.diskError("write "+leaderepoch.CheckpointName, err)
	}
	return nil
}
