package console

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
)

// mirrorOf returns the state of a topic that is or was mirrored, and nil for any other.
func (r *request) mirrorOf(t topicHeader) *mirror.MirroredTopic {
	if !mirror.MayBeMirrored(t.Partitions[0].LeaderEpoch) {
		return nil
	}
	return mirror.MirroredTopics(r.ctx, r.client, t.Name)[t.Name]
}

// addUnmirrored draws the source's records that a promoted partition lacks as a branch, like a truncation.
func (t *timeline) addUnmirrored() {
	m := t.facts.Mirror
	if m == nil || m.Promotion == nil {
		return
	}
	if end := m.Promotion.End; end >= max(0, t.facts.LogStart) && m.SourceEnd > end {
		label := fmt.Sprintf("%s of the source not mirrored (%s to %s)",
			recordCount(m.SourceEnd-end), number(end), number(m.SourceEnd-1))
		t.Cuts = append(t.Cuts, cut{from: m.SourceEnd, to: end, Label: label})
	}
}

// flagPromotion marks the first block that is not mirrored. epochs are those of the blocks, except for a last one
// without records.
func (t *timeline) flagPromotion(epochs []topics.LeaderEpoch) {
	m := t.facts.Mirror
	if m == nil || m.Promotion == nil || m.Promotion.End < max(0, t.facts.LogStart) {
		return
	}
	first := slices.IndexFunc(epochs, func(e topics.LeaderEpoch) bool { return e.Epoch >= m.Promotion.LeaderEpoch })
	if first < 0 {
		first = len(epochs)
	}
	if first < len(t.Blocks) {
		t.Blocks[first].Promoted = true
	}
}

// sourceLanes returns the lane of a mirror's source.
func (t *timeline) sourceLanes() []lane {
	m := t.facts.Mirror
	if m == nil || m.Promotion != nil || m.Kept {
		return nil
	}
	l := lane{
		Name: "link " + m.Link, Color: "remote", Known: m.SourceEnd >= 0, X: plotLeft,
		End: t.x(m.SourceEnd), Offset: number(m.SourceEnd),
	}
	switch {
	case m.LagRecords < 0:
		l.State, l.Tone = "lag unknown", "critical"
	case m.LagRecords > 0:
		l.State, l.Tone = fmt.Sprintf("lag %s, %s", number(m.LagRecords), humanize.Millis(m.LagMs)), "warning"
	default:
		l.State, l.Tone = "caught up", "good"
	}
	return []lane{l}
}
