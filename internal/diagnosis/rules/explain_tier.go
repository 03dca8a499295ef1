package rules

import (
	"fmt"

	"github.com/stelelog/stele/internal/telemetry/events"
)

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
	if e := p.lastWith(events.OffsetRestored); e != nil {
		moved := events.Decode[events.CommitMovedBackInfo](e)
		x.addRemark(e, "it had committed offsets of records that were not uploaded; they are lost, and new records follow a gap",
			"%s-%d: a restore lowered the committed offset from %d to %d", p.Topic, p.Partition, moved.From, moved.To)
	}
	for _, reason := range [...]events.Reason{events.RemoteObjectDamaged, events.RemoteRecordsLost} {
		if e := p.lastWith(reason); e != nil {
			x.addRemark(e, "stele backup verify "+p.Topic+" lists the affected offsets", "%s-%d: %s (%s)", p.Topic,
				p.Partition, e.Message, e.Cause)
		}
	}
}
