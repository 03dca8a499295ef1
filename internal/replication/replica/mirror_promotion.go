package replica

import (
	"fmt"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// mirroredEnd returns the first offset of a promoted partition that was not mirrored. v is the log of a leader. If exact is
// false, retention has removed that offset, and the result is the log start offset.
func mirroredEnd(v *log.View, promotion *extension.MirrorPromotion, partition int32) (end int64, exact bool) {
	_, end = v.Epochs.EndOffsetFor(promotion.LeaderEpoch-1, v.EndOffset)
	if recorded := promotion.Partitions[partition].End; recorded >= 0 {
		// The log's own offset is lower only if an unclean election has lost mirrored records since.
		return min(end, recorded), true
	}
	earliest, _ := v.Epochs.Earliest()
	return end, earliest.Epoch < promotion.LeaderEpoch
}

// promotionOf returns the promotion that has made a partition writable, or nil if the partition never was a mirror.
func promotionOf(img *metadata.Image, a assignment) *extension.MirrorPromotion {
	mirrored := img.MirroredTopic(a.topic.ID)
	if mirrored == nil || int(a.state.ID) >= len(mirrored.Promotion.Partitions) {
		return nil
	}
	return &mirrored.Promotion
}

// takeOverFromSource ends what the source's producers have left in a promoted partition. Every new leader does that,
// because the markers of the last one may not have been replicated, and its producer state was not. The caller holds roleMu
// and mu, and has not yet published the role.
func (p *Partition) takeOverFromSource(
	img *metadata.Image, promotion *extension.MirrorPromotion, leaderEpoch int32,
) (aborted []abortedTransaction, err error) {
	v := p.log().View()
	end, exact := mirroredEnd(v, promotion, p.id)
	v.Release()
	isFirstLeader := leaderEpoch == promotion.LeaderEpoch
	// No coordinator here knows the source's transactions, so they would block read_committed consumers for ever. Without
	// an exact end, a transaction that began below the log start offset could also be a local one.
	if exact || isFirstLeader {
		if err := p.commitDecided(&img.MirroredTopic(p.topicID).Target, end, leaderEpoch); err != nil {
			return nil, err
		}
		isMirrored := func(firstOffset int64) bool { return firstOffset < end }
		aborted, err = p.abortTransactions(isMirrored, leaderEpoch, events.TransactionOfMirrorSource)
		if err != nil {
			return aborted, err
		}
	}
	if switchesBack := promotion.Switchover && img.MirroredTopic(p.topicID).ReversedAt != 0; switchesBack {
		// The producers with IDs of this cluster return from the other cluster, and may retry a batch that they wrote there.
		return aborted, nil
	}
	// The IDs that this cluster has issued since its first link are in a range that no other cluster uses.
	mayBeShared := func(id int64) bool { return id < img.ProducerIDMove().From && img.IssuedProducerID(id) }
	p.log().ForgetMirroredProducers(end, mayBeShared)
	return aborted, nil
}

// commitDecided commits the transactions that are open in the mirrored records, which end at end, and that the source had
// decided to commit at the restore point. Other partitions may have their markers, and the groups have their offsets.
func (p *Partition) commitDecided(target *extension.PointTarget, end int64, leaderEpoch int32) error {
	for _, producer := range p.log().ProducerStates() {
		start := producer.TxnStartOffset
		isMirrored := start >= 0 && start < end
		if !isMirrored || !target.Commits(p.id, producer.ProducerID, start) {
			continue
		}
		if err := p.endTransaction(producer, true, leaderEpoch); err != nil {
			return fmt.Errorf("commit the transaction of producer %d: %w", producer.ProducerID, err)
		}
	}
	return nil
}

// Promoted returns where the mirrored records of a promoted partition end, and which transactions were open there. It returns
// nil unless this broker leads and no clean election can change the result. The promotion must list the partition.
func (p *Partition) Promoted(promotion *extension.MirrorPromotion) *extension.PromotedPartition {
	role, v := p.roleAndView()
	defer v.Release()
	if role.Kind != partitionstate.RoleLeader || role.LeaderEpoch < promotion.LeaderEpoch {
		return nil
	}
	end, _ := mirroredEnd(v, promotion, p.id)
	if v.LastStableOffset < end {
		// The next leader may lack some of the mirrored records, or the markers that abort their transactions.
		return nil
	}
	// It may also have more of them, if it has not fetched from this leader yet.
	if nextRecordCommitted := end < v.HighWatermark; !nextRecordCommitted && !p.isrHasFetched(role) {
		return nil
	}
	promoted := &extension.PromotedPartition{Partition: p.id, End: end, SourceEnd: partitionstate.NoOffset}
	for _, txn := range v.AbortedTxns(end, end+1) {
		if txn.FirstOffset < end {
			promoted.Aborted = append(promoted.Aborted,
				extension.AbortedTransaction{ProducerID: txn.ProducerID, FirstOffset: txn.FirstOffset})
		}
	}
	return promoted
}

func (p *Partition) isrHasFetched(role *partitionstate.Role) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.state.ISRHasFetched(role.LeaderEpoch)
}
