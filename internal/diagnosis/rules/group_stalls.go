package rules

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	// stallTime is the least time without progress that counts as a stall. It exceeds the commit interval of Kafka
	// Streams (30 s), and lets doctor notice a stall within a minute.
	stallTime = 45 * time.Second
	// shareStallTime is that time for a share group, whose members may hold records for up to a minute by default.
	shareStallTime = time.Minute
	// minLiveTime is how long a consumer without membership counts as running after its last commit, at least.
	minLiveTime = 30 * time.Second
	// minManualCommits in a row show such a consumer. An operator's reset is one commit, or two if it is corrected.
	minManualCommits = 3
	// maxCommitInterval is the longest interval that counts as the regular commits of a running consumer.
	maxCommitInterval = 15 * time.Minute
)

// commitInterval returns the usual time between two commits of a partition, or false if there was only one. It is the
// median of the last gaps, so that neither a restart nor an extra commit at a rebalance distorts it.
func commitInterval(p *extension.OffsetProgress) (time.Duration, bool) {
	if p == nil || len(p.CommitsMs) < 2 {
		return 0, false
	}
	var gaps []int64
	for i, ago := range p.CommitsMs[1:] {
		gaps = append(gaps, ago-p.CommitsMs[i])
	}
	slices.Sort(gaps)
	return millis(gaps[(len(gaps)-1)/2]), true
}

// commitInterval returns how often the group commits when it has something to commit. Most clients commit only the
// offsets that have changed, so the busiest partition shows it best.
func (g *Group) commitInterval() (shortest time.Duration, known bool) {
	for _, p := range g.Positions {
		if interval, ok := commitInterval(p.Progress); ok && (!known || interval < shortest) {
			shortest, known = interval, true
		}
	}
	return shortest, known
}

// patience returns how long records may wait for the group's next commit.
func (g *Group) patience() time.Duration {
	if g.Share {
		return shareStallTime
	}
	interval, _ := g.commitInterval() // 0 after the first commit
	return max(stallTime, 2*interval)
}

// lastCommit returns the time since the group last committed any offset.
func (g *Group) lastCommit() time.Duration {
	newest := int64(-1)
	for _, p := range g.Positions {
		if p.Progress != nil && (newest < 0 || p.Progress.CommitsMs[0] < newest) {
			newest = p.Progress.CommitsMs[0]
		}
	}
	return millis(newest)
}

// manualTopics returns the topics that consumers read with assign(), as Flink does, with the time for which they have
// done so. Such consumers are not members; only their regular commits show that they are running.
func (g *Group) manualTopics() map[string]time.Duration {
	topics := map[string]time.Duration{}
	if len(g.Members) > 0 {
		return topics
	}
	for _, p := range g.Positions {
		interval, known := commitInterval(p.Progress)
		if !known || p.Progress.CommitsWithoutMember < minManualCommits {
			continue
		}
		isCurrent := millis(p.Progress.CommitsMs[0]) <= max(minLiveTime, 2*interval)
		// Hours can lie between the resets of an operator, or the runs of a script.
		isRegular := interval <= maxCommitInterval
		if isCurrent && isRegular {
			topics[p.Topic] = max(topics[p.Topic], millis(p.Progress.ResumedMs))
		}
	}
	return topics
}

// Consumed returns the partitions that a running consumer reads: a member, or one that uses assign().
func (g *Group) Consumed() map[kafka.TopicPartition]bool {
	consumed, manual := map[kafka.TopicPartition]bool{}, g.manualTopics()
	for at := range g.owners() {
		consumed[at] = true
	}
	for _, p := range g.Positions {
		if _, ok := manual[p.Topic]; ok {
			consumed[p.TopicPartition] = true
		}
	}
	return consumed
}

func (g *Group) owners() map[kafka.TopicPartition]*groups.GroupMember {
	owners := map[kafka.TopicPartition]*groups.GroupMember{}
	for i, m := range g.Members {
		for _, at := range partitionsOf(m) {
			owners[at] = &g.Members[i]
		}
	}
	return owners
}

// isSuspect reports whether a position may be stuck or falling behind, judging by the coordinator's data alone.
func (g *Group) isSuspect(p *Position) bool {
	if g.Share {
		return p.Lag > 0
	}
	return p.Lag > 0 && (g.unchangedFor(p) >= stallTime || p.LagTime >= FallingBehindDelay)
}

// commitsIn reports whether the group has committed in any partition of a topic. If not, it may keep its offsets elsewhere.
func (g *Group) commitsIn(topic string) bool {
	return slices.ContainsFunc(g.Positions, func(p Position) bool { return p.Topic == topic && p.Offset >= 0 })
}

// HasSuspects reports whether it is worth describing the members of the group, once snapshot.ReadProgress has run.
func (g *Group) HasSuspects() bool {
	return slices.ContainsFunc(g.Positions, func(p Position) bool { return g.isSuspect(&p) })
}

// InTransaction reports whether the next record is at or beyond the last stable offset, and the group has not passed
// that. This is where a read_committed consumer waits.
func (p *Position) InTransaction() bool {
	if len(p.Ends) == 0 {
		return false
	}
	stable := p.Ends[len(p.Ends)-1].LastStableOffset
	return p.From() <= stable && stable <= p.Waiting.Offset
}

// readableFor returns for how long the record at offset has been readable, at least.
func (p *Position) readableFor(offset int64) time.Duration {
	for _, end := range p.Ends {
		// The consumer's isolation level is unknown. A record counts from when it became stable, if it has.
		bound := end.LastStableOffset
		if offset >= p.Ends[len(p.Ends)-1].LastStableOffset {
			bound = end.HighWatermark
		}
		if offset < bound {
			return millis(end.AgoMs)
		}
	}
	return 0
}

// A stall is a partition whose records have waited for longer than the group's patience.
type stall struct {
	*Position
	owner  *groups.GroupMember // nil with assign()
	waited time.Duration       // at least
	// isOwnerBusy is set if the consumer is working through a backlog in another partition.
	isOwnerBusy bool
}

// findStalls returns the stalls of a group. Records count as waiting only while all of this holds: they are readable,
// the offset has not changed, the consumer is running, and this coordinator could accept its commit.
func (h *History) findStalls(g *Group) (found []stall) {
	owners, manual, patience := g.owners(), g.manualTopics(), g.patience()
	joined := map[string]time.Time{}
	for _, e := range h.byGroup[g.Name] {
		if e.Kind == events.MemberJoined {
			joined[e.Details["member"]] = e.Time
		}
	}
	for i := range g.Positions {
		p := &g.Positions[i]
		if len(p.Ends) == 0 || p.Waiting.Offset < 0 || p.Lag == 0 {
			continue
		}
		s := stall{Position: p, owner: owners[p.TopicPartition], waited: p.readableFor(p.Waiting.Offset)}
		if s.owner == nil {
			s.waited = min(s.waited, manual[p.Topic]) // 0 if nobody consumes it
		} else if at, known := joined[s.owner.MemberID]; known {
			s.waited = min(s.waited, h.now.Sub(at))
		}
		switch {
		case g.Share && p.Waiting.AcknowledgedMs >= 0:
			s.waited = min(s.waited, millis(p.Waiting.AcknowledgedMs))
		case g.Share: // no member fetches at all
		case p.Offset < 0 && s.owner != nil && g.commitsIn(p.Topic):
			s.waited = min(s.waited, p.LagTime, g.CoordinatorAge)
		case p.Progress == nil || p.Progress.Offset != p.Offset:
			continue // the offset was committed between our queries
		default:
			s.waited = min(s.waited, millis(p.Progress.ChangedMs), g.CoordinatorAge)
		}
		// A consumer without membership that has stopped committing may have been shut down.
		mayHaveStopped := s.owner == nil && s.waited-g.lastCommit() < stallTime/2
		if s.waited >= patience && !mayHaveStopped {
			found = append(found, s)
		}
	}
	return g.withoutQueued(found, patience)
}

// withoutQueued removes the stalls of consumers that work through a backlog one partition after another. Such a
// consumer has several partitions waiting, and has just committed records of another that had waited as well.
func (g *Group) withoutQueued(found []stall, patience time.Duration) []stall {
	owners := g.owners()
	waiting, busy := map[*groups.GroupMember]int{}, map[*groups.GroupMember]bool{}
	for _, s := range found {
		waiting[s.owner]++
	}
	for _, p := range g.Positions {
		if p.Progress == nil || len(p.Ends) == 0 {
			continue
		}
		changed := millis(p.Progress.ChangedMs)
		if changed < patience && p.readableFor(p.Offset-1)-changed >= patience/2 {
			busy[owners[p.TopicPartition]] = true
		}
	}
	for i := range found {
		found[i].isOwnerBusy = busy[found[i].owner]
	}
	return slices.DeleteFunc(found, func(s stall) bool { return waiting[s.owner] > 1 && s.isOwnerBusy })
}

// stalls reports the partitions in which a running group makes no progress, apart from those where a transaction is
// to blame.
func (h *History) stalls(g *Group) (problems []Finding) {
	var stuck, blocked []stall
	for _, s := range h.findStalls(g) {
		if s.InTransaction() {
			blocked = append(blocked, s)
		} else {
			stuck = append(stuck, s)
		}
	}
	if len(blocked) > 0 {
		problems = append(problems, h.blockedProblem(g, blocked))
	}
	if len(stuck) > 0 {
		problems = append(problems, h.stuckProblem(g, stuck))
	}
	return problems
}

// longestFirst sorts stalls by their duration, and returns their partitions in the earlier order.
func longestFirst(stalls []stall) (partitions []kafka.TopicPartition) {
	for _, s := range stalls {
		partitions = append(partitions, s.TopicPartition)
	}
	slices.SortStableFunc(stalls, func(a, b stall) int { return cmp.Compare(b.waited, a.waited) })
	return partitions
}

// minBlockedTime is how long any transaction may stay open. Apache Flink keeps a transaction open from one checkpoint to the
// next, and Kafka Connect for a minute.
const minBlockedTime = 150 * time.Second

func (h *History) blockedProblem(g *Group, blocked []stall) Finding {
	problem := Finding{Check: GroupBlocked, Time: h.now, Partitions: longestFirst(blocked)}
	problem.isRoutine = !slices.ContainsFunc(blocked, func(s stall) bool { return s.waited >= minBlockedTime })
	var producers []string
	byProducer := map[string][]stall{}
	for _, s := range blocked {
		producer := cmp.Or(s.Transaction, "an unknown producer")
		if byProducer[producer] == nil {
			producers = append(producers, producer)
		}
		byProducer[producer] = append(byProducer[producer], s)
	}
	for _, producer := range producers {
		s := byProducer[producer][0]
		line := fmt.Sprintf("%s: the transaction of %s has hidden the records from offset %d on for at least %s",
			s.TopicPartition, producer, s.Ends[len(s.Ends)-1].LastStableOffset, humanize.Duration(s.waited))
		if more := len(byProducer[producer]) - 1; more > 0 {
			line += "; it blocks " + humanize.Plural(more, "more partition")
		}
		problem.Evidence = append(problem.Evidence, line)
	}
	problem.Summary = fmt.Sprintf("group %s is waiting in %s for an open transaction of %s", g.Name,
		g.where(problem.Partitions), someOf(producers))
	problem.Advice = "read_committed consumers cannot pass an open transaction, so look at the producer: it must " +
		"commit or abort, or its transaction.timeout.ms must expire"
	problem.Fix = fmt.Sprintf("stele topic producers --partition %d --open -- %s", blocked[0].Partition,
		humanize.ShellQuote(blocked[0].Topic))
	return problem
}

func (h *History) stuckProblem(g *Group, stuck []stall) Finding {
	problem := Finding{Check: GroupStalled, Time: h.now, Partitions: longestFirst(stuck)}
	for _, s := range stuck {
		problem.Evidence = append(problem.Evidence, h.describeStall(g, s))
	}
	first := stuck[0]
	where := "in " + g.where(problem.Partitions)
	if len(stuck) == 1 {
		where = fmt.Sprintf("at offset %d of %s", first.From(), first.TopicPartition)
	}
	waited := "for at least " + humanize.Duration(first.waited)
	problem.Summary = fmt.Sprintf("group %s has been stuck %s %s", g.Name, where, waited)
	// Nothing here shows that a record fails. A command that skips it would also skip a long job that is still running.
	problem.Advice = "read that consumer's log: it may be busy with a long job, wait for another system, have paused the " +
		"partition, or fail on a record again and again; only in the last case, see " + DocsURL + "how-to/stuck-consumer/"
	if g.Share {
		problem.Fix = fmt.Sprintf("stele consume --partition %d --from %d --count 1 -- %s", first.Partition,
			first.Waiting.Offset, humanize.ShellQuote(first.Topic))
		problem.Advice = "read the members' logs: they are in the group, but do not poll, or do not acknowledge what " +
			"they receive; this command shows the first waiting record"
		return problem
	}
	if g.IsRebalancing() {
		problem.Advice = "its members cannot go on until the rebalance has finished"
		return problem
	}
	if !slices.ContainsFunc(stuck, func(s stall) bool { return s.Lag != 1 || s.Offset < 0 }) {
		return offByOne(problem, g, len(stuck))
	}
	if at := slices.IndexFunc(g.Silent, func(m extension.SilentMember) bool {
		return first.owner != nil && m.Member == first.owner.MemberID
	}); at >= 0 {
		silent := g.Silent[at]
		problem.Summary += fmt.Sprintf(", because client %s has sent no heartbeat for %s, and keeps its partitions until its "+
			"session timeout of %s", first.owner.ClientID, humanize.Millis(silent.SilentMs), humanize.Millis(silent.TimeoutMs))
		problem.Advice = "that consumer has stopped, hangs or cannot reach the coordinator: start it again, or wait; a member " +
			"with a group.instance.id does not leave when it stops"
		return problem
	}
	interval, known := g.commitInterval()
	sinceCommit := g.lastCommit()
	switch {
	case !slices.ContainsFunc(stuck, func(s stall) bool { return !s.isOwnerBusy }):
		// The last partition in a consumer's queue looks like one that it has paused.
		problem.Summary = fmt.Sprintf("group %s has not advanced %s %s, while it works through a backlog in other partitions",
			g.Name, where, waited)
		problem.Advice = "clients often read a backlog one partition after another, and then this ends by itself; if it " +
			"remains when the others have caught up, " + problem.Advice
	case sinceCommit < first.waited/2:
		// The group has committed since, so the missing progress is not a matter of rare commits.
	case known:
		problem.Evidence = slices.Insert(problem.Evidence, 0, fmt.Sprintf(
			"the group has committed nothing for %s; its commits used to be %s apart",
			humanize.Duration(sinceCommit), humanize.Duration(interval)))
		// Clients fetch ahead of their application, so a broker cannot tell whether the records are being processed.
		problem.Advice = "unless it still processes records and has only stopped committing, " + problem.Advice
	default:
		problem.MayBeReading = true
		problem.Summary = fmt.Sprintf("group %s has committed no progress %s %s, while records are waiting", g.Name,
			where, waited)
		problem.Advice = "whether it is stuck is unknown: it may commit rarely or never, and then only repeats these " +
			"records after a restart; otherwise " + problem.Advice
	}
	return problem
}

// offByOne rewords the problem of a group that lacks exactly the last record of each of its stalled partitions.
func offByOne(problem Finding, g *Group, partitions int) Finding {
	problem.Summary = fmt.Sprintf("group %s has committed the offset of the last record in %s, and not the one after it", g.Name,
		g.where(problem.Partitions))
	problem.MayBeReading = true
	const advice = "the application commits the offset of the record that it has processed: it must commit that offset plus 1, " +
		"or each restart repeats a record"
	if partitions == 1 {
		problem.Advice = "either " + advice + "; or " + problem.Advice
		return problem
	}
	// A consumer that fails on a record would hardly do so on the last one of several partitions.
	problem.Advice, problem.Evidence = "most likely "+advice, nil
	return problem
}

func (h *History) describeStall(g *Group, s stall) string {
	if g.Share {
		symptom := "no member has acknowledged a record"
		if s.Waiting.AcknowledgedMs < 0 {
			symptom = "no member fetches"
		}
		return fmt.Sprintf("%s: %s waiting from offset %d for at least %s; %s", s.TopicPartition, records(s.Lag),
			s.Offset, humanize.Duration(s.waited), symptom)
	}
	position := "no offset is committed"
	if s.Progress != nil {
		since := humanize.Time(new(h.ago(s.Progress.ChangedMs)))
		if millis(s.Progress.ChangedMs) > g.CoordinatorAge {
			since = "at least " + since // compaction may have removed earlier commits of the same offset
		}
		position = fmt.Sprintf("at offset %d since %s", s.Offset, since)
	}
	consumer := "its consumer uses assign(), and is not a member"
	if s.owner != nil {
		consumer = fmt.Sprintf("owned by %s (member %s)", events.Client(s.owner.ClientID, s.owner.Host), s.owner.MemberID)
	}
	return fmt.Sprintf("%s: %s, with %s uncommitted; %s", s.TopicPartition, position, records(s.Lag), consumer)
}

// maxBacklogs limits the partitions of one group that snapshot.ReadBacklogs asks about. Each adds up to 2 kB to a response.
const maxBacklogs = 2000

// where is like namePartitions, for partitions that were found through snapshot.ReadBacklogs.
func (g *Group) where(partitions []kafka.TopicPartition) string {
	if g.PartlyExamined && len(partitions) > 1 {
		return "at least " + namePartitions(partitions)
	}
	return namePartitions(partitions)
}

// SelectBacklogs returns nothing if the group shows no sign of trouble. Otherwise it returns the suspect positions, and
// then the others, which show whether the members are busy.
func (g *Group) SelectBacklogs() []*Position {
	var suspect, others []*Position
	consumed, wantsAll := g.Consumed(), g.Thorough && !g.Share
	for i := range g.Positions {
		switch p := &g.Positions[i]; {
		case p.Leader < 0:
		case !consumed[p.TopicPartition]:
			if wantsAll {
				others = append(others, p)
			}
		case g.isSuspect(p):
			suspect = append(suspect, p)
		default:
			others = append(others, p)
		}
	}
	if len(suspect) == 0 && !wantsAll {
		return nil
	}
	g.PartlyExamined = len(suspect) > maxBacklogs
	needed := append(suspect, others...)
	return needed[:min(len(needed), maxBacklogs)]
}
