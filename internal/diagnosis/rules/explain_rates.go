package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// observeRates compares the write and commit rates of each member, and of the group.
func (o *observer) observeRates() {
	var total Pace
	var lag, unmeasuredLag int64
	byMember, consumed := map[string]Pace{}, o.facts.Consumed()
	for i, p := range o.Partitions {
		if pace, ok := o.facts.Positions[i].Pace(); ok && consumed[p.TopicPartition()] {
			sum := byMember[p.MemberID]
			sum.Add(pace)
			byMember[p.MemberID] = sum
			total.Add(pace)
			lag += max(0, p.Lag)
		} else {
			unmeasuredLag += max(0, p.Lag)
		}
	}
	rates := fmt.Sprintf("%.1f records per second were written and %.1f committed over the last %s", total.Written,
		total.Committed, humanize.Duration(total.Span))
	switch {
	case o.hasProblem(RecordsSkipped):
		// The commits have passed over records, so their rate is not that at which the group consumes.
	case slices.ContainsFunc(slices.Collect(maps.Values(byMember)), func(p Pace) bool { return p.isSlower() }):
		o.observeSlowMembers(byMember, rates)
	case unmeasuredLag > max(minBacklog, lag/10):
		// Much of the lag is in partitions that do not advance, so the rates of the others say nothing about the group.
	case lag > 0 && total.hasBacklog() && total.WrittenLately < lowerRate*total.Committed:
		left := saturate.Seconds(float64(lag) / (total.Committed - total.WrittenLately))
		o.add(Finding{
			Check: "catching-up", leads: true, Advice: "wait; this needs no action",
			Summary: fmt.Sprintf("group %s is %s behind, and will have caught up in about %s at these rates", o.Group,
				humanize.Plural(int(lag), "record"), humanize.Duration(left)),
			Evidence: []string{fmt.Sprintf("it committed %.1f records per second over the last %s, and %.1f were written lately",
				total.Committed, humanize.Duration(total.Span), total.WrittenLately)},
		})
	case lag > 0 && total.hasBacklog() && total.Committed > 0 && isAboutEqual(total.Committed, total.Written):
		o.add(Finding{
			Check: "steady-lag", Evidence: []string{rates},
			Summary: fmt.Sprintf("group %s commits about as fast as records are written, so its lag does not shrink", o.Group),
			Advice:  "this needs no action if the delay is acceptable; otherwise add consumers (at most one per partition), or speed them up",
		})
	}
}

func isAboutEqual(a, b float64) bool { return min(a, b) >= lowerRate*max(a, b) }

// observeSlowMembers reports a group of which at least one member is slower than the writes to its partitions.
func (o *observer) observeSlowMembers(byMember map[string]Pace, rates string) {
	// The key is "" for consumers that use assign().
	names, owned := map[string]string{"": "the consumer with assign()"}, map[string][]*PartitionExplanation{}
	for _, m := range o.Members {
		names[m.MemberID] = events.Client(m.ClientID, m.Host)
	}
	for i, p := range o.Partitions {
		owned[p.MemberID] = append(owned[p.MemberID], &o.Partitions[i])
	}
	deficit := func(id string) float64 { return byMember[id].Written - byMember[id].Committed }
	members := slices.SortedFunc(maps.Keys(byMember), func(a, b string) int {
		return cmp.Or(cmp.Compare(deficit(b), deficit(a)), cmp.Compare(a, b))
	})
	var slow, evidence []string
	for _, id := range members {
		pace, state := byMember[id], "keeps up"
		if pace.isSlower() {
			slow, state = append(slow, names[id]), "falls behind"
		}
		evidence = append(evidence, fmt.Sprintf("%s %s in %s: %.1f records per second written, %.1f committed",
			names[id], state, whereExplained(owned[id]), pace.Written, pace.Committed))
	}
	found := Finding{
		Check: "slower-than-writes", leads: true, Evidence: evidence,
		Summary: fmt.Sprintf("group %s makes progress, but consumes more slowly than records are written: %s", o.Group, rates),
		Advice: "this may be a peak that will pass, or a slow broker, the network or small fetch sizes may hold the consumers " +
			"back; if they are busy processing, reduce the processing time per record",
	}
	othersKeepUp := len(slow) < len(members)
	if othersKeepUp {
		found.Summary = fmt.Sprintf("group %s falls behind in the partitions of %s, while other members keep up",
			o.Group, someOf(slow))
	}
	switch {
	case o.hindrance != "":
		found.Advice = o.hindrance
	case othersKeepUp:
		found.Advice = "if about as much is written for the others, look at that consumer and its host; otherwise look " +
			"at the producers' keys and the assignment"
	case len(o.Members) < len(o.Partitions):
		found.Advice += fmt.Sprintf(", or add consumers (up to %d, one per partition)", len(o.Partitions))
	default:
		found.Advice += ", or add partitions and consumers: more members alone would be idle"
	}
	o.add(found)
}
