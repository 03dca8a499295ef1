package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Many incidents break no rule: a setting was lowered, a misspelt topic was created, a client is wasteful. Doctor cannot know
// whether they are meant. It lists them as notes, which state facts and do not affect its verdict.

const (
	// noteTime is how far back the notes on changes reach.
	noteTime = 15 * time.Minute
	// maxNotes limits the notes of each kind.
	maxNotes = 8
)

func (s *Snapshot) notes() []Finding {
	notes := []Finding{}
	if s.Options.IsGate() {
		return notes
	}
	var habits []activity.Habit
	for _, b := range s.brokersWithClients() {
		habits = append(habits, b.Status.Clients.Habits...)
	}
	add := func(check string, summaries []string) {
		if more := len(summaries) - maxNotes; more > 0 {
			summaries = append(summaries[:maxNotes], fmt.Sprintf("and %d more of this kind", more))
		}
		notes = append(notes, asNotes(check, summaries)...)
	}
	add(WastefulClient, clients.DescribeHabits(habits))
	add(RiskyClient, s.clientNotes())
	add(AccessDenied, s.pastDenialNotes())
	add(PoorNetwork, s.networkNotes())
	add(UnusualTraffic, s.trafficNotes())
	add(ClusterState, s.stateNotes())
	add(UnusualSetting, s.settingNotes())
	add(RecentChange, s.changeNotes())
	return notes
}

func asNotes(check string, summaries []string) (notes []Finding) {
	for _, summary := range summaries {
		notes = append(notes, Finding{Check: check, Severity: Info, Summary: summary})
	}
	return notes
}

// networkNotes describes the connections that lose packets or have a long round trip, those between brokers first.
func (s *Snapshot) networkNotes() []string {
	var betweenBrokers, toClients []string
	for _, b := range s.brokersWithClients() {
		for _, n := range b.Status.Clients.PoorNetworks {
			note := describeNetwork(b.Broker.Broker, n) + "; if this lasts or requests are slow, have that network checked"
			if n.Broker >= 0 {
				betweenBrokers = append(betweenBrokers, note)
			} else {
				toClients = append(toClients, note)
			}
		}
	}
	return append(betweenBrokers, toClients...)
}

func peerOf(n activity.PoorNetwork) string {
	if n.Broker >= 0 {
		return fmt.Sprint("broker ", n.Broker)
	}
	return "the clients at " + n.Host
}

func describeNetwork(broker int32, n activity.PoorNetwork) string {
	var faults []string
	if n.LossySeconds > 0 {
		faults = append(faults, fmt.Sprintf("has lost packets in %d of the last %d seconds", n.LossySeconds, activity.HealthSeconds))
	}
	if n.RoundTripMs > 0 {
		faults = append(faults, "has a round-trip time of "+humanize.Latency(time.Duration(n.RoundTripMs)*time.Millisecond))
	}
	return fmt.Sprintf("the network between broker %d and %s %s", broker, peerOf(n), strings.Join(faults, ", and "))
}

// hasPoorNetwork reports whether the connections between a broker and another one lose packets or are slow, unless the other
// has that trouble with more brokers, and so is the one with the fault.
func (s *Snapshot) hasPoorNetwork(id int32) bool {
	peers := map[int32][]int32{}
	for _, b := range s.brokersWithClients() {
		for _, n := range b.Status.Clients.PoorNetworks {
			if own := b.Broker.Broker; n.Broker >= 0 {
				peers[own] = distinct(peers[own], []int32{n.Broker})
				peers[n.Broker] = distinct(peers[n.Broker], []int32{own})
			}
		}
	}
	return slices.ContainsFunc(peers[id], func(other int32) bool { return len(peers[other]) <= len(peers[id]) })
}

// changeNotes describes the recent events, with one line for those that differ only in their topic, group or partition.
// The newest come first, except that routine ones come last.
func (s *Snapshot) changeNotes() (notes []string) {
	var news []*events.Event
	for _, e := range slices.Backward(s.Recent) {
		isNormal := e.Reason == events.BrokerUnfenced || e.Kind == events.MemberJoined
		// AlterConfigs repeats the settings that it keeps.
		isUnchanged := e.Kind == events.ConfigChange && e.Details["was"] != "" && e.Details["was"] == e.Details["value"]
		if s.Now.Sub(e.Time) > noteTime || isNormal || isUnchanged || e.Coalesced > 0 {
			continue
		}
		news = append(news, e)
	}
	changes := humanize.GroupBy(news, s.describeChange)
	isRoutine := func(same []*events.Event) int {
		e := same[0]
		if e.Kind == events.LogStart || (e.Reason == events.TopicCreated && !isAutoCreation(e)) {
			return 1
		}
		return 0
	}
	slices.SortStableFunc(changes, func(a, b []*events.Event) int { return cmp.Compare(isRoutine(a), isRoutine(b)) })
	for _, same := range changes {
		var names, topics []string
		for _, e := range same {
			topics = append(topics, e.Topic)
			if name := strings.TrimSpace(prefixed("group ", e.Group) + " " + prefixed("topic ", e.Topic)); name != "" {
				names = distinct(names, []string{name})
			}
		}
		records := countRecords(same)
		line := fmt.Sprintf("%s ago: %s", age(s.Now.Sub(same[0].Time).Milliseconds()), s.describeChange(same[0]))
		if len(names) > 0 {
			line = strings.Replace(line, " ago: ", " ago, "+listOf(names)+": ", 1)
		}
		// Each replica records the move of its own log start, so those would be counted several times.
		if records > 0 && same[0].Kind != events.LogStart {
			line += "; " + humanize.Plural(int(records), "record")
		}
		notes = append(notes, line)
		if same[0].Reason == events.LogDiverged {
			notes = append(notes, s.producersWithoutReplication(topics)...)
		}
	}
	return notes
}

func prefixed(prefix, text string) string {
	if text == "" {
		return ""
	}
	return prefix + text
}

// describeChange says what an event has changed and who did it, without its topic, group, partition or offsets.
func (s *Snapshot) describeChange(e *events.Event) string {
	by := ""
	if events.IsClient(e.Actor) {
		by = ", by " + e.Actor
	}
	switch {
	case e.Kind == events.LogStart:
		return "old records were deleted: " + e.Cause
	case e.Reason == events.PurgedEarly:
		return fmt.Sprintf("broker %d has erased its copy of deleted records early, so they can no longer be undeleted from there: %s",
			e.Node, e.Cause)
	case e.Reason == events.LogDiverged && s.isMirror(e.Topic):
		// A failback removes acknowledged records without any election.
		return fmt.Sprintf("broker %d truncated records of a mirror that its leader or source does not have", e.Node)
	case e.Reason == events.LogDiverged:
		return fmt.Sprintf("broker %d truncated records that the new leader does not have; unless a failover, a restore or an "+
			"unclean election caused that, none of them had been acknowledged with acks=all", e.Node)
	case e.Kind == events.Truncation:
		return fmt.Sprintf("%s on broker %d", e.Message, e.Node)
	case e.Reason == events.BrokerFenced:
		return fmt.Sprintf("the cluster stopped using broker %s%s", e.Details["broker"], prefixed(": ", e.Cause))
	case e.Kind == events.BrokerChange:
		return fmt.Sprintf("%s (broker %s)%s", e.Message, e.Details["broker"], prefixed(": ", e.Cause))
	case e.Kind == events.ConfigChange:
		return DescribeSetting(e) + by
	case e.Kind == events.Admin && e.Details["nodeId"] != "":
		return fmt.Sprintf("%s (node %s)%s", e.Message, e.Details["nodeId"], by)
	case e.Reason == events.PartitionsAdded:
		return fmt.Sprintf("partitions were added%s, so the default partitioners now send many keys to other partitions, "+
			"and consumers can see a key's new records before its older ones%s",
			prefixed(" for a total of ", e.Details["partitions"]), by)
	case e.Reason == events.FirstOffsetSet:
		return "the group's first offset was set" + by
	case e.Reason == events.TransactionTimedOut:
		return timedOut(e)
	case e.Reason == events.ACLCreated:
		return fmt.Sprintf("%s (%s)%s", e.Message, e.Details["acl"], by)
	case e.Kind == events.Access:
		var details []string
		for _, name := range slices.Sorted(maps.Keys(e.Details)) {
			details = append(details, e.Details[name])
		}
		return fmt.Sprintf("%s (%s)%s", e.Message, strings.Join(details, " "), by)
	case isAutoCreation(e):
		return "created automatically, with default settings, at the request of " + e.Actor
	case e.Kind == events.OffsetRemoved || e.Kind == events.Undelivered:
		return e.Message + ": " + cmp.Or(e.Reason.Description(), string(e.Reason)) + by
	}
	return e.Message + by
}

// DescribeSetting describes an event of the kind ConfigChange.
func DescribeSetting(e *events.Event) string {
	name := e.Details["name"]
	was, value := config.ReadableValue(name, e.Details["was"]), config.ReadableValue(name, e.Details["value"])
	resource := e.Details["resource"]
	if strings.TrimSpace(resource) == "broker" {
		resource = "all brokers" // the defaults of the cluster are those of the broker without a name
	}
	setting := name + prefixed(" of ", resource)
	switch application, isApplication := config.ApplicationOf(name); {
	case isApplication:
		return "the entry of application " + application + " was changed"
	case was == "" && e.Details["operation"] == "delete":
		return setting + " was reset to its default"
	case name == "notify.critical.only" && value == "":
		// `stele notify add` writes this setting, so the reader may never have seen its name.
		return "notifications were set to include warnings for every receiver"
	case was == "" && value == "":
		return setting + " was set"
	case name == "cleanup.policy" && strings.Contains(value, "compact") && !strings.Contains(was, "compact"):
		return fmt.Sprintf("%s was changed to %s, so compaction now removes all but the last record of each key", setting, value)
	case name == "cleanup.policy" && was == "compact" && value != "compact":
		return fmt.Sprintf("%s is no longer only compact, so retention now also deletes the last record of a key", setting)
	}
	return fmt.Sprintf("%s was changed from %s to %s", setting, cmp.Or(was, "its default"), cmp.Or(value, "its default"))
}

// timedOut describes an event with the reason TransactionTimedOut.
func timedOut(e *events.Event) string {
	return fmt.Sprintf("the coordinator aborted a transaction of %s, because it was open for longer than its "+
		"transaction.timeout.ms of %s", e.Details["transactionalId"], e.Details["timeoutMs"])
}

// checkUncleanElections reports the partitions that have lost acknowledged records, or may have, because a replica that was
// out of sync became their leader.
func (s *Snapshot) checkUncleanElections() []Finding {
	f := Finding{
		Check: UncleanElection, Severity: Warning, Fix: "stele events --kind unclean-election,truncation",
		Advice: "write any lost records again, and check the consumers that had read them; with " +
			"unclean.leader.election.enable=false a partition waits for an in-sync replica instead; " +
			"this finding ends by itself within an hour",
	}
	byPartition := map[kafka.TopicPartition][]*events.Event{}
	for _, e := range s.Recent {
		byPartition[partitionID(e.Topic, e.Partition)] = append(byPartition[partitionID(e.Topic, e.Partition)], e)
	}
	// Records that are still kept have a finding of their own, with their offsets.
	for _, kept := range s.checkDiscarded() {
		for _, at := range kept.Partitions {
			delete(byPartition, at)
		}
	}
	for _, at := range slices.SortedFunc(maps.Keys(byPartition), kafka.TopicPartition.Compare) {
		recorded := byPartition[at]
		elected := slices.IndexFunc(recorded, func(e *events.Event) bool { return e.Kind == events.UncleanElection })
		// An operator who has forced the election has been shown its risk.
		isRequested := slices.ContainsFunc(recorded, func(e *events.Event) bool { return e.Reason == events.UncleanElectionRequested })
		if elected < 0 || isRequested {
			continue
		}
		line := fmt.Sprintf("%s: broker %d was elected %s ago, although it was not in sync", at, recorded[elected].Node,
			age(s.Now.Sub(recorded[elected].Time).Milliseconds()))
		for _, e := range recorded[elected:] {
			if e.Kind == events.Truncation && e.Cost.Records > 0 {
				f.Severity = Critical
				line += fmt.Sprintf("; broker %d then truncated %s from offset %s", e.Node,
					humanize.Plural(int(e.Cost.Records), "record"), e.Details["to"])
			}
		}
		f.Partitions, f.Evidence = append(f.Partitions, at), append(f.Evidence, line)
	}
	if f.Partitions == nil {
		return nil
	}
	verb := "may have lost"
	if f.Severity == Critical {
		verb = "has lost"
	}
	f.Summary = fmt.Sprintf("an unclean leader election %s records in %s: a broker with an outdated copy took over", verb,
		humanize.Plural(len(f.Partitions), "partition"))
	s.adviseOnState(&f)
	return []Finding{f}
}

// countRecords sums the records that events have cost. A broker reports offsets that recovery did not find, and reports them
// again when it becomes the leader without them. They count once.
func countRecords(all []*events.Event) (records int64) {
	type loss struct {
		at       kafka.TopicPartition
		from, to string
	}
	counted := map[loss]bool{}
	for _, e := range all {
		if e.Reason == events.LogRecovered {
			lost := loss{partitionID(e.Topic, e.Partition), e.Details["from"], e.Details["to"]}
			if counted[lost] {
				continue
			}
			counted[lost] = true
		}
		records += e.Cost.Records
	}
	return records
}

// FewNotes returns at most four notes: all of them, or the first of up to three kinds and a count of the others.
func (r Report) FewNotes() []Finding {
	const shown = 3
	if len(r.Notes) <= shown+1 {
		return r.Notes
	}
	var few []Finding
	// The kinds that most often explain an incident come first.
	kinds := []string{
		RecentChange, AccessDenied, ClusterState, MirrorState, PoorNetwork, RiskyClient, WastefulClient, UnusualTraffic, UnusualSetting,
	}
	for _, kind := range kinds {
		first := slices.IndexFunc(r.Notes, func(note Finding) bool { return note.Check == kind })
		if first >= 0 && len(few) < shown {
			few = append(few, r.Notes[first])
		}
	}
	more := fmt.Sprintf("and %d more, which `stele doctor --notes` shows", len(r.Notes)-len(few))
	return append(few, Finding{Severity: Info, Summary: more})
}
