package rules

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const failInsteadAdvice = "auto.offset.reset=none makes a consumer fail instead of jumping"

// A jump sums up the resets of a group in one direction.
type jump struct {
	partitions []kafka.TopicPartition
	when       period
	clients    []string
	rivals     []string
	certain    bool // at least one reset cannot have come from another group
	example    Reset

	hasUnexamined bool // see Reset
}

// add adds a reset. Calls must be ordered by partition.
func (j *jump) add(r Reset) {
	if len(j.partitions) == 0 {
		j.example = r
	}
	if n := len(j.partitions); n == 0 || j.partitions[n-1] != r.TopicPartition {
		j.partitions = append(j.partitions, r.TopicPartition)
	}
	j.when.add(r.Fetch.Time)
	j.hasUnexamined = j.hasUnexamined || r.hasUnexamined
	j.clients, j.rivals = append(j.clients, r.Fetch.Actor), append(j.rivals, r.Rivals...)
	j.certain = j.certain || len(r.Rivals) == 0
}

// problem returns a problem with the evidence of who reset, when and where. deed says what the group did.
func (j *jump) problem(kind string, g *Group, deed string) Finding {
	r := j.example
	example := fmt.Sprintf("in %s it requested offset %d when the log began at %d and ended before %d", r.TopicPartition, r.Offset,
		r.LogStart, r.LogEnd)
	if r.ResumedAt >= 0 {
		example += fmt.Sprintf(", and continued at %d", r.ResumedAt)
	}
	if len(j.partitions) > 1 {
		example = "for example, " + example
	}
	problem := Finding{
		Check: kind, Time: j.when.last, Partitions: j.partitions,
		Summary:  fmt.Sprintf("group %s %s in %s %s", g.Name, deed, namePartitions(j.partitions), j.when),
		Evidence: []string{someOf(j.clients) + " asked for an offset that the log did not have, and jumped as its auto.offset.reset says", example},
	}
	if !j.certain {
		problem.Rivals = slices.Compact(slices.Sorted(slices.Values(j.rivals)))
		problem.Summary = strings.Replace(problem.Summary, " "+deed, " may have "+deed, 1)
		problem.Evidence = append(problem.Evidence, "it may have been a consumer of "+someOf(j.rivals)+
			" instead, which has the same client.id and host; give each application its own client.id")
	}
	return problem
}

// count formats the number of records in the resets of a jump.
func (h *History) count(j *jump, n int64) string {
	if h.overflows || j.hasUnexamined {
		return "at least " + records(n)
	}
	return records(n)
}

// skipped reports records that were deleted before the group read them, once a consumer has moved on. It adds those
// that auto.offset.reset=latest passed over.
func (h *History) skipped(g *Group, resets []Reset) []Finding {
	var j jump
	var deleted, passed int64
	causes := losses{}
	counted := map[kafka.TopicPartition]int64{} // the offset up to which records are in the sums
	onlyMarkers := true
	for _, r := range resets {
		// Without a sign of either, the consumer has failed or stopped, and RecordsExpired applies.
		movedOn := r.ResumedAt >= 0 || r.position.Offset >= r.LogStart
		// A consumer that does not commit after its reset makes the same reset at each start.
		from, to := max(r.Offset, counted[r.TopicPartition]), max(r.ResumedAt, r.LogStart)
		if r.Offset < 0 || r.Offset >= r.LogStart || !movedOn || h.recordsIn(r.TopicPartition, from, to) == 0 {
			continue
		}
		j.add(r)
		counted[r.TopicPartition] = to
		if count := h.recordsIn(r.TopicPartition, from, r.LogStart); count > 0 {
			causes.add(h.deletionOf(r.TopicPartition, from), r.Topic, count)
			deleted += count
		}
		passed += h.recordsIn(r.TopicPartition, max(from, r.LogStart), to)
		// A client that has read everything may have committed the offset of the last transaction marker.
		onlyMarkers = onlyMarkers && to-from == 1
	}
	if len(j.partitions) == 0 {
		return nil
	}
	problem := j.problem(RecordsSkipped, g, "skipped "+h.count(&j, deleted+passed))
	lines, cause, advice := causes.describe()
	problem.Summary += ", because " + nameCause(cause) + " had removed its next records"
	if passed > 0 {
		lines = append(lines, fmt.Sprintf("the reset also passed over %s that had not been deleted, as "+
			"auto.offset.reset=latest does", records(passed)))
		advice += "; to read what is left, stop the consumers and run " + rewindAdvice(g.Name, j.partitions)
	}
	if onlyMarkers {
		problem.Doubtful = true
		lines = append(lines, "a single offset per partition may be a transaction marker, and not a record")
	}
	if !g.isOfConsole() {
		problem.Severity = Critical
	}
	problem.Evidence = append(lines, problem.Evidence...)
	problem.Advice = advice + "; " + failInsteadAdvice
	return []Finding{problem}
}

// rewindAdvice names the command that moves a group to the start of some partitions. It never names a whole topic, in
// whose other partitions the group would read everything again.
func rewindAdvice(group string, partitions []kafka.TopicPartition) string {
	const maxInCommand = 12
	listed := partitions[:min(len(partitions), maxInCommand)]
	var flags []string
	for _, ofTopic := range humanize.GroupBy(listed, func(at kafka.TopicPartition) string { return at.Topic }) {
		var ids []int32
		for _, at := range ofTopic {
			ids = append(ids, at.Partition)
		}
		flags = append(flags, "--topic", ofTopic[0].Topic+":"+humanize.IDs(ids))
	}
	advice := "`" + groups.GroupCommand("reset-offsets", group, append(flags, "--to", "earliest")...) + "`"
	if others := len(partitions) - len(listed); others > 0 {
		advice += fmt.Sprintf(", and the same for %s, which `%s` lists", humanize.Plural(others, "other partition"),
			groups.GroupCommand("explain", group, "--output", "json"))
	}
	return advice
}

// expired reports records that were deleted before the group read them, in the partitions where no consumer has moved
// on yet.
func (h *History) expired(g *Group, skipped []Finding) []Finding {
	reported := map[kafka.TopicPartition]bool{}
	for _, problem := range skipped {
		for _, at := range problem.Partitions {
			reported[at] = true
		}
	}
	problem := Finding{Check: RecordsExpired, Time: h.now, Doubtful: true}
	causes, total := losses{}, int64(0)
	for _, p := range g.Positions {
		count := h.recordsIn(p.TopicPartition, p.Offset, p.LogStart)
		if p.Offset >= 0 && count > 0 && !p.Ignored && !reported[p.TopicPartition] {
			problem.Partitions = append(problem.Partitions, p.TopicPartition)
			causes.add(h.deletionOf(p.TopicPartition, p.Offset), p.Topic, count)
			total += count
			problem.Doubtful = problem.Doubtful && count == 1
		}
	}
	if total == 0 {
		return nil
	}
	problem.Summary = fmt.Sprintf("group %s had not committed %s in %s when they were deleted, so it may have missed them", g.Name, records(total),
		namePartitions(problem.Partitions))
	problem.Evidence, _, problem.Advice = causes.describe()
	return []Finding{problem}
}

// wentBack reports consumers that were beyond the end of a log, and reset to records that they had read before.
func (h *History) wentBack(g *Group, resets []Reset) []Finding {
	var j jump
	repeatedIn := map[kafka.TopicPartition]int64{}
	allDamaged, allTruncated := true, true
	for _, r := range resets {
		// In a topic that was created anew, the records at the same offsets are different ones.
		isNewLog := r.Fetch.Time.Sub(h.deletedAt(r.Topic)) < RecentTime
		if r.Offset <= r.LogEnd || r.ResumedAt < 0 || r.ResumedAt >= r.LogEnd || isNewLog {
			continue
		}
		j.add(r)
		// Several resets in one partition go back over the same records.
		repeatedIn[r.TopicPartition] = max(repeatedIn[r.TopicPartition], r.LogEnd-r.ResumedAt)
		isTruncated := h.followsUncleanElection(r)
		allTruncated = allTruncated && isTruncated
		allDamaged = allDamaged && !isTruncated && r.damageIn(h.ofLog(r.TopicPartition)) != nil
	}
	if len(j.partitions) == 0 {
		return nil
	}
	if allDamaged {
		// The offset is not a position that the consumer had reached, so it does not show how much it reads again.
		problem := j.problem(OffsetsReset, g, "jumped back")
		problem.Summary += ", and the log has a damaged segment there"
		problem.Advice, problem.Fix, problem.followsDamage = damagedBatchAdvice, "stele events --kind disk", true
		return []Finding{problem}
	}
	var repeated int64
	for _, n := range repeatedIn {
		repeated += n
	}
	problem := j.problem(OffsetsReset, g, "jumped back to read up to "+records(repeated)+" again")
	problem.Advice = "no event shows why its offsets were beyond the end of the log: the log may have been truncated, or the " +
		"offsets may come from another cluster, a seek or a damaged batch; " + failInsteadAdvice
	if allTruncated {
		problem.Advice = "an unclean election had truncated the log below its offsets; a consumer resumes where the log was " +
			"truncated only if it knows the leader epoch of its offset; " + failInsteadAdvice
	}
	problem.Fix = fmt.Sprintf("stele partition history -- %s %d", humanize.ShellQuote(j.example.Topic), j.example.Partition)
	return []Finding{problem}
}

// damagedBatchAdvice says what to do about a fetch beyond the end of a log that has a damaged segment.
const damagedBatchAdvice = "a consumer can take an invalid offset from a damaged batch, so repair the segment first"

// damageIn returns the event, among those of the reset's partition, that found a damaged segment within RecentTime of the
// fetch, or nil. A broker can serve a damaged batch before it notices the damage, so that event may be the later one.
func (r Reset) damageIn(recorded []*events.Event) *events.Event {
	if r.Offset == r.position.Offset {
		return nil // the consumer has asked for the committed offset, and not for one that it took from a batch
	}
	return lastEvent(recorded, func(e *events.Event) bool {
		return e.Reason == events.SegmentDamaged && e.Node == r.Fetch.Node && e.Time.Sub(r.Fetch.Time).Abs() < RecentTime
	})
}

// followsUncleanElection reports whether an unclean election before the fetch has left the log shorter than its offset.
func (h *History) followsUncleanElection(r Reset) bool {
	return slices.ContainsFunc(h.ofLog(r.TopicPartition), func(e *events.Event) bool {
		isEarlierElection := e.Kind == events.UncleanElection && !e.Time.After(r.Fetch.Time)
		return isEarlierElection && events.Decode[events.UncleanElectionInfo](e).EndOffset < r.Offset
	})
}

// restartedAfterExpiry reports consumers that started without offsets, because those had expired.
func (h *History) restartedAfterExpiry(g *Group) []Finding {
	expiries := map[kafka.TopicPartition]*events.Event{}
	var joins []time.Time
	for _, e := range h.byGroup[g.Name] {
		if e.Reason == events.OffsetExpired {
			expiries[kafka.TopicPartition{Topic: e.Topic, Partition: e.Partition}] = e
		} else if e.Kind == events.MemberJoined {
			joins = append(joins, e.Time)
		}
	}
	problem := Finding{Check: OffsetsReset}
	var expired, restarted period
	var alreadyRead int64
	wentBack, manual := false, g.manualTopics()
	for _, p := range g.Positions {
		e := expiries[p.TopicPartition]
		// A coordinator that has taken over may not know the first commit.
		if e == nil || p.Progress == nil || millis(p.Progress.First.AgoMs) > g.CoordinatorAge {
			continue
		}
		first, old := h.ago(p.Progress.First.AgoMs), events.Decode[events.OffsetRemovedInfo](e).Offset
		// A first commit that no consumer has made is an operator's reset-offsets.
		_, isManual := manual[p.Topic]
		byMember := slices.ContainsFunc(joins, func(at time.Time) bool { return at.After(e.Time) && at.Before(first) })
		if first.Before(h.since) || (!byMember && !isManual) {
			continue
		}
		problem.Partitions = append(problem.Partitions, p.TopicPartition)
		expired.add(e.Time)
		restarted.add(first)
		alreadyRead += max(0, old-max(0, p.LogStart))
		wentBack = wentBack || p.Progress.First.Offset < old
	}
	if len(problem.Partitions) == 0 {
		return nil
	}
	problem.Time = restarted.last
	problem.Summary = fmt.Sprintf("group %s lost its position in %s %s, because its offsets had expired", g.Name,
		namePartitions(problem.Partitions), restarted)
	effect := "which way it moved is unknown: with earliest it has read " + records(alreadyRead) +
		" again, and with latest it has skipped all that was written while it was away"
	if wentBack {
		effect = "it went back, to read up to " + records(alreadyRead) + " again"
	}
	problem.Evidence = []string{effect, "the offsets expired " + expired.String()}
	problem.Advice = "raise offsets.retention.minutes above the longest downtime of a group; " + failInsteadAdvice
	return []Finding{problem}
}
