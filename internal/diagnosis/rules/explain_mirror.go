package rules

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// diagnoseMirror sets a finding and returns true if the committed offset is one of the source that this cluster lacks.
func (p *PartitionExplanation) diagnoseMirror() bool {
	if p.Mirror == nil || p.HighWatermark < 0 {
		return false
	}
	promotion := p.Mirror.Promotion
	isBeyondItsEpoch := p.CommittedEpoch >= 0 && p.ResolvedEpoch >= 0 && p.EpochEnd < p.CommittedOffset
	// The last epoch of a mirror may go on at the source, so only an earlier one has a final end.
	hasDiverged := isBeyondItsEpoch && p.EpochEnd < p.HighWatermark
	switch {
	case promotion == nil && p.CommittedOffset > p.HighWatermark && !hasDiverged:
		p.setFinding(FindingAheadOfMirror,
			fmt.Sprintf("the commit is %s ahead of this mirror, which ends at %d and is %s",
				humanize.Plural(int(p.CommittedOffset-p.HighWatermark), "record"), p.HighWatermark, p.Mirror.State),
			fmt.Sprintf("consumers wait until the mirror has those records; stele mirror status %s shows its progress",
				p.Mirror.Link))
	case promotion != nil && isBeyondItsEpoch && p.EpochEnd == promotion.End && p.Mirror.Unmirrored() != "":
		p.setFinding(FindingTruncated,
			fmt.Sprintf("the mirror was promoted %s before the commit: %s",
				humanize.Plural(int(p.CommittedOffset-p.EpochEnd), "record"), p.Mirror.Unmirrored()),
			fmt.Sprintf("the stele and Java consumers resume at %d; the records they processed at %d to %d are only at the source",
				p.EpochEnd, p.EpochEnd, p.CommittedOffset-1))
	default:
		return false
	}
	return true
}

// remarkOnPromotions names the records that the group's partitions lack since their promotions. The source may return days
// later, so unlike other remarks these stay for as long as the log has the offset at which the mirrored records end.
func (x *Explanation) remarkOnPromotions() {
	for i := range x.Partitions {
		p := &x.Partitions[i]
		lost := p.Mirror.Unmirrored()
		if lost == "" || p.Mirror.Promotion.End < p.LogStart {
			continue
		}
		what := fmt.Sprintf("%s-%d: the mirror was promoted, and %s", p.Topic, p.Partition, lost)
		if e := p.lastWith(events.MirrorOffsetLowered); e != nil {
			moved := events.Decode[events.CommitMovedBackInfo](e)
			what += fmt.Sprintf("; the committed offset was lowered from %d to %d", moved.From, moved.To)
		}
		x.Remarks = append(x.Remarks, Finding{
			Check: Remark, Severity: Info, Time: p.Mirror.Promotion.Time, Summary: what, subject: string(events.MirrorPromoted),
			Advice: fmt.Sprintf("this cluster lacks those records; stele mirror status %s lists all partitions",
				p.Mirror.Link),
		})
	}
}
