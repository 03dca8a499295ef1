package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file observes what a group's clients experience.

// concerns reports whether a symptom is one of the group's consumers.
func (o *observer) concerns(y *activity.Symptom) bool {
	if y.Group != "" {
		return y.Group == o.Group && !o.isOfTool(y)
	}
	// Default client IDs are shared, so a fetch of another topic is that of another application on the same host.
	isOtherTopic := y.Topic != "" && y.Topic != activity.Other && len(o.byTopic) > 0 && o.byTopic[y.Topic] == nil
	if y.API == "Fetch" && isOtherTopic {
		return false
	}
	// An application's producer often has the same client ID as its consumer.
	return y.API != "Produce" && slices.ContainsFunc(y.ClientIDs, func(id string) bool {
		return o.isOwn(activity.Client{ID: id, Host: y.Host})
	})
}

// toolAPIs name a group, but no consumer sends them.
var toolAPIs = []string{
	"DescribeGroups", "ConsumerGroupDescribe", "ShareGroupDescribe", "StreamsGroupDescribe", "DeleteGroups", "OffsetDelete",
	"DescribeShareGroupOffsets", "AlterShareGroupOffsets", "DeleteShareGroupOffsets",
}

// isOfTool reports whether the requests of a symptom that names the group came from an administrative tool.
func (o *observer) isOfTool(y *activity.Symptom) bool {
	// Consumers send these too, so only the client ID of this command tells its own requests from theirs.
	isLookup := y.API == "FindCoordinator" || y.API == "OffsetFetch"
	isThisCommand := slices.Equal(y.ClientIDs, []string{"stele"}) && !o.isOwn(activity.Client{ID: "stele", Host: y.Host})
	return slices.Contains(toolAPIs, y.API) || (isLookup && isThisCommand && len(o.Members) > 0)
}

// ownClientIDs returns those of a symptom's client IDs that are the group's. A broker keeps one symptom for all clients of a
// user on a host, which includes this command when it reads a damaged record.
func (o *observer) ownClientIDs(y *activity.Symptom) []string {
	if y.Group != "" {
		return y.ClientIDs // they may include a consumer that has not been able to join
	}
	return slices.DeleteFunc(slices.Clone(y.ClientIDs), func(id string) bool {
		return !o.isOwn(activity.Client{ID: id, Host: y.Host})
	})
}

// whatHappens describes a symptom without its client, as in "reads are throttled".
func whatHappens(y *activity.Symptom) string {
	switch {
	case y.Error == activity.Throttled:
		return purposeOf(y.API) + " are throttled"
	case y.Error == activity.Slow:
		return fmt.Sprintf("%s are slow (%s)", purposeOf(y.API), activityIn(y.Phase))
	}
	return purposeOf(y.API) + " fail " + errorCause(y.Error)
}

// describeSymptoms returns a line for each symptom, but only one for the same symptom on several brokers.
func describeSymptoms(symptoms []activity.Symptom) (lines []string) {
	seen := map[string]bool{}
	for _, y := range symptoms {
		line := events.Client(someOf(y.ClientIDs), y.Host) + ": " + whatHappens(&y)
		if y.Topic != "" {
			line += ", for topic " + y.Topic
		}
		if seen[line] {
			continue
		}
		seen[line] = true
		if y.Ongoing {
			line += ", for the last " + humanize.Duration(time.Duration(y.SinceMs)*time.Millisecond)
		} else {
			line += ", last " + humanize.Duration(time.Duration(y.LatestMs)*time.Millisecond) + " ago"
		}
		if y.Detail != "" {
			line += ": " + y.Detail
		}
		lines = append(lines, line)
	}
	return lines
}

// observeRequests reports the failing, slow and throttled requests of the group's consumers.
func (o *observer) observeRequests() {
	own := slices.DeleteFunc(slices.Clone(o.Surroundings.Symptoms), func(y activity.Symptom) bool {
		return !o.concerns(&y) || y.Denial != nil // Problems has the denials, with the ACL that is missing
	})
	if len(own) == 0 {
		return
	}
	for i := range own {
		own[i].ClientIDs = o.ownClientIDs(&own[i])
	}
	slices.SortStableFunc(own, func(a, b activity.Symptom) int { return cmp.Compare(a.LatestMs, b.LatestMs) })
	main := &own[max(0, slices.IndexFunc(own, func(y activity.Symptom) bool { return y.Ongoing }))]
	found := Finding{
		Check: "requests", Evidence: describeSymptoms(own),
		// A consumer that was rejected once has usually exited, so that stays the reason for an empty group.
		leads:    main.Ongoing || len(o.Members) == 0,
		keepsOut: main.Ongoing && len(o.Members) == 0,
		Summary:  fmt.Sprintf("group %s has a consumer whose %s", o.Group, whatHappens(main)),
		Advice:   "run `stele doctor`, which looks for the cause; `stele clients` shows all requests of these clients",
	}
	if main.Error == activity.Throttled && main.Cause != activity.LowDiskSpace {
		found.Summary, found.isThrottle = found.Summary+" by a quota", main.Ongoing
		found.Advice = "if the group has to read faster, raise that quota with stele quota set"
	}
	if !main.Ongoing {
		found.Summary += ", last " + humanize.Duration(time.Duration(main.LatestMs)*time.Millisecond) + " ago"
	}
	o.add(found)
	o.hindrance = adviceOnHindrance(own)
}

// adviceOnHindrance returns the advice for a group that lags while the requests that it needs to read and to commit are
// throttled, slow or failing, or "" if they are not. The speed of the application cannot be judged until that has ended.
func adviceOnHindrance(own []activity.Symptom) string {
	for _, y := range own {
		if y.Ongoing && slices.Contains([]string{"Fetch", "ShareFetch", "OffsetFetch", "ListOffsets", "TxnOffsetCommit"}, y.API) {
			return "its " + whatHappens(&y) + ", which holds it back: resolve that first, with the help of `stele doctor`"
		}
	}
	return ""
}

// deferToHindrance replaces the advice that would blame the application for a lag that its requests explain.
func (x *Explanation) deferToHindrance() {
	if x.hindrance == "" {
		return
	}
	for i := range x.Problems {
		if p := &x.Problems[i]; p.Check == GroupFallingBehind || p.Check == GroupStalled {
			p.Advice, p.Fix = x.hindrance, ""
		}
	}
	for i := range x.Partitions {
		if p := &x.Partitions[i]; p.Finding == FindingBehind && p.Advice != "" {
			p.Advice = x.hindrance
		}
	}
}

// WithEarlyFailures adds to the error for an unknown group the failures that stop a consumer before it names its group.
// librdkafka, for example, does not join while none of its topics exists.
func WithEarlyFailures(err error, symptoms []activity.Symptom) error {
	const shown = 3
	lines := describeSymptoms(slices.DeleteFunc(slices.Clone(symptoms), func(y activity.Symptom) bool {
		return y.Denial != nil || (y.API != "Metadata" && y.API != activity.Connection)
	}))
	if len(lines) == 0 {
		return err
	}
	return fmt.Errorf("%w; a consumer may not join until it can connect and its topics exist, so one of these may be "+
		"meant for it: %s", err, humanize.OneLine(strings.Join(lines[:min(len(lines), shown)], "; ")))
}

// describeWriteFailures describes what keeps producers from writing to topics.
func (o *observer) describeWriteFailures(topics []string) []string {
	return describeSymptoms(slices.DeleteFunc(slices.Clone(o.Surroundings.Symptoms), func(y activity.Symptom) bool {
		return y.API != "Produce" || !slices.Contains(topics, y.Topic)
	}))
}

// observeFetchWaits reports fetches that a broker holds although records arrive. With fetch.min.bytes=1, the first batch
// would end the wait, so there would be about as many fetches as batches.
func (o *observer) observeFetchWaits() {
	const (
		minWait            = time.Second // twice the default of fetch.max.wait.ms
		minBatchesPerFetch = 3
	)
	var evidence []string
	reports := o.Surroundings.Activity.Brokers
	for _, broker := range slices.Sorted(maps.Keys(reports)) {
		var fetches, batches int64
		var waited time.Duration
		for _, row := range reports[broker].Rows {
			if row.API == "Fetch" && row.Topic == "" && o.isOwn(row.Client) {
				fetches += row.Requests
				waited += row.Time[activity.Wait]
			} else if o.byTopic[row.Topic] != nil {
				batches += row.Batches
			}
		}
		if fetches == 0 {
			continue
		}
		if mean := waited / time.Duration(fetches); mean >= minWait && batches >= minBatchesPerFetch*fetches {
			evidence = append(evidence, fmt.Sprintf("broker %d held %s for %s on average, while %d batches were written",
				broker, humanize.Plural(int(fetches), "Fetch request"), humanize.Latency(mean), batches))
		}
	}
	if len(evidence) > 0 {
		o.add(Finding{
			Check: "fetch-waits", Evidence: evidence,
			Summary: "the fetches of group " + o.Group + " wait at the broker although records keep arriving",
			Advice: "a broker responds once it has fetch.min.bytes, or after fetch.max.wait.ms; lower either in the " +
				"consumers to get records sooner",
		})
	}
}

// rejectedConsumer returns the observation of a running consumer that cannot join the empty group, or nil.
func (x *Explanation) rejectedConsumer() *Finding {
	if at := slices.IndexFunc(x.Observations, func(o Finding) bool { return o.keepsOut }); at >= 0 {
		return &x.Observations[at]
	}
	return nil
}
