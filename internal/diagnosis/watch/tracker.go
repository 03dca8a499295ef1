package watch

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The delays are numbers of checks, so that neither a clock that jumps nor a paused process ends them early. The times in
// the comments are for the default interval of 20 seconds.
const (
	checksToOpenCritical = 4  // 60 s: longer than a failover
	checksToOpenWarning  = 6  // 100 s: longer than a restart
	checksToOpenPlanned  = 45 // 15 minutes; see rules.Finding.CanWait
	// checksOfAftermath is how long a consequence may outlast its cause. Brokers remember some errors for 5 minutes.
	checksOfAftermath = 15
	// checksToForget ends the count of a problem that has no incident yet. A single gap does not.
	checksToForget = 2
	// checksToSpread is how long a problem must affect new objects before people are told again: 5 minutes.
	checksToSpread = 15

	// checksToEnd (60 s) is multiplied by relapseFactor for each relapse, up to maxChecksToEnd (an hour).
	checksToEnd    = 4
	relapseFactor  = 6
	maxChecksToEnd = 180
	// relapseWindow is the time after the end of an incident in which the same cause counts as a relapse.
	relapseWindow = time.Hour
	// reminderInterval is how often people are told again of a critical incident that nobody has acknowledged.
	reminderInterval = 24 * time.Hour
)

// observation is the result of one check.
type observation struct {
	now    time.Time
	report rules.Report
	// hasFailed is set if nothing could be checked.
	hasFailed bool
	// silentSince is the next extension.LatestCheck.SilentSince, or nil if that is unknown.
	silentSince map[string]int64
	// wouldShow reports whether the absence of a finding means that its problem has ended.
	wouldShow func(extension.IncidentFinding) bool
}

// tracker turns the findings of successive checks into incidents. It is a pure state machine. Its counts are not copied
// to other brokers, so a failover only makes a delay start again.
type tracker struct {
	checks     int
	candidates []*candidate
	progress   map[string]*progress // by the ID of an open incident
	// explained has, by key, the latest check in which a finding was the consequence of another finding.
	explained map[uint64]int
	previous  []problem // of the check before the current one
}

// candidate is a problem that has not lasted long enough to be an incident.
type candidate struct {
	keys           []uint64
	started        time.Time
	latestCheck    int
	seen, critical int // numbers of checks
}

// progress counts the successive checks in which an open incident was in each state.
type progress struct {
	critical, spread int
	changed          int // has a fact that no message has told
	returned         int // no longer acknowledged
	absent           int
	gone             int // absent, in a check that would have shown it
	goneSince        time.Time
}

func newTracker() *tracker {
	return &tracker{progress: map[string]*progress{}, explained: map[uint64]int{}}
}

// problem is a rules.Problem with its keys.
type problem struct {
	rules.Problem
	keys []uint64
	// needsConfirmation delays a message about the problem until the next check.
	needsConfirmation bool
}

// observe applies a check to the state. It returns the incidents that have opened, got worse or ended.
func (t *tracker) observe(state *state, o observation) (changed []extension.Incident) {
	t.checks++
	problems := t.problemsOf(o.report)
	reported, acknowledged := keysOf(o.report)
	for incident := range state.open() {
		if t.progress[incident.ID] == nil {
			t.progress[incident.ID] = &progress{}
		}
		counts := t.progress[incident.ID]
		isReported, isAcknowledged := overlap(incident.Keys, reported), overlap(incident.Keys, acknowledged)
		var isNews bool
		if isReported || isAcknowledged {
			hasReturned := setAcknowledged(incident, !isReported)
			isNews = counts.observePresent(state, incident, problems, hasReturned, o.now)
		} else {
			isNews = counts.observeAbsent(incident, o)
		}
		if isNews {
			incident.Message++
			incident.Version++
			delete(t.progress, incident.ID)
			changed = append(changed, incident.Incident)
		}
	}
	for _, p := range problems {
		if state.hasOpen(p.keys) {
			continue
		}
		c := t.count(p, o.now)
		if t.hasLasted(c, p) && state.hasRoomFor(p.Check) {
			changed = append(changed, state.add(newIncident(p, c.started, o.now, state.relapses(p.keys, c.started))))
		}
	}
	t.previous = problems
	t.forget()
	return changed
}

// problemsOf returns the problems that are worth a message, and notes which findings are only consequences.
func (t *tracker) problemsOf(r rules.Report) (problems []problem) {
	for _, p := range r.Problems() {
		if p.Quiet {
			continue
		}
		// The text of a stranger must not reach anybody as part of a real problem either.
		p.Consequences = slices.DeleteFunc(p.Consequences, func(f rules.Finding) bool { return f.Quiet })
		problems = append(problems, problem{Problem: p, keys: p.Keys(), needsConfirmation: t.needsConfirmation(p)})
		for _, f := range p.Consequences {
			for _, key := range f.Keys() {
				// A crashing broker is also down, and both findings have the same key.
				if !slices.Contains(p.Keys(), key) {
					t.explained[key] = t.checks
				}
			}
		}
	}
	return problems
}

// needsConfirmation reports whether a warning has had another form in the previous check. A check that runs while a node
// returns can find the broker back and its controller not yet. A message would then advise to start a node that is running.
func (t *tracker) needsConfirmation(p rules.Problem) bool {
	if p.Severity == rules.Critical {
		return false
	}
	keys := p.Keys()
	hadOtherForm := false
	for _, earlier := range t.previous {
		if !overlap(earlier.keys, keys) {
			continue
		}
		// A problem that changes its form in every check would never be reported if it had to wait twice in a row.
		if earlier.Check == p.Check || earlier.needsConfirmation {
			return false
		}
		hadOtherForm = true
	}
	return hadOtherForm
}

// keysOf returns the keys of all findings, whether they are causes or consequences.
func keysOf(r rules.Report) (reported, acknowledged []uint64) {
	for _, f := range r.Findings {
		reported = append(reported, f.Keys()...)
	}
	for _, f := range r.Acknowledged {
		acknowledged = append(acknowledged, f.Keys()...)
	}
	return reported, acknowledged
}

// setAcknowledged reports whether an acknowledgement has ended.
func setAcknowledged(incident *extension.TrackedIncident, isAcknowledged bool) (hasReturned bool) {
	if incident.Acknowledged == isAcknowledged {
		return false
	}
	incident.Acknowledged = isAcknowledged
	incident.Version++
	return !isAcknowledged
}

// observePresent updates an incident whose problem persists, and reports whether people must be told again.
func (c *progress) observePresent(
	s *state, incident *extension.TrackedIncident, problems []problem, hasReturned bool, now time.Time,
) bool {
	c.absent, c.gone = 0, 0
	at := slices.IndexFunc(problems, func(p problem) bool { return overlap(p.keys, incident.Keys) })
	if at < 0 {
		// The problem is acknowledged, or has become part of a larger problem that has its own incident.
		*c = progress{}
		return false
	}
	p := problems[at]
	isNewlyCritical := p.Severity == rules.Critical && incident.Severity != string(rules.Critical)
	// One finding can stand for the problems of several incidents, as in "3 more findings of this kind". That is no news.
	hasSpread := slices.ContainsFunc(p.keys, func(key uint64) bool { return !s.hasOpen([]uint64{key}) })
	c.critical = countWhile(isNewlyCritical, c.critical)
	c.spread = countWhile(hasSpread, c.spread)
	// The ID of a finding, and with it the acknowledgement, can lapse for a moment while a broker restarts.
	c.returned = countWhile(hasReturned || c.returned > 0, c.returned)
	// Each update makes the next one wait longer, or an application that fails on ever new topics would never be quiet.
	hasSpreadForLong := c.spread >= checksToSpread*incident.Message
	isUntold := func(fact string) bool { return fact != incident.Cause.Check && !slices.Contains(incident.Told, fact) }
	c.changed = countWhile(slices.ContainsFunc(p.Facts(), isUntold), c.changed)
	isWorse := c.critical >= checksToOpenCritical || c.changed >= checksToOpenWarning || hasSpreadForLong
	needsReminder := p.Severity == rules.Critical && now.Sub(cmp.Or(incident.ToldAt, incident.Started)) >= reminderInterval
	isDue := isWorse || needsReminder || c.returned >= checksToOpenCritical
	if !isDue || p.needsConfirmation {
		return false
	}
	describe(incident, p, now)
	return true
}

// observeAbsent updates an incident whose problem was not found, and reports whether the incident has ended.
func (c *progress) observeAbsent(incident *extension.TrackedIncident, o observation) bool {
	c.critical, c.spread, c.changed = 0, 0, 0
	// Otherwise, an hour without any check would announce the end of every problem.
	if o.hasFailed {
		c.gone = 0
		return false
	}
	if c.gone == 0 {
		c.goneSince = o.now
	}
	c.absent++
	c.gone = countWhile(o.wouldShow(incident.Cause), c.gone)
	needed := checksToEnd
	for range incident.Relapses {
		needed = min(needed*relapseFactor, maxChecksToEnd)
	}
	// If some part can never be checked, incidents must still end. An outage is no such case: it ends, or is reported.
	isBeyondChecking := c.absent >= maxChecksToEnd && !hasOutage(o.report)
	if c.gone < needed && !isBeyondChecking {
		return false
	}
	// Another broker, with another clock, may have set the start.
	incident.Ended = slices.MaxFunc([]time.Time{c.goneSince, incident.Started}, time.Time.Compare)
	return true
}

func hasOutage(r rules.Report) bool {
	return slices.ContainsFunc(r.Findings, func(f rules.Finding) bool { return rules.IsOutage(f.Check) })
}

func countWhile(holds bool, count int) int {
	if holds {
		return count + 1
	}
	return 0
}

// count adds the current check to the candidate of a problem.
func (t *tracker) count(p problem, now time.Time) *candidate {
	at := slices.IndexFunc(t.candidates, func(c *candidate) bool { return overlap(c.keys, p.keys) })
	if at < 0 {
		at = len(t.candidates)
		t.candidates = append(t.candidates, &candidate{started: now})
	}
	c := t.candidates[at]
	// Two problems can share a key, such as two full disks of one broker. That must not halve the delay.
	if c.latestCheck == t.checks {
		return c
	}
	c.keys, c.latestCheck = p.keys, t.checks
	c.seen++
	if p.Severity == rules.Critical {
		c.critical++
	}
	return c
}

func (t *tracker) hasLasted(c *candidate, p problem) bool {
	isAftermath := !slices.ContainsFunc(p.keys, func(key uint64) bool { return t.explained[key] == 0 })
	switch {
	case p.Severity == rules.Critical && c.critical >= checksToOpenCritical:
		return true
	case isAftermath, p.needsConfirmation:
		return false
	case p.HasWaited():
		return c.seen >= checksToOpenCritical
	case p.CanWait():
		return c.seen >= checksToOpenPlanned
	}
	return c.seen >= checksToOpenWarning
}

func (t *tracker) forget() {
	t.candidates = slices.DeleteFunc(t.candidates, func(c *candidate) bool { return t.checks-c.latestCheck >= checksToForget })
	for key, check := range t.explained {
		if t.checks-check > checksOfAftermath {
			delete(t.explained, key)
		}
	}
}

func overlap(a, b []uint64) bool {
	return slices.ContainsFunc(a, func(key uint64) bool { return slices.Contains(b, key) })
}

func newIncident(p problem, started, now time.Time, relapses int) extension.TrackedIncident {
	incident := extension.TrackedIncident{Version: 1, Message: 1, Relapses: relapses}
	incident.ID, incident.Started = extension.IncidentID(p.Check, p.keys[0], started), started
	describe(&incident, p, now)
	return incident
}

// describe copies the current state of a problem to its incident, for the next message.
func describe(incident *extension.TrackedIncident, p problem, now time.Time) {
	incident.Told = slices.Compact(slices.Sorted(slices.Values(slices.Concat(incident.Told, p.Facts()))))
	incident.ToldAt = now
	if incident.Severity != string(rules.Critical) {
		incident.Severity = string(p.Severity)
	}
	incident.Keys = p.keys
	incident.Cause, incident.Consequences = report.StoreProblem(p.Problem)
}
