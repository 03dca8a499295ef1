// Package report answers an operator's questions with findings: [Check] for `stele doctor`, [Explain] for
// `stele group explain`, and [ClusterVerdict] for `stele cluster describe`. It prints nothing: a [View] has what
// the command line, the console and the notifications say about a finding.
package report

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
)

// Check diagnoses one snapshot of a cluster. It fails as snapshot.Collect does.
func Check(ctx context.Context, client *kgo.Client, o rules.Options) (rules.Report, error) {
	s, err := snapshot.Collect(ctx, client, o)
	if err != nil {
		return rules.Report{}, err
	}
	return s.Diagnose(), nil
}

const (
	// confirmTime is how long voters may take to fetch again. Apache Kafka's wait up to 500 ms in each fetch.
	confirmTime = 1500 * time.Millisecond
)

// Await repeats Check until the report passes or wait has passed, and returns the last result. It passes the others
// to progress.
//
// With InSync or CanStop it takes two healthy passes between which the voters have fetched, because one pass can
// predate the detection of a failure.
func Await(
	ctx context.Context, client *kgo.Client, o rules.Options, wait time.Duration, progress func(rules.Report, error),
) (rules.Report, error) {
	deadline := time.Now().Add(wait)
	var earlier *kmsg.DescribeQuorumResponseTopicPartition
	var confirmBy time.Time
	for range admin.Attempts(ctx, admin.NoTimeout) {
		var report rules.Report
		s, err := snapshot.Collect(ctx, client, o)
		if err == nil {
			report = s.Diagnose()
		}
		confirming := false
		switch {
		case err != nil || !report.Passes(o):
			earlier = nil
		case !o.IsGate():
			return report, nil
		case earlier == nil || earlier.LeaderEpoch != s.Quorum.LeaderEpoch:
			earlier, confirmBy, confirming = s.Quorum, time.Now().Add(confirmTime), true
		default:
			s.EarlierQuorum = earlier
			if report = s.Diagnose(); report.Healthy() {
				return report, nil
			}
			confirming = time.Now().Before(confirmBy)
		}
		if !confirming && ctx.Err() == nil {
			if !time.Now().Before(deadline) {
				return report, err
			}
			progress(report, err)
		}
	}
	return rules.Report{}, ctx.Err()
}

// Acknowledge accepts the current findings that names selects, each by its ID, check or incident, until the given time. A time in
// the past ends their acknowledgement. It returns those findings. It fails if a name selects none, and needs ALTER_CONFIGS
// on the cluster.
func Acknowledge(ctx context.Context, client *kgo.Client, o rules.Options, names []string, until time.Time) ([]rules.Acknowledged, error) {
	s, err := snapshot.Collect(ctx, client, o)
	if err != nil {
		return nil, err
	}
	if !s.KeepsAcknowledgements {
		return nil, errors.New("findings cannot be acknowledged: this needs DESCRIBE on the cluster, and brokers of a " +
			"version of Stele that keeps acknowledgements")
	}
	report, ends := s.Diagnose(), s.Acknowledgements()
	current := slices.Concat(report.Findings, report.Risks)
	for _, a := range slices.Concat(report.Acknowledged, report.AcknowledgedRisks) {
		current = append(current, a.Finding)
	}
	var selected []rules.Acknowledged
	for _, name := range names {
		before := len(selected)
		for _, f := range current {
			if name == "" || !slices.Contains([]string{f.ID, f.Check, f.Incident}, name) {
				continue
			}
			delete(ends, f.ID)
			delete(ends, f.IDInIncident())
			// Whoever accepts that a broker is down today still wants to hear of its next outage.
			endsWithIncident := f.Incident != "" && (name == f.Incident || rules.IsOutage(f.Check))
			selected = append(selected, rules.Acknowledged{Finding: f, Until: until, EndsWithIncident: endsWithIncident})
			if endsWithIncident {
				ends[f.IDInIncident()] = until
			} else {
				ends[f.ID] = until
			}
		}
		if len(selected) == before {
			return nil, fmt.Errorf("there is no finding %q now; `stele doctor` shows the check of each in brackets", name)
		}
	}
	var entries []string
	for _, id := range slices.Sorted(maps.Keys(ends)) {
		if ends[id].After(s.Now) {
			entries = append(entries, fmt.Sprintf("%s:%d", id, ends[id].UnixMilli()))
		}
	}
	return selected, topics.SetAcknowledgements(ctx, client, entries)
}

// Verdict answers the question that the options ask.
func Verdict(r rules.Report, o rules.Options) string {
	caveat := ""
	if len(r.NotSetUp) > 0 {
		caveat = ", but it has no " + strings.Join(r.NotSetUp, " and no ")
	}
	switch {
	case o.CanStop != nil && r.Healthy():
		return fmt.Sprintf("node %d can be stopped", *o.CanStop)
	case o.CanStop != nil:
		return fmt.Sprint("do not stop node ", *o.CanStop)
	case o.InSync && r.Healthy():
		return "all voters, brokers and replicas are in sync"
	case r.Healthy() && len(r.Risks) > 0:
		return "the cluster works, but is not fit for production"
	case r.Healthy() && o.Production && len(r.AcknowledgedRisks) > 0:
		return "the cluster is fit for production, apart from " + humanize.Plural(len(r.AcknowledgedRisks), "acknowledged risk") + caveat
	case r.Healthy() && o.Production:
		return "the cluster is healthy and fit for production" + caveat
	case r.Healthy():
		return "no problems found"
	case len(r.Findings) == 0:
		return "the result is incomplete"
	}
	return "the cluster is not healthy"
}

// FirstProblem summarizes a report that does not pass.
func FirstProblem(r rules.Report) error {
	var problems []string
	for _, p := range r.Problems() {
		problems = append(problems, p.Summary)
	}
	for _, u := range r.Unchecked {
		if len(r.Findings) == 0 && !u.Unsupported {
			problems = append(problems, "could not check "+u.Subject)
		}
	}
	if r.Healthy() {
		problems = rules.Summaries(r.Risks)
	}
	if len(problems) > 1 {
		problems[0] += fmt.Sprintf(" (and %d more)", len(problems)-1)
	}
	return errors.New(humanize.OneLine(problems[0]))
}

// Obstacles says what keeps the cluster from having all voters, brokers and replicas in sync, or returns nothing.
func Obstacles(ctx context.Context, client *kgo.Client, timeout time.Duration) (obstacles []string, err error) {
	health, err := Await(ctx, client, rules.Options{InSync: true, Timeout: timeout}, 0, nil)
	obstacles = rules.Summaries(health.Findings)
	for _, u := range health.Unchecked {
		if !u.Unsupported {
			obstacles = append(obstacles, "could not check "+u.Subject+": "+u.Reason)
		}
	}
	return obstacles, err
}
