package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file observes how a group's partitions are divided among its members.

func partitionsOf(m groups.GroupMember) (owned []kafka.TopicPartition) {
	for topic, partitions := range m.Assigned {
		for _, p := range partitions {
			owned = append(owned, partitionID(topic, p))
		}
	}
	return owned
}

// observeUnowned reports partitions of subscribed topics that have neither an owner nor a commit. Those with a commit
// have a finding of their own.
func (o *observer) observeUnowned() {
	listed := map[kafka.TopicPartition]bool{}
	for _, p := range o.Partitions {
		listed[p.TopicPartition()] = true
	}
	var unowned []kafka.TopicPartition
	for topic, count := range o.Surroundings.PartitionCounts {
		for p := range int32(count) {
			if at := (partitionID(topic, p)); !listed[at] {
				unowned = append(unowned, at)
			}
		}
	}
	if len(unowned) == 0 {
		return
	}
	if len(o.Members) == 0 {
		o.add(Finding{
			Check: "unowned-partitions", leads: true,
			Summary: fmt.Sprintf("group %s has no committed offset in %s: its consumers choose their partitions with assign(), and "+
				"may read only the others", o.Group, namePartitions(unowned)),
			Advice: "unless another application reads them, or they are empty, assign those partitions too, or use subscribe()",
		})
		return
	}
	o.add(Finding{
		Check: "unowned-partitions", leads: true,
		Summary: fmt.Sprintf("group %s does not read %s: its members subscribe to the topic, but none is assigned there",
			o.Group, namePartitions(unowned)),
		Advice: "consumers notice added partitions only when they refresh their metadata (metadata.max.age.ms, 5 minutes " +
			"by default); with auto.offset.reset=latest they then skip what was written until then; if none were added lately, " +
			"check the consumers' partition.assignment.strategy, which divides the partitions among them",
	})
}

// application returns the part of a client ID that instances of one application have in common. They usually differ in a
// number, a generated suffix that has a digit, or a single letter.
func application(clientID string) string {
	var kept []string
	isSeparator := func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) }
	for _, word := range strings.FieldsFunc(clientID, isSeparator) {
		if digit := strings.IndexFunc(word, unicode.IsDigit); digit >= 0 {
			isNumberedName := len(kept) == 0 && strings.TrimRightFunc(word, unicode.IsDigit) == word[:digit]
			if isNumberedName {
				return word[:digit]
			}
			break
		}
		if len(word) > 1 {
			kept = append(kept, word)
		}
	}
	return strings.Join(kept, "-")
}

// observeApplications reports signs that several applications use one group.id.
func (o *observer) observeApplications() {
	byApplication, bySubscription := map[string][]groups.GroupMember{}, map[string][]groups.GroupMember{}
	for _, m := range o.Members {
		if name := application(m.ClientID); name != "" {
			byApplication[name] = append(byApplication[name], m)
		}
		if topics := strings.Join(m.Subscribed, ","); topics != "" {
			bySubscription[topics] = append(bySubscription[topics], m)
		}
	}
	found := Finding{
		Check: "shared-group",
		Advice: "each record goes to only one member of a group, and all members take part in its rebalances; if these " +
			"are different applications, give each its own group.id",
	}
	sets := byApplication
	switch {
	case len(bySubscription) > 1:
		sets = bySubscription
		found.Summary = fmt.Sprintf("the members of group %s subscribe to different topics, as different applications would",
			o.Group)
	case len(byApplication) > 1:
		found.leads = true
		found.Summary = fmt.Sprintf("group %s splits its partitions between clients that look like different "+
			"applications (%s), so each gets only a part of the records", o.Group,
			someOf(slices.Collect(maps.Keys(byApplication))))
	default:
		return
	}
	for _, key := range slices.Sorted(maps.Keys(sets)) {
		found.Evidence = append(found.Evidence, describeMembers(sets[key]))
	}
	o.add(found)
}

// describeMembers says what members with the same subscription own.
func describeMembers(members []groups.GroupMember) string {
	var clients []string
	var owned []kafka.TopicPartition
	for _, m := range members {
		clients = append(clients, events.Client(m.ClientID, m.Host))
		owned = append(owned, partitionsOf(m)...)
	}
	text := someOf(clients) + ": "
	if topics := members[0].Subscribed; len(topics) > 0 {
		text += "subscribed to " + someOf(topics) + ", "
	}
	if len(owned) == 0 {
		return text + "assigned nothing"
	}
	return text + "assigned " + namePartitions(owned)
}

// observeBalance reports members without partitions, or else members with far more than others.
func (o *observer) observeBalance() {
	var idle []string
	var counts []int
	assigned := 0
	for _, m := range o.Members {
		count := len(partitionsOf(m))
		counts, assigned = append(counts, count), assigned+count
		if count == 0 {
			idle = append(idle, events.Client(m.ClientID, m.Host))
		}
	}
	if assigned == 0 {
		return // the verdict says so
	}
	fewest, most := slices.Min(counts), slices.Max(counts)
	advice := "the assignor " + o.Protocol + " divides partitions only among the members that subscribe to their topic"
	if o.Protocol == "range" {
		advice = "this needs no action unless the busiest members fall behind: the range assignor divides each topic on its own, " +
			"and favors the same members each time; the consumers' partition.assignment.strategy can select a round-robin or sticky one"
	}
	switch {
	case len(idle) > 0:
		summary := fmt.Sprintf("group %s has %s without a partition", o.Group, humanize.Plural(len(idle), "idle member"))
		if most == 1 && assigned == len(o.Partitions) {
			summary += fmt.Sprintf(", because it has more members (%d) than partitions (%d)", len(o.Members), assigned)
			advice = "one partition is read by one member; add partitions if the idle ones are meant to share the load; " +
				"as spares, they do no harm"
		}
		o.add(Finding{Check: "idle-members", Summary: summary, Evidence: []string{someOf(idle)}, Advice: advice})
	case most >= 2*fewest && most-fewest >= 2:
		o.add(Finding{
			Check: "uneven-assignment", Advice: advice,
			Summary:  fmt.Sprintf("the members of group %s have between %d and %d partitions each", o.Group, fewest, most),
			Evidence: []string{describeMembers([]groups.GroupMember{o.Members[slices.Index(counts, most)]})},
		})
	}
}
