package rules

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// holder describes who holds records, and for how long.
func (x *Explanation) holder(r extension.InFlight) string {
	switch r.State {
	case "archiving":
		return "waiting for the dead letter queue"
	case "available":
		return "waiting for the next delivery"
	}
	text := "held by member " + r.Member
	if i := slices.IndexFunc(x.Members, func(m groups.GroupMember) bool { return m.MemberID == r.Member }); i >= 0 {
		text += " (" + events.Client(x.Members[i].ClientID, x.Members[i].Host) + ")"
	}
	return text + " for up to " + humanize.Duration(max(0, time.UnixMilli(r.LockExpiresMs).Sub(x.At)))
}

// diagnoseShare sets the finding of a share group's partition.
func (x *Explanation) diagnoseShare(p *PartitionExplanation) {
	var worst extension.InFlight
	for _, r := range p.InFlight {
		if r.DeliveryCount > worst.DeliveryCount {
			worst = r
		}
	}
	switch {
	case p.TopicGone || p.Leader < 0 || p.HighWatermark < 0 || p.LogStart < 0:
		p.diagnosePosition()
	case p.CommittedOffset < 0:
		p.setFinding(FindingNoCommit, "the group has no start offset yet: it starts according to share.auto.offset.reset", "")
	case p.CommittedOffset < p.LogStart:
		p.setFinding(FindingBelowLogStart, humanize.Offsets(p.CommittedOffset, p.LogStart-1)+
			" were deleted before their delivery was complete", "the group continues at the log start")
	case worst.DeliveryCount > 1:
		p.setFinding(FindingRedelivered,
			fmt.Sprintf("%s: delivered %d times, now %s", humanize.Offsets(worst.FirstOffset, worst.LastOffset),
				worst.DeliveryCount, x.holder(worst)),
			fmt.Sprintf("members may release it, stop while they hold it, or exceed share.record.lock.duration.ms; to see it: "+
				"stele consume %s --partition %d --from %d --count 1", p.Topic, p.Partition, worst.FirstOffset))
	default:
		if p.diagnoseProgress(len(x.Members) > 0); p.Lag == 0 {
			p.setFinding(FindingFine, "the delivery of all records is complete", "")
		} else if len(p.InFlight) > 0 {
			p.Verdict += fmt.Sprintf("; offset %d is %s", p.InFlight[0].FirstOffset, x.holder(p.InFlight[0]))
		}
	}
}

// remarkOnShare reports records that a share group has given up, and truncations of its state.
func (x *Explanation) remarkOnShare(p *PartitionExplanation) {
	if e := p.last(events.Undelivered); e != nil {
		info := events.Decode[events.UndeliveredInfo](e)
		x.addRemark(e, "stele events --kind undelivered lists all such records; errors.deadletterqueue.topic.name keeps them",
			"%s-%d: gave up on %s: %s", p.Topic, p.Partition, humanize.Offsets(info.FirstOffset, info.LastOffset), e.Cause)
	}
	if e := p.last(events.CommitMovedBack); e != nil && e.Reason == events.ShareStateTruncated {
		moved := events.Decode[events.CommitMovedBackInfo](e)
		x.addRemark(e, "the records that the group had received at these offsets are no longer in the log",
			"%s-%d: %s: %s", p.Topic, p.Partition, humanize.Offsets(moved.To, moved.From-1), e.Cause)
	}
}
