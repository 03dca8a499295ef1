package partitions

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/control/election"
)

// uncleanElection is one partition in the output of `partition elect --unclean` with --all or --dry-run.
type uncleanElection struct {
	topics.LeaderlessPartition
	// Outcome and Message are those of admin.ElectionResult. They are empty in a dry run.
	Outcome string `json:"outcome,omitempty"`
	Message string `json:"message,omitempty"`
}

// risks explains each risk, the worst first.
var risks = []struct {
	risk election.Risk
	text string
}{
	{election.RiskEmpty, "no replica has a log; the partition restarts without its local records"},
	{election.RiskOutOfSync, "the new leader was not in sync; the records that it had not replicated are lost"},
	{election.RiskUnknown, "no running replica has reported a log; the election fails, or elects one that may be empty"},
	{election.RiskInSync, "the new leader was in sync; it lacks records only if its machine lost power"},
}

func leaderlessByTopic(leaderless []topics.LeaderlessPartition) map[string][]int32 {
	topics := map[string][]int32{}
	for _, p := range leaderless {
		topics[p.Topic] = append(topics[p.Topic], p.Partition)
	}
	return topics
}

// electLeaderless shows the risk of an unclean election for each partition. Unless dryRun is set, it runs exactly the
// elections that it shows.
func electLeaderless(
	ctx context.Context, e *command.Env, client *kgo.Client, leaderless []topics.LeaderlessPartition, dryRun bool,
) (err error) {
	var results []topics.ElectionResult
	if !dryRun && len(leaderless) > 0 {
		// The failures of single partitions are in the results.
		if results, err = topics.ElectLeaders(ctx, client, leaderlessByTopic(leaderless), true); results == nil {
			return err
		}
	}
	outcomes := map[kafka.TopicPartition]topics.ElectionResult{}
	for _, r := range results {
		outcomes[kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}] = r
	}
	elections := make([]uncleanElection, len(leaderless))
	for i, p := range leaderless {
		r := outcomes[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}]
		elections[i] = uncleanElection{p, r.Outcome, r.Message}
	}
	if err := showUncleanElections(e, elections, dryRun); err != nil {
		return err
	}
	printAfterUnclean(ctx, e, client, results)
	failed := slices.DeleteFunc(elections, func(u uncleanElection) bool { return u.Message == "" })
	if len(failed) > 0 {
		return fmt.Errorf("no leader was elected for %s; the first is %s-%d: %s",
			humanize.Plural(len(failed), "partition"), failed[0].Topic, failed[0].Partition, failed[0].Message)
	}
	return err
}

// printAfterUnclean says what the unclean elections among results mean for the applications.
func printAfterUnclean(ctx context.Context, e *command.Env, client *kgo.Client, results []topics.ElectionResult) {
	var elected []string
	for _, r := range results {
		if r.Outcome == "elected" {
			elected = append(elected, r.Topic)
		}
	}
	if len(elected) == 0 {
		return
	}
	e.PrintLine("Where records may be lost, new records follow a gap in the offsets; `stele events --kind gap` shows it.")
	if advice := applications.StateAdvice(ctx, client, elected); advice != "" {
		e.PrintLine("%s", advice)
	}
}

func showUncleanElections(e *command.Env, elections []uncleanElection, dryRun bool) error {
	if e.Output == "json" {
		return e.JSON(struct {
			DryRun     bool              `json:"dryRun"`
			Partitions []uncleanElection `json:"partitions"`
		}{dryRun, elections})
	}
	if len(elections) == 0 {
		e.PrintLine("No unclean election is needed: the partitions have leaders.")
		return nil
	}
	elected, byRisk := 0, map[election.Risk]int{}
	for _, u := range elections {
		byRisk[u.Risk]++
		if u.Outcome == "elected" {
			elected++
		}
	}
	if dryRun {
		e.PrintLine("An unclean election may lose records of %s. Nothing was changed.",
			humanize.Plural(len(elections), "partition"))
	} else {
		e.PrintLine("A leader was elected for %d of %s.", elected, humanize.Plural(len(elections), "partition"))
	}
	for _, r := range risks {
		if byRisk[r.risk] > 0 {
			e.PrintLine("  %d %s: %s", byRisk[r.risk], r.risk, r.text)
		}
	}
	if err := e.ShowFirstRows(uncleanTable(elections, dryRun)); err != nil {
		return err
	}
	if dryRun {
		e.PrintLine("Starting the awaited brokers loses nothing. An unclean election gives up their records. " +
			"--output json lists each partition.")
	}
	return nil
}

// uncleanTable has one row for the partitions of a topic that share the risk, the awaited brokers and the outcome.
func uncleanTable(elections []uncleanElection, dryRun bool) command.Table {
	type key struct {
		topic, awaited, outcome string
		risk                    election.Risk
	}
	keyOf := func(u uncleanElection) key { return key{u.Topic, humanize.IDs(u.WaitingFor), u.Outcome, u.Risk} }
	t := command.Table{Header: []string{"TOPIC", "RISK", "AWAITED", "NEW LEADER", "LOST FROM OFFSET", "PARTITIONS"}}
	if !dryRun {
		t.Header = slices.Insert(t.Header, 1, "OUTCOME")
	}
	for _, group := range humanize.GroupBy(elections, keyOf) {
		k := keyOf(group[0])
		var partitions, leaders []int32
		var offsets []int64
		for _, u := range group {
			partitions, offsets = append(partitions, u.Partition), append(offsets, u.LostFrom)
			if u.Leader >= 0 && !slices.Contains(leaders, u.Leader) {
				leaders = append(leaders, u.Leader)
			}
		}
		slices.Sort(leaders)
		from := humanize.Number(slices.Min(offsets))
		if highest := slices.Max(offsets); highest > slices.Min(offsets) {
			from = fmt.Sprint(from, " to ", highest)
		}
		row := []any{k.topic, k.risk, k.awaited, humanize.IDs(leaders), from, command.PartitionRanges(partitions)}
		if !dryRun {
			row = slices.Insert(row, 1, any(k.outcome))
		}
		t.Add(row...)
	}
	return t
}
