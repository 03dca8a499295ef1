package rules

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/humanize"
)

// observeNewGroup reports a group that began lately without committed offsets, and reads the records from before its
// start. If an application has changed its group.id, it processes those a second time.
func (o *observer) observeNewGroup() {
	age := o.At.Sub(o.firstJoin)
	// A coordinator that took over later may have lost the first commits to compaction.
	if o.firstJoin.IsZero() || age > TrafficWindow || o.facts.CoordinatorAge < age {
		return
	}
	if o.hasLostOffsets {
		return // that is reported as the reason for its reset
	}
	var replaying []*PartitionExplanation
	for i := range o.facts.Positions {
		p := &o.facts.Positions[i]
		if p.Progress != nil && p.Progress.First.AgoMs > age.Milliseconds() {
			return // the group had committed before that join
		}
		if p.beganWithOlderRecords(age) {
			replaying = append(replaying, &o.Partitions[i])
		}
	}
	if len(replaying) == 0 {
		return
	}
	var topics []string
	for _, p := range replaying {
		topics = append(topics, p.Topic)
	}
	o.add(Finding{
		Check: "new-group", leads: true,
		Summary: fmt.Sprintf("group %s is new: it started %s ago without committed offsets, and began with the older records of %s, "+
			"as auto.offset.reset=earliest does", o.Group, humanize.Duration(age), someOf(topics)),
		Advice: "if the application had another group.id before, it processes those records a second time: go back to that " +
			"group.id, or stop the consumers and use stele group reset-offsets",
	})
}
