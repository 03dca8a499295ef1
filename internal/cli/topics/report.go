package topics

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	backupcmd "github.com/stelelog/stele/internal/cli/backup"
	"github.com/stelelog/stele/internal/cli/command"
)

// showTopics prints the report of topic describe. filtered says that views have only the partitions that match a
// filter.
func showTopics(e *command.Env, views []topics.Topic, filtered bool) error {
	if e.Output == "json" {
		return e.JSON(views)
	}
	if len(views) == 0 {
		e.PrintLine("No partition matches.")
		return nil
	}
	var partitions []topics.Partition
	for _, view := range views {
		partitions = append(partitions, view.Partitions...)
	}
	e.PrintLine("%s", topicVerdict(views, partitions, filtered))
	if !e.ListsAll(len(partitions)) {
		return summarizeTopics(e, views, filtered)
	}
	for _, view := range views {
		printTopicSettings(e, view)
		if err := showPartitions(e, view.Topic, view.Partitions); err != nil {
			return err
		}
	}
	return nil
}

func topicVerdict(views []topics.Topic, partitions []topics.Partition, filtered bool) string {
	subject, noun := "Topic "+views[0].Topic+" has", "partition"
	if len(views) > 1 {
		subject = fmt.Sprintf("%d topics have", len(views))
	}
	if filtered {
		noun = "matching partition"
	}
	var leaderless, failing, underReplicated int
	for _, p := range partitions {
		switch {
		case p.Leader < 0:
			leaderless++
		case p.Error != "":
			failing++
		case len(p.OutOfSync()) > 0:
			underReplicated++
		}
	}
	var clauses []string
	add := func(n int, singular, plural string) {
		if n > 0 {
			clauses = append(clauses, fmt.Sprint(n, " ", humanize.Agree(n, singular, plural)))
		}
	}
	add(leaderless, "has no leader", "have no leader")
	add(failing, "has an error", "have an error")
	add(underReplicated, "is under-replicated", "are under-replicated")
	total := humanize.Plural(len(partitions), noun)
	if len(clauses) == 0 {
		// Whether clients can write and read is not checked here, so the partitions are not called healthy.
		return fmt.Sprintf("%s %s, with no replication problem.", subject, total)
	}
	add(len(partitions)-leaderless-failing-underReplicated, "has no replication problem", "have no replication problem")
	return fmt.Sprintf("%s %s: %s.", subject, total, strings.Join(clauses, ", "))
}

// partitionProblem says what is wrong with a partition, or returns "" if nothing is known to be.
func partitionProblem(p topics.Partition) string {
	outOfSync := slices.Sorted(slices.Values(p.OutOfSync()))
	switch {
	case p.Leader < 0 && p.Recovery != nil && len(p.Recovery.WaitingFor) > 0:
		return "no leader: " + command.IDsAre("broker", p.Recovery.WaitingFor) + " awaited"
	case p.Leader < 0:
		return "no leader"
	case p.Error != "":
		return p.Error
	case len(outOfSync) > 0:
		return "under-replicated: " + command.IDsAre("broker", outOfSync) + " out of sync"
	}
	return ""
}

// summarizeTopics describes topics that have too many partitions to list.
func summarizeTopics(e *command.Env, views []topics.Topic, filtered bool) error {
	var findings []command.PartitionFinding
	for _, view := range views {
		for _, p := range view.Partitions {
			if problem := partitionProblem(p); problem != "" {
				findings = append(findings, command.PartitionFinding{
					Topic: view.Topic, Partition: p.Partition, Text: problem,
				})
			} else if filtered {
				// A healthy partition can be at its min ISR, and the user has asked which ones are.
				findings = append(findings, command.PartitionFinding{
					Topic: view.Topic, Partition: p.Partition,
					Text: "no replication problem, but selected by the filter",
				})
			}
		}
	}
	e.PrintFindings(findings)
	defer e.PrintVerboseHint()
	if len(views) > 1 {
		return e.ShowFirstRows(topicOverview(views))
	}
	view := views[0]
	printTopicSettings(e, view)
	unhealthy := slices.DeleteFunc(slices.Clone(view.Partitions), func(p topics.Partition) bool {
		return partitionProblem(p) == ""
	})
	if len(unhealthy) > 0 && e.ListsAll(len(unhealthy)) {
		return showPartitions(e, view.Topic, unhealthy)
	}
	// The advice differs by partition, so one of them stands for all.
	if at := slices.IndexFunc(unhealthy, func(p topics.Partition) bool { return p.Recovery != nil }); at >= 0 {
		printRecovery(e, view.Topic, unhealthy[at:at+1])
	}
	return nil
}

// topicOverview has one row for each topic, and the topics with unhealthy partitions first.
func topicOverview(views []topics.Topic) command.Table {
	var troubled, healthy []topics.Topic
	isUnhealthy := func(p topics.Partition) bool { return partitionProblem(p) != "" }
	for _, view := range views {
		if slices.ContainsFunc(view.Partitions, isUnhealthy) {
			troubled = append(troubled, view)
		} else {
			healthy = append(healthy, view)
		}
	}
	t := command.Table{Header: []string{"TOPIC", "PARTITIONS", "UNHEALTHY", "REPLICATION", "MIN ISR", "SETTINGS"}}
	for _, view := range slices.Concat(troubled, healthy) {
		var settings []string
		for _, c := range view.Configs {
			settings = append(settings, config.ReadableSetting(c.Name, c.Value))
		}
		t.Add(view.Topic, len(view.Partitions), command.Count(view.Partitions, isUnhealthy),
			len(view.Partitions[0].Replicas), view.MinISR, humanize.Text(strings.Join(settings, " ")))
	}
	return t
}

func printTopicSettings(e *command.Env, view topics.Topic) {
	e.PrintLine("%s  id %s", view.Topic, view.TopicID)
	e.PrintIndented("  ", view.InWords)
	for _, c := range view.Configs {
		e.PrintLine("  %s", config.ReadableSetting(c.Name, c.Value))
	}
	for _, wait := range view.RetentionWaits {
		e.PrintLine("  Retention waits: %s.", wait.Describe())
	}
}

// showPartitions prints a row for each partition, and what those without a leader are waiting for.
func showPartitions(e *command.Env, topic string, partitions []topics.Partition) error {
	t := command.Table{
		Header: []string{
			"  PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "ELR", "OFFLINE", "LOG START", "HIGH WATERMARK",
		},
	}
	trouble := slices.ContainsFunc(partitions, func(p topics.Partition) bool { return p.Error != "" })
	tiered := slices.ContainsFunc(partitions, func(p topics.Partition) bool { return p.Tier != nil && p.Tier.Tiered })
	if tiered {
		t.Header = append(t.Header, backupcmd.TierHeader...)
	}
	if trouble {
		t.Header = append(t.Header, "ERROR")
	}
	ids := func(brokers []int32) string { return humanize.Text(humanize.IDs(brokers)) }
	for _, p := range partitions {
		row := []any{
			fmt.Sprintf("  %d", p.Partition), humanize.Number(int64(p.Leader)), humanize.Number(int64(p.LeaderEpoch)),
			ids(p.Replicas), ids(p.ISR), ids(p.ELR), ids(p.Offline), humanize.Number(p.LogStartOffset),
			humanize.Number(p.HighWatermark),
		}
		if tiered {
			row = append(row, backupcmd.TierCells(p.Tier)...)
		}
		if trouble && p.Leader < 0 {
			// The protocol's description of the error claims that an election is under way.
			row = append(row, "no leader")
		} else if trouble {
			row = append(row, humanize.Text(p.Error))
		}
		t.Add(row...)
	}
	if err := e.Show(nil, t); err != nil {
		return err
	}
	printRecovery(e, topic, partitions)
	return nil
}

// printRecovery prints what partitions without a leader are waiting for, once for those that have the same status.
func printRecovery(e *command.Env, topic string, partitions []topics.Partition) {
	waiting := slices.DeleteFunc(slices.Clone(partitions), func(p topics.Partition) bool { return p.Recovery == nil })
	sameStatus := func(p topics.Partition) string { return p.Recovery.Summary() + p.Recovery.Advice }
	for _, group := range humanize.GroupBy(waiting, sameStatus) {
		first := group[0]
		subject := fmt.Sprintf("%s-%d is", topic, first.Partition)
		if len(group) > 1 {
			subject = fmt.Sprintf("%s-%d and %d more are", topic, first.Partition, len(group)-1)
		}
		e.PrintLine("  %s %s.", subject, first.Recovery.Summary())
		e.PrintLine("    %s", first.Recovery.Advice)
	}
}
