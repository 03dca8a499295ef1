package replica

import (
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// EstimateGap returns how many offsets the partition may have used since this replica has last grown; see
// extension.EstimateGap.
func (p *Partition) EstimateGap() int64 {
	v := p.log().View()
	defer v.Release()
	return p.estimateGap(v)
}

func (p *Partition) estimateGap(v *log.View) int64 {
	now := p.m.now()
	samples := withUnsampledEnd(p.m.arrivals.history(p.topicIDPartition()), v, now)
	return extension.EstimateGap(samples.growth(v.Epochs, now))
}

// withUnsampledEnd adds what the log itself shows about the records after the last sample. A crash loses the latest samples, and
// the replica that wins an unclean election has often crashed. Of a new topic, it would know no traffic at all.
func withUnsampledEnd(h arrivalHistory, v *log.View, now time.Time) arrivalHistory {
	firstTimestamp := v.TimestampAt(v.LocalLogStartOffset)
	if len(h) == 0 && firstTimestamp >= 0 {
		h = arrivalHistory{{TimeMs: firstTimestamp, End: v.LocalLogStartOffset}}
	}
	if len(h) == 0 || h[len(h)-1].End >= v.EndOffset {
		return h
	}
	// Records that were written at once say little about a rate, so they count as those of a whole period.
	const shortestPeriod = 10 * time.Second
	earliest := h[len(h)-1].TimeMs + shortestPeriod.Milliseconds()
	written := min(v.TimestampAt(v.EndOffset-1), now.UnixMilli())
	return append(h, extension.EndSample{TimeMs: max(written, earliest), End: v.EndOffset})
}

// neededGapEnd returns the offset at which a new leader must continue, or 0 if it continues at the end of its log (P20). Every
// new leader checks, because the gap of the last one may not have been replicated. The caller holds Manager.applying, and has
// not yet added the new leader epoch to the log.
func (p *Partition) neededGapEnd(gap metadata.Gap) int64 {
	v := p.log().View()
	defer v.Release()
	// The controller may have known nothing about the log, and then the end of its gap is too low.
	lastEpoch, isKnown := v.Epochs.ForOffset(max(v.EndOffset-1, v.LogStartOffset))
	endsBeforeLoss := gap != metadata.Gap{} && isKnown && lastEpoch < gap.LeaderEpoch
	hasLostEnd := v.EndOffset < p.lostEnd && !kafka.OwnedByCluster(p.topic)
	switch {
	case hasLostEnd:
		return max(gap.End, p.lostEnd+p.estimateGap(v))
	case endsBeforeLoss || v.EndOffset < gap.End:
		return max(gap.End, v.EndOffset+p.estimateGap(v))
	}
	return 0
}

// appendGap makes the log continue at the offset end, unless that is 0. It returns the gap, or nil. The caller holds
// roleMu and mu, and has not yet published the role.
func (p *Partition) appendGap(end int64, leaderEpoch int32) (*events.GapInfo, error) {
	if end == 0 {
		return nil, nil
	}
	from, to, err := p.log().AppendGap(end, leaderEpoch)
	if err != nil {
		return nil, err
	}
	return &events.GapInfo{From: from, To: to, LeaderEpoch: leaderEpoch}, nil
}

// hideFinalGap ends a read before the gap at the end of the log, if there is one. A consumer that is already in the gap gets the
// true offsets, because a high watermark below its position would never tell it that it has reached the end.
func (r *partitionRead) hideFinalGap(out *FetchedPartition) {
	start, exists := out.view.FinalGap()
	if !exists || r.offset > start {
		return
	}
	out.HighWatermark, out.LastStableOffset = min(out.HighWatermark, start), min(out.LastStableOffset, start)
	r.decision.Bound = min(r.decision.Bound, start)
	r.decision.AtEnd = r.offset >= r.decision.Bound
}

// lowerToFinalGap lowers the latest offset to the start of the gap at the end of the log, if there is one.
func (p *Partition) lowerToFinalGap(latest *partitionstate.TimestampAndOffset) {
	v := p.log().View()
	defer v.Release()
	start, exists := v.FinalGap()
	if !exists || latest.Offset <= start {
		return
	}
	latest.Offset = start
	if epoch, isKnown := v.Epochs.ForOffset(start); isKnown {
		latest.Epoch = epoch
	}
}
