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

// The number of rebalances says little: starting or restarting 100 members causes hundreds. What sets a fault apart is
// that memberships follow one another: a member joins after the previous one has left, and then leaves too. A rolling
// restart has a chain of one such membership, however large the group is.
const (
	// minVisits memberships in a row within churnTime disturb the other members. If there are none, the group may
	// belong to a job that runs every minute, and it takes minLoneVisits.
	churnTime     = 5 * time.Minute
	minVisits     = 5
	minLoneVisits = 10
	// minTimeouts memberships in a row that end with a timeout count within timeoutTime, which has room for three of
	// the default max.poll.interval.ms.
	timeoutTime = 30 * time.Minute
	minTimeouts = 3
	// minRejoins is how many rebalances one member may request within churnTime. Those within followUpTime of a change
	// of the members are not counted: cooperative rebalancing (KIP-429) needs them.
	minRejoins   = 6
	followUpTime = 15 * time.Second
	// quietTime is how long after the last of these events the trouble counts as over, unless they were further apart.
	quietTime = 2 * time.Minute
	// awaitTime is how long a rebalance may wait for a member. It exceeds the default session timeout, for which an
	// ordinary rebalance waits if a member was killed.
	awaitTime = 50 * time.Second
)

// slowPollAdvice says what to do about a member that exceeds max.poll.interval.ms.
const slowPollAdvice = "processing one poll takes longer than max.poll.interval.ms: raise it or lower " +
	"max.poll.records; uncommitted records are redelivered"

// autoCommitSlack is how long after its last poll a client may still commit: auto.commit.interval.ms, with a margin.
const autoCommitSlack = 6 * time.Second

// A membership is the time that one member spent in a group.
type membership struct {
	joined time.Time // zero if that event is gone
	left   *events.Event
}

// ended returns when the member stopped taking part. Its replacement can join before its timeout has expired.
func (m membership) ended() time.Time {
	ended := m.left.Time.Add(-millis(m.left.Cost.StalledMs))
	if ended.After(m.joined) {
		return ended
	}
	return m.joined.Add(time.Millisecond)
}

// likelySlowPoll reports whether a member that gave no reason for leaving had been silent for max.poll.interval.ms.
// Only Java's classic consumer says that this is why it leaves.
func (m membership) likelySlowPoll() bool {
	info := events.Decode[events.LeaveInfo](m.left)
	limit, stayed := millis(info.MaxPollIntervalMs), m.left.Time.Sub(m.joined)
	gaveNoReason := m.left.Reason == events.LeaveRequested && !info.HasClientReason
	if !gaveNoReason || limit <= 0 || m.joined.IsZero() || stayed < limit {
		return false
	}
	silent := stayed
	if info.SinceCommitMs != nil {
		silent = millis(*info.SinceCommitMs)
	}
	return silent >= max(limit-autoCommitSlack, time.Second) && silent <= limit+2*autoCommitSlack
}

// chain is like successive, but returns nothing if the memberships have stopped.
func (h *History) chain(group string, window time.Duration, matches func(membership) bool) []membership {
	chain := h.successive(group, window, matches)
	if len(chain) < 2 || !h.continues(chain[0].left.Time, chain[len(chain)-1].left.Time, len(chain)) {
		return nil
	}
	return chain
}

// successive returns the longest sequence of matching memberships that ended within a window and do not overlap.
func (h *History) successive(group string, window time.Duration, matches func(membership) bool) (chain []membership) {
	var all []membership
	joined := map[string]time.Time{}
	for _, e := range h.byGroup[group] {
		member := e.Details["member"]
		if e.Kind == events.MemberJoined {
			joined[member] = e.Time
		}
		endedRecently := e.Kind == events.MemberLeft && h.now.Sub(e.Time) <= window
		if m := (membership{joined[member], e}); endedRecently && matches(m) {
			all = append(all, m)
		}
	}
	slices.SortStableFunc(all, func(a, b membership) int { return a.ended().Compare(b.ended()) })
	for _, m := range all {
		if len(chain) == 0 || !m.joined.Before(chain[len(chain)-1].ended()) {
			chain = append(chain, m)
		}
	}
	return chain
}

// continues reports whether a series of n events, at least two, may still be going on.
func (h *History) continues(first, last time.Time, n int) bool {
	return h.now.Sub(last) <= max(quietTime, 2*last.Sub(first)/time.Duration(n-1))
}

func (h *History) timeouts(group string) []membership {
	return h.chain(group, timeoutTime, func(m membership) bool {
		return m.left.Reason == events.SessionTimeout || m.left.Reason == events.PollTimeout || m.likelySlowPoll()
	})
}

func (h *History) visits(group string) []membership {
	return h.chain(group, churnTime, func(membership) bool { return true })
}

// rejoins returns the rebalances that one client keeps requesting while the members stay the same, or nothing.
func (h *History) rejoins(group string) []*events.Event {
	var requested []*events.Event
	var actors []string
	var changed time.Time
	for _, e := range h.byGroup[group] {
		isRequested := e.Kind == events.Rebalance &&
			(e.Reason == events.MemberRejoined || e.Reason == events.SubscriptionChanged)
		if e.Kind == events.MemberJoined || e.Kind == events.MemberLeft {
			changed = e.Time
		} else if isRequested && h.now.Sub(e.Time) <= churnTime && e.Time.Sub(changed) > followUpTime {
			requested, actors = append(requested, e), append(actors, e.Actor)
		}
	}
	actor, n := mostCommon(actors)
	requested = slices.DeleteFunc(requested, func(e *events.Event) bool { return e.Actor != actor })
	if n < minRejoins {
		return nil
	}
	first, last := requested[0].Time, requested[n-1].Time
	// A script that creates topics causes a burst in the groups that subscribe to them by pattern.
	if isBurst := last.Sub(first) < followUpTime; isBurst || !h.continues(first, last, n) {
		return nil
	}
	return requested
}

// replacements returns the joins that keep replacing one static member of a classic group, or nothing. They cause no
// rebalance, but each fences the previous process.
func (h *History) replacements(group string) []*events.Event {
	byInstance := map[string][]*events.Event{}
	var instances []string
	for _, e := range h.byGroup[group] {
		if e.Kind == events.MemberJoined && e.Reason == events.StaticMemberRestart && h.now.Sub(e.Time) <= churnTime {
			instance := instanceOf(e)
			byInstance[instance], instances = append(byInstance[instance], e), append(instances, instance)
		}
	}
	instance, n := mostCommon(instances)
	joins := byInstance[instance]
	if n < minVisits || instance == "" || !h.continues(joins[0].Time, joins[n-1].Time, n) {
		return nil
	}
	return joins
}

// instanceOf returns the group.instance.id in the ID of a classic static member, or "" for another form of ID.
func instanceOf(join *events.Event) string {
	const suffix = len("-00000000-0000-0000-0000-000000000000")
	member := join.Details["member"]
	return member[:max(0, len(member)-suffix)]
}

func (h *History) beingReplaced(g *Group, joins []*events.Event) Finding {
	var clients []string
	for _, e := range joins {
		clients = append(clients, e.Actor)
	}
	final := joins[len(joins)-1]
	problem := Finding{
		Check: GroupRebalancing, Time: final.Time, Fix: eventsCommand(g), culprits: clients,
		Summary: fmt.Sprintf("group %s has had its static member %s replaced %d times in %s, by %s", g.Name,
			instanceOf(final), len(joins), humanize.Duration(h.now.Sub(joins[0].Time)), someOf(clients)),
		Evidence: []string{"each process that joins with the same group.instance.id locks out the one before it"},
		Advice: "give each process its own group.instance.id; if only one has this ID, read its log to see why it " +
			"keeps restarting",
	}
	// A static member that crashes does not leave. Its membership ends with the join of its successor.
	chain := []membership{{left: joins[0]}}
	for i, successor := range joins[1:] {
		chain = append(chain, membership{joined: joins[i].Time, left: successor})
	}
	h.addCrashAdvice(&problem, g, chain)
	return problem
}

func eventsCommand(g *Group) string { return "stele events --group=" + humanize.ShellQuote(g.Name) }

// rebalancing reports a rebalance that does not end, and a client that keeps causing new ones.
func (h *History) rebalancing(g *Group) []Finding {
	problems := h.awaiting(g)
	if joins := h.replacements(g.Name); len(joins) > 0 {
		problems = append(problems, h.beingReplaced(g, joins))
	}
	timeouts, visits, rejoins := h.timeouts(g.Name), h.visits(g.Name), h.rejoins(g.Name)
	switch {
	case len(timeouts) >= minTimeouts:
		problems = append(problems, h.timingOut(g, timeouts))
	case len(visits) >= minLoneVisits, len(visits) >= minVisits && h.hasMemberSince(g, visits[len(visits)-1].ended()):
		problems = append(problems, h.joiningAndLeaving(g, visits))
	case len(rejoins) > 0 && len(g.owners()) > 0:
		// Without partitions it is not a group of consumers. Kafka Connect rebalances for each change of a connector.
		problems = append(problems, h.rejoining(g, rejoins))
	}
	return problems
}

// hasMemberSince reports whether one of the current members was already in the group at the given time.
func (h *History) hasMemberSince(g *Group, at time.Time) bool {
	return slices.ContainsFunc(g.Members, func(member groups.GroupMember) bool {
		joined := lastEvent(h.byGroup[g.Name], func(e *events.Event) bool {
			return e.Kind == events.MemberJoined && e.Details["member"] == member.MemberID
		})
		return joined == nil || joined.Time.Before(at)
	})
}

// countRebalances returns a clause such as "has rebalanced 27 times in 1m40s".
func (h *History) countRebalances(group string, since time.Time) string {
	n := 0
	for _, e := range h.byGroup[group] {
		if e.Kind == events.Rebalance && !e.Time.Before(since) {
			n++
		}
	}
	if n < 2 { // a classic rebalance has an event only once it has completed
		return "keeps rebalancing"
	}
	return fmt.Sprintf("has rebalanced %d times in %s", n, humanize.Duration(h.now.Sub(since)))
}

// chainProblem returns the problem of a chain without its advice. verbs says what the client keeps doing.
func (h *History) chainProblem(g *Group, chain []membership, verbs string) Finding {
	var actors []string
	for _, m := range chain {
		actors = append(actors, m.left.Actor)
	}
	first, final := chain[0], chain[len(chain)-1].left
	culprit, n := mostCommon(actors)
	problem := Finding{Check: GroupRebalancing, Time: final.Time, culprits: []string{culprit}}
	departures := fmt.Sprintf("it has left at least %d times", n)
	if 2*n <= len(chain) {
		// These can be several applications, or one: Java's default client ID has a counter, and a new container has a
		// new address.
		problem.culprits = []string{final.Actor}
		culprit = "one member after another, last " + final.Actor + ","
		departures = fmt.Sprintf("members have left at least %d times", len(chain))
		problem.Evidence = append(problem.Evidence, "the members were "+someOf(actors))
	}
	since := first.left.Time
	if h.now.Sub(first.joined) <= churnTime {
		since = first.joined
	}
	problem.Summary = fmt.Sprintf("group %s %s, because %s keeps %s", g.Name, h.countRebalances(g.Name, since), culprit,
		verbs)
	problem.Evidence = append(problem.Evidence, fmt.Sprintf("%s, last at %s: %s",
		departures, humanize.Time(&final.Time), final.Cause))
	problem.Fix = eventsCommand(g)
	return problem
}

func (h *History) timingOut(g *Group, chain []membership) Finding {
	var reasons []events.Reason
	for _, m := range chain {
		reasons = append(reasons, m.left.Reason)
	}
	var verbs, advice string
	switch reason, _ := mostCommon(reasons); reason {
	case events.SessionTimeout:
		verbs = "exceeding its session timeout"
		advice = "its heartbeats stop: look for crashes, long pauses or network faults on that host, and check that " +
			"the session timeout is several times the heartbeat interval"
	case events.PollTimeout:
		verbs, advice = "exceeding max.poll.interval.ms", slowPollAdvice
	default:
		limit := events.Decode[events.LeaveInfo](chain[len(chain)-1].left).MaxPollIntervalMs
		verbs = fmt.Sprintf("leaving, likely for exceeding its max.poll.interval.ms of %s", humanize.Millis(int64(limit)))
		advice = "its log will confirm whether " + slowPollAdvice
	}
	problem := h.chainProblem(g, chain, verbs)
	problem.Advice = advice
	if stuck := h.addStuck(&problem, g, chain); stuck != nil {
		problem.Advice += fmt.Sprintf("; also check whether it fails or hangs on the record at offset %d or one of the next",
			max(stuck.From(), stuck.offsetToSkip()))
		problem.Advice += skipAdvice(g, stuck)
	}
	return problem
}

func (h *History) joiningAndLeaving(g *Group, chain []membership) Finding {
	problem := h.chainProblem(g, chain, "joining and leaving")
	problem.Advice = "read that client's log: it may be restarted again and again, or create a consumer for each task; " +
		"stop it, keep one consumer open, or give it a group of its own"
	h.addCrashAdvice(&problem, g, chain)
	return problem
}

// addCrashAdvice starts the advice with the record on which the members of a chain may crash, if there is such a record.
func (h *History) addCrashAdvice(problem *Finding, g *Group, chain []membership) {
	if stuck := h.addStuck(problem, g, chain); stuck != nil {
		problem.Advice = fmt.Sprintf("it may crash on the record at offset %d or one of the next, each time it starts%s; "+
			"otherwise %s", max(stuck.From(), stuck.offsetToSkip()), skipAdvice(g, stuck), problem.Advice)
	}
}

// offsetToSkip returns the offset of the first waiting record, or -1 if the leader has not named it. The committed offset
// would not do: it is often that of a transaction marker, which `stele group skip` rejects.
func (p *Position) offsetToSkip() int64 {
	if len(p.Ends) == 0 || p.Waiting.MayBeGap {
		return -1
	}
	return p.Waiting.Offset
}

// skipAdvice returns a clause with the command that skips the record at which a group is stuck. It is empty for a share
// group, which gives up such a record by itself.
func skipAdvice(g *Group, stuck *Position) string {
	if g.Share {
		return ""
	}
	return "; fix the application, or see and skip the record with `" +
		groups.SkipCommand(g.Name, stuck.TopicPartition, stuck.offsetToSkip(), "--copy-to", groups.DeadLetterTopic(stuck.Topic)) +
		"`, " + skipCaveats
}

// skipCaveats follows a command that skips the first uncommitted record, which need not be the one that fails.
const skipCaveats = "but change --offset if the application's error names a later one, " +
	"and first create the --copy-to topic if it is missing"

// addStuck adds to the problem of a chain the partition whose next record none of its members has got past, and returns it. It
// returns nil if there is none. Only this is evidence that a record fails.
func (h *History) addStuck(problem *Finding, g *Group, chain []membership) (stuck *Position) {
	// A record that has only just arrived says nothing. The last two members must both have had the chance to read it.
	sinceSecondLast := h.now.Sub(chain[len(chain)-2].joined)
	for i := range g.Positions {
		p := &g.Positions[i]
		isUnchanged := g.unchangedFor(p) > h.now.Sub(chain[0].left.Time)
		hasWaited := len(p.Ends) > 0 && p.Waiting.Offset >= 0 && max(p.readableFor(p.Waiting.Offset), p.LagTime) >= sinceSecondLast
		isWorst := stuck == nil || p.Lag > stuck.Lag
		if isUnchanged && hasWaited && isWorst && p.Lag > 0 && !p.InTransaction() && g.commitsIn(p.Topic) && !g.Share {
			stuck = p
		}
	}
	if stuck != nil {
		where := fmt.Sprintf("offset %d of %s", stuck.From(), stuck.TopicPartition)
		problem.Summary += "; the group is stuck at " + where
		problem.Evidence = append(problem.Evidence, "none of those members has committed past "+where+", and records are waiting")
		problem.Partitions = []kafka.TopicPartition{stuck.TopicPartition}
	}
	return stuck
}

func (h *History) rejoining(g *Group, requested []*events.Event) Finding {
	final := requested[len(requested)-1]
	verbs := "requesting a rebalance"
	advice := "read that client's log: it may call enforceRebalance, or see the metadata of its topics change"
	if final.Reason == events.SubscriptionChanged {
		verbs = "changing its subscription"
		advice = "subscribe once, and to the same topics in all members; if it subscribes by pattern, look for " +
			"matching topics that are created and deleted"
	}
	return Finding{
		Check: GroupRebalancing, Time: final.Time, Advice: advice, Fix: eventsCommand(g), culprits: []string{final.Actor},
		Summary: fmt.Sprintf("group %s %s, because %s keeps %s", g.Name, h.countRebalances(g.Name, requested[0].Time),
			final.Actor, verbs),
		Evidence: []string{fmt.Sprintf("it has caused %d rebalances while no member joined or left, the last at %s: %s",
			len(requested), humanize.Time(&final.Time), final.Cause)},
	}
}

// awaitedActions describes each value of extension.AwaitedMember.Action.
var awaitedActions = map[string]string{
	extension.AwaitedJoin:       "rejoin",
	extension.AwaitedAssignment: "send the assignment",
	extension.AwaitedRevocation: "give up partitions",
}

// IsRebalancing reports whether a rebalance has been waiting for a member for too long, once snapshot.ReadProgress has run.
func (g *Group) IsRebalancing() bool {
	return slices.ContainsFunc(g.Awaited, isLate)
}

func isLate(m extension.AwaitedMember) bool { return millis(m.WaitedMs) >= awaitTime }

// awaiting reports the members that keep a rebalance from completing.
func (h *History) awaiting(g *Group) []Finding {
	problem := Finding{Check: GroupRebalancing, Time: h.now}
	var clients []string
	var longest extension.AwaitedMember
	for _, m := range g.Awaited {
		if !isLate(m) {
			continue
		}
		if m.WaitedMs > longest.WaitedMs {
			longest = m
		}
		client := events.Client(m.ClientID, m.Host)
		clients = append(clients, client)
		problem.Evidence = append(problem.Evidence, fmt.Sprintf("%s (member %s) has %s left of the rebalance timeout of %s",
			client, m.Member, humanize.Duration(millis(m.TimeoutMs-m.WaitedMs)), humanize.Duration(millis(m.TimeoutMs))))
	}
	if len(clients) == 0 {
		return nil
	}
	problem.Summary = fmt.Sprintf("group %s cannot finish its rebalance: it has waited %s for %s to %s", g.Name,
		humanize.Duration(millis(longest.WaitedMs)), someOf(clients), cmp.Or(awaitedActions[longest.Action], "respond"))
	problem.culprits = clients
	problem.Advice = "that client has not returned to its poll loop, or has died or been cut off and its session has not " +
		"expired yet; read its log, or restart it; a shorter max.poll.interval.ms shortens such waits"
	return []Finding{problem}
}
