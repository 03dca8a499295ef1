package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/display"
)

// healthInterval is the time between two descriptions of the cluster in WaitHealthy.
const healthInterval = 250 * time.Millisecond

// HealthOptions configures WaitHealthy.
type HealthOptions struct {
	// Wait is how long the cluster may take to become healthy.
	Wait time.Duration
	// Brokers is the least number of running brokers.
	Brokers int
	// Progress is called with the problems whenever the wait continues.
	Progress func(problems []string)
}

// WaitHealthy waits until every voter follows the leader, every registered broker responds, and every replica is in
// sync. It returns the problems that remain after o.Wait, and fails only if ctx ends.
//
// It takes two healthy descriptions in a row, because one can predate the detection of a node's restart.
func WaitHealthy(ctx context.Context, client *kgo.Client, access ControllerAccess, o HealthOptions) ([]string, error) {
	deadline := time.Now().Add(o.Wait)
	var first *Cluster
	for {
		limited, cancel := context.WithTimeout(ctx, RequestTimeout)
		view, err := DescribeCluster(limited, client, access)
		cancel()
		problems := view.problems(o.Brokers)
		switch {
		case err != nil:
			first, problems = nil, []string{err.Error()}
		case len(problems) > 0:
			first = nil
		case first == nil || first.QuorumEpoch != view.QuorumEpoch:
			first = &view
		default:
			if problems = view.votersBehind(first); len(problems) == 0 {
				return []string{}, nil
			}
		}
		if len(problems) > 0 && ctx.Err() == nil {
			if time.Now().After(deadline) {
				return problems, nil
			}
			o.Progress(problems)
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(healthInterval):
		}
	}
}

// problems returns the reasons why the brokers or partitions are not healthy.
func (v *Cluster) problems(brokers int) []string {
	problems := slices.Clone(v.Missing)
	running := 0
	for _, b := range v.Brokers {
		if b.Fenced {
			problems = append(problems, fmt.Sprintf("broker %d is fenced", b.Broker))
		} else {
			running++
		}
	}
	if running < brokers {
		problems = append(problems, fmt.Sprintf("%d of %d brokers are running", running, brokers))
	}
	if v.Leaderless > 0 {
		problems = append(problems, display.Plural(v.Leaderless, "partition")+" without a leader")
	}
	if v.UnderISR > 0 {
		problems = append(problems, display.Plural(v.UnderISR, "under-replicated partition"))
	}
	return problems
}

// votersBehind names the voters that have not responded since an earlier description, or lack what was committed then.
func (v *Cluster) votersBehind(earlier *Cluster) (problems []string) {
	for _, m := range v.Quorum {
		responded := slices.ContainsFunc(earlier.Quorum, func(before QuorumMember) bool {
			return before.Node == m.Node && before.Role == m.Role && before.lastFetch < m.lastFetch
		})
		if m.Role == "voter" && (!responded || m.LogEndOffset < earlier.HighWatermark) {
			problems = append(problems, fmt.Sprintf("voter %d is down or behind", m.Node))
		}
	}
	return problems
}
