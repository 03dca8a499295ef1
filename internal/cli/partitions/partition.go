// Package partitions has `stele partition`, which elects leaders, moves replicas, and shows the history of a partition.
package partitions

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// NewCommand returns `stele partition`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "partition",
		Short:   "Elect leaders of partitions, move their replicas, and show their history",
		Example: `  stele partition elect --all`,
	}
	cmd.AddCommand(newPartitionElect(e), newPartitionHistory(e), newPartitionReassign(e), newPartitionSalvage(e),
		newPartitionThrottle(e))
	return cmd
}

func newPartitionElect(e *command.Env) *cobra.Command {
	var all, unclean, force bool
	var partitions map[string][]int32
	confirm := &command.Confirmation{
		Question: "Elect these leaders, and give up the records that they lack?",
		Needed:   func() bool { return unclean },
	}
	cmd := &cobra.Command{
		Use:   "elect [TOPIC-PARTITION...]",
		Short: "Run a preferred or unclean leader election",
		Long: `Elect the preferred replica (the first in the assignment) if it is in sync.

With --unclean, a leaderless partition elects the running replica with the most complete log,
or restarts empty if no replica has a log. Records that this replica lacks are lost, so use it
only if the others will not return. --dry-run shows what each election would risk, and
"stele topic describe" what each replica holds. With --all, confirm the loss with --force.`,
		Example: `  stele partition elect --all
  stele partition elect orders-0 orders-3
  stele partition elect --unclean orders-3
  stele partition elect --unclean --all --dry-run
  stele partition elect --unclean --all --force`,
		PreRunE: func(_ *cobra.Command, args []string) (err error) {
			switch {
			case all == (len(args) > 0):
				return command.Usagef("partition elect: name partitions, such as orders-3, " +
					"or give --all for all of them")
			case (confirm.DryRun || force) && !unclean:
				return command.Usagef("partition elect: --dry-run and --force need --unclean; " +
					"a preferred election loses nothing")
			case all && unclean && !confirm.DryRun && !force:
				return command.Usagef("partition elect --unclean --all may lose records of every partition without a " +
					"leader: review the risk with --dry-run, and confirm with --force")
			}
			partitions, err = partitionsByTopic(args)
			return err
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				showsRisk := unclean && (all || confirm.Previewing)
				if !showsRisk {
					return elect(ctx, e, client, partitions, unclean)
				}
				leaderless, err := topics.Leaderless(ctx, client, partitions)
				if err != nil {
					return err
				}
				confirm.NothingToDo = len(leaderless) == 0
				// Another partition may lose its leader while the question is open. Its risk was not shown.
				partitions = leaderlessByTopic(leaderless)
				return electLeaderless(ctx, e, client, leaderless, confirm.Previewing)
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false,
		"all partitions that are not led by their preferred replica; with --unclean, all without a leader")
	cmd.Flags().BoolVar(&force, "force", false, "confirm --unclean --all")
	cmd.Flags().BoolVar(&unclean, "unclean", false,
		"allow an out-of-sync leader for leaderless partitions; records may be lost")
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

// partitionsByTopic parses names such as orders-3.
func partitionsByTopic(names []string) (map[string][]int32, error) {
	topics := map[string][]int32{}
	for _, name := range names {
		topic, number, _ := strings.CutLast(name, "-")
		id, err := strconv.ParseInt(number, 10, 32)
		if topic == "" || err != nil || id < 0 {
			return nil, command.Usagef("%s is not a partition: write TOPIC-PARTITION, such as orders-3", name)
		}
		topics[topic] = append(topics[topic], int32(id))
	}
	return topics, nil
}

func elect(ctx context.Context, e *command.Env, client *kgo.Client, partitions map[string][]int32, unclean bool) error {
	results, failures := topics.ElectLeaders(ctx, client, partitions, unclean)
	if results == nil {
		return failures
	}
	err := showElections(e, results)
	if unclean {
		printAfterUnclean(ctx, e, client, results)
	}
	if err != nil || failures == nil {
		return err
	}
	// A broker that is down fails the election of every partition that prefers it, with one line for each.
	if first, others, several := strings.Cut(failures.Error(), "\n"); several && !e.ListsAll(len(results)) {
		return fmt.Errorf("%s; and %d more", first, strings.Count(others, "\n")+1)
	}
	return failures
}

func showElections(e *command.Env, results []topics.ElectionResult) error {
	if e.Output == "json" {
		return e.JSON(results)
	}
	if len(results) == 0 {
		e.PrintLine("No partition needs an election.")
		return nil
	}
	elected := command.Count(results, func(r topics.ElectionResult) bool { return r.Outcome == "elected" })
	e.PrintLine("A leader was elected for %d of %s.", elected, humanize.Plural(len(results), "partition"))
	t := command.Table{Header: []string{"PARTITION", "OUTCOME"}}
	var findings []command.PartitionFinding
	for _, r := range results {
		t.Add(fmt.Sprintf("%s-%d", r.Topic, r.Partition), r.Outcome)
		findings = append(findings, command.PartitionFinding{Topic: r.Topic, Partition: r.Partition, Text: r.Outcome})
	}
	if e.ListsAll(len(results)) {
		return e.Show(nil, t)
	}
	e.PrintFindings(findings)
	e.PrintVerboseHint()
	return nil
}
