package replica

import (
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/log"
)

// Leader epochs tell two histories apart only if no epoch is issued twice. If most controllers are put back from a
// snapshot, they issue the same ones again. A replica that was not put back then has other records than its leader at
// the same offsets and in the same epoch. So after each start, a follower has its leader compare their content (P13).

// BatchChecksum identifies the content of one batch. The zero value stands for none.
type BatchChecksum struct {
	// Offset is an offset within the batch.
	Offset int64
	// CRC is the checksum in the batch's header.
	CRC uint32
}

// checksumAt returns the checksum of the local batch that has offset. It returns none if that batch is damaged, or if
// compaction or salvage has changed it, because other replicas may rightly have other bytes then.
func checksumAt(v *log.View, offset int64) (sum BatchChecksum) {
	if offset < v.LocalLogStartOffset || offset >= v.EndOffset {
		return sum
	}
	// Damage is for the scrub to find and repair.
	_ = v.Scan(offset, offset+1, func(b record.Batch) error {
		if history.AsProduced(b) {
			sum = BatchChecksum{Offset: offset, CRC: b.CRC()}
		}
		return nil
	})
	return sum
}

// lastBatchCheck is a follower's state of the comparison. A nil one means that the log has not been read for it yet.
type lastBatchCheck struct {
	// passed is set once a leader has accepted the follower's position.
	passed bool
	// sum is the checksum of the last batch of the log, when that ended at end.
	end int64
	sum BatchChecksum
}

// batchToCompare returns the checksum that the follower's next fetch carries, or none once a leader has accepted one.
func (p *Partition) batchToCompare(v *log.View) BatchChecksum {
	check := p.lastBatch.Load()
	if check != nil {
		// The log is read again only when its end has moved. A check that has passed holds no checksum.
		if check.passed || check.end == v.EndOffset {
			return check.sum
		}
	}
	current := &lastBatchCheck{end: v.EndOffset, sum: checksumAt(v, v.EndOffset-1)}
	// The swap fails if the check has passed meanwhile, which must not be undone.
	p.lastBatch.CompareAndSwap(check, current)
	return current.sum
}

// checkPassed is the state of every partition whose comparison is over.
var checkPassed = &lastBatchCheck{passed: true}

// contentDiverges compares a follower's batch with the leader's log, after their leader epochs have agreed. If it
// differs, the result makes the follower truncate the whole epoch: both histories began it after the snapshot, so they
// share none of its records. The follower's next fetch compares the epoch before it.
func contentDiverges(v *log.View, in *FetchPartition) (to partitionstate.OffsetAndEpoch, diverges bool) {
	theirs := in.LastBatch
	if theirs == (BatchChecksum{}) || in.LastFetchedEpoch < 0 {
		// The follower asks for no comparison, or has no epoch that it could truncate.
		return to, false
	}
	ours := checksumAt(v, theirs.Offset)
	if ours == (BatchChecksum{}) || ours == theirs {
		// A batch that cannot be compared is given the benefit of the doubt, since a mismatch discards records.
		return to, false
	}
	latest, known := v.Epochs.TruncateFromEnd(theirs.Offset + 1).Latest()
	return partitionstate.OffsetAndEpoch{Offset: latest.StartOffset, Epoch: in.LastFetchedEpoch}, known
}

// hasEpochOfOtherHistory reports whether a follower that has just started has records of a leader epoch that the
// controllers have yet to issue. Kafka's response, OFFSET_OUT_OF_RANGE, would make it retry the same fetch without ever
// truncating.
func hasEpochOfOtherHistory(in *FetchPartition, leader *partitionstate.Role) bool {
	justStarted := in.LastBatch != (BatchChecksum{})
	return justStarted && leader.Kind == partitionstate.RoleLeader && in.LastFetchedEpoch > leader.LeaderEpoch
}
