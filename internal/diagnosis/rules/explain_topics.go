package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file observes why nothing arrives in a group's topics.

const (
	// minQuietTime is the least time without a write that is reported.
	minQuietTime = 30 * time.Second
	// maxTopicsCompared bounds the comparisons of names, each of which takes a pass over all topics with traffic.
	maxTopicsCompared = 20
)

func isAutoCreation(e *events.Event) bool {
	return e.Reason == events.TopicCreated && events.Decode[events.AdminInfo](e).Automatic
}

var withoutSeparators = strings.NewReplacer("-", "", "_", "", ".", "")

// similar reports whether one topic name may be a mistake for the other: apart from case and separators, they differ in
// up to two adjacent characters, or one has an extra prefix or suffix.
func similar(a, b string) bool {
	a, b = withoutSeparators.Replace(strings.ToLower(a)), withoutSeparators.Replace(strings.ToLower(b))
	shorter, longer := min(len(a), len(b)), max(len(a), len(b))
	prefix, suffix := 0, 0
	for prefix < shorter && a[prefix] == b[prefix] {
		prefix++
	}
	for prefix+suffix < shorter && a[len(a)-1-suffix] == b[len(b)-1-suffix] {
		suffix++
	}
	const minCommon = 4 // shorter names resemble each other by chance
	common := prefix + suffix
	return a == b || (common >= minCommon && (longer-common <= 2 || common == shorter))
}

// otherWrites describes the writes to those topics outside the group that are selected.
func (o *observer) otherWrites(selected func(topic string) bool) (evidence []string) {
	for _, topic := range slices.Sorted(maps.Keys(o.traffic)) {
		t := o.traffic[topic]
		if t.written == 0 || o.byTopic[topic] != nil || !selected(topic) {
			continue
		}
		line := fmt.Sprintf("%s wrote %s to %s in the last %s", someOf(t.writers), humanize.Bytes(t.written),
			topic, humanize.Duration(o.Surroundings.Activity.Window()))
		if t.fetched == 0 {
			line += ", and no client read it"
		}
		if e := o.autoCreated[topic]; e != nil {
			line += fmt.Sprintf("; that topic was created automatically %s ago, for %s",
				humanize.Duration(o.At.Sub(e.Time)), e.Actor)
		}
		evidence = append(evidence, line)
	}
	return evidence
}

func similarToAny(topics []string) func(string) bool {
	topics = topics[:min(len(topics), maxTopicsCompared)]
	return func(other string) bool {
		return slices.ContainsFunc(topics, func(topic string) bool { return similar(topic, other) })
	}
}

// isStray reports whether a topic looks like the result of a misspelt name: it was auto-created, and nobody reads it.
func (o *observer) isStray(topic string) bool {
	return o.autoCreated[topic] != nil && o.trafficOf(topic).fetched == 0
}

const compareNames = "compare the topic names in the configurations of the producers and the consumers"

// observeMissingTopics reports subscriptions to topics that do not exist.
func (o *observer) observeMissingTopics() {
	var missing []string
	for topic, partitions := range o.Surroundings.PartitionCounts {
		if partitions == 0 && len(o.Members) > 0 {
			missing = append(missing, topic)
		}
	}
	if len(missing) == 0 {
		return
	}
	slices.Sort(missing)
	o.add(Finding{
		Check: "missing-topic", leads: true, Evidence: o.otherWrites(similarToAny(missing)),
		Summary: fmt.Sprintf("group %s subscribes to a topic that does not exist: %s", o.Group, someOf(missing)),
		Advice:  compareNames + ", or create the topic",
	})
}

// observeWrites reports topics that nothing is written to, and where the records may go instead.
func (o *observer) observeWrites() {
	var quiet []string
	var quietFor []time.Duration
	for _, topic := range o.topics() {
		var ofPartitions []time.Duration
		hasWaiting := false
		for _, i := range o.byTopic[topic] {
			ofPartitions = append(ofPartitions, o.facts.Positions[i].unwrittenFor())
			hasWaiting = hasWaiting || o.Partitions[i].Lag > 0
		}
		if shortest := slices.Min(ofPartitions); shortest >= minQuietTime && !hasWaiting {
			quiet, quietFor = append(quiet, topic), append(quietFor, shortest)
		}
	}
	if len(quiet) == 0 {
		o.observeStrayTopics()
		return
	}
	isSimilar := similarToAny(quiet)
	elsewhere := o.otherWrites(func(topic string) bool { return isSimilar(topic) || o.isStray(topic) })
	failures := o.describeWriteFailures(quiet)
	found := Finding{
		Check: "no-writes", Evidence: slices.Concat(failures, elsewhere),
		Summary: fmt.Sprintf("no record has been written to %s for at least %s", someOf(quiet),
			humanize.Duration(slices.Min(quietFor))),
		Advice: "if records are expected, stele clients shows what the producers send, and whether it is rejected",
	}
	if len(o.Members) > 0 && len(quiet) == len(o.byTopic) {
		found.Summary, found.leads = "group "+o.Group+" has nothing new to read: "+found.Summary, true
	}
	if len(failures) == 0 && len(elsewhere) > 0 {
		found.Advice = "if those records are meant for this group, " + compareNames
	}
	o.add(found)
}

// observeStrayTopics reports a misspelt name that only some producers use, so that the group's topics still get records.
func (o *observer) observeStrayTopics() {
	isSimilar := similarToAny(o.topics())
	if evidence := o.otherWrites(func(topic string) bool { return o.isStray(topic) && isSimilar(topic) }); evidence != nil {
		o.add(Finding{
			Check: "similar-topic", Evidence: evidence, Advice: "if those records are meant for this group, " + compareNames,
			Summary: "records are written to an auto-created topic whose name resembles one that group " + o.Group + " reads",
		})
	}
}
