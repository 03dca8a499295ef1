package explain

import (
	"fmt"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// addTier sets the state of a tiered partition, and extends its size to both tiers, as retention.bytes counts it.
func (p *PartitionExplanation) addTier(t *extension.TierPartition) {
	if t == nil || !t.Tiered {
		return // consumers never read a backup, and retention does not count it
	}
	p.Tier = t
	if p.size < 0 {
		return
	}
	if t.RemoteEnd < 0 {
		p.size = -1
		return
	}
	if local := t.HighWatermark - t.LocalStart; local > 0 { // estimates the local bytes that are not uploaded
		p.size = int64(float64(p.size) * float64(min(max(t.HighWatermark-t.RemoteEnd, 0), local)) / float64(local))
	}
	p.size += t.RemoteBytes
}

// diagnoseTier adds to the verdict if the group reads records that are only in the remote tier.
func (p *PartitionExplanation) diagnoseTier() {
	if p.Tier == nil || p.CommittedOffset >= p.Tier.LocalStart {
		return
	}
	p.Verdict += fmt.Sprintf("; the records below %d are read from the remote tier", p.Tier.LocalStart)
	if p.Tier.Error != "" {
		p.Verdict += ", to which uploads are failing: " + p.Tier.Error
		p.Advice = "if reads fail too, consumers wait until the store is back; stele backup status shows each broker's connection"
	}
}

// remarkOnTier reports a restore, and remote records that are damaged or lost.
func (x *Explanation) remarkOnTier(p *PartitionExplanation) {
	last := func(reason events.Reason) *events.Event {
		return lastEvent(p.events, func(e *events.Event) bool { return e.Reason == reason })
	}
	if e := last(events.OffsetRestored); e != nil {
		moved := events.Decode[events.CommitMovedBackInfo](e)
		x.addRemark(e, "it had committed offsets of records that were not uploaded; they are lost, and their offsets are reused",
			"%s-%d: a restore lowered the committed offset from %d to %d", p.Topic, p.Partition, moved.From, moved.To)
	}
	for _, reason := range [...]events.Reason{events.RemoteObjectDamaged, events.RemoteRecordsLost} {
		if e := last(reason); e != nil {
			x.addRemark(e, "stele backup verify "+p.Topic+" lists the affected offsets", "%s-%d: %s (%s)", p.Topic,
				p.Partition, e.Message, e.Cause)
		}
	}
}
