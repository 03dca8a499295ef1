package cli

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
)

func newPartition(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "partition",
		Short:   "Elect leaders of partitions, move their replicas, and show their history",
		Example: `  stele partition elect --all`,
	}
	cmd.AddCommand(newPartitionElect(e), newPartitionHistory(e), newPartitionReassign(e), newPartitionSalvage(e),
		newPartitionThrottle(e))
	return cmd
}

func newPartitionElect(e *env) *cobra.Command {
	var all, unclean, force bool
	var partitions map[string][]int32
	confirm := &confirmation{
		question: "Elect these leaders, and give up the records that they lack?",
		needed:   func() bool { return unclean },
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
				return usagef("partition elect: name partitions, such as orders-3, or give --all for all of them")
			case (confirm.dryRun || force) && !unclean:
				return usagef("partition elect: --dry-run and --force need --unclean; a preferred election loses nothing")
			case all && unclean && !confirm.dryRun && !force:
				return usagef("partition elect --unclean --all may lose records of every partition without a leader: " +
					"review the risk with --dry-run, and confirm with --force")
			}
			partitions, err = partitionsByTopic(args)
			return err
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.withRequestTimeout(cmd, func(ctx context.Context, client *kgo.Client) error {
				showsRisk := unclean && (all || confirm.previewing)
				if !showsRisk {
					return e.elect(ctx, client, partitions, unclean)
				}
				leaderless, err := topics.Leaderless(ctx, client, partitions)
				if err != nil {
					return err
				}
				confirm.nothingToDo = len(leaderless) == 0
				// Another partition may lose its leader while the question is open. Its risk was not shown.
				partitions = leaderlessByTopic(leaderless)
				return e.electLeaderless(ctx, client, leaderless, confirm.previewing)
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false,
		"all partitions that are not led by their preferred replica; with --unclean, all without a leader")
	cmd.Flags().BoolVar(&force, "force", false, "confirm --unclean --all")
	cmd.Flags().BoolVar(&unclean, "unclean", false,
		"allow an out-of-sync leader for leaderless partitions; records may be lost")
	return e.destructive(e.verboseFlag(cmd), confirm)
}

// partitionsByTopic parses names such as orders-3.
func partitionsByTopic(names []string) (map[string][]int32, error) {
	topics := map[string][]int32{}
	for _, name := range names {
		at := strings.LastIndexByte(name, '-')
		id, err := strconv.ParseInt(name[at+1:], 10, 32)
		if at <= 0 || err != nil || id < 0 {
			return nil, usagef("%s is not a partition: write TOPIC-PARTITION, such as orders-3", name)
		}
		topics[name[:at]] = append(topics[name[:at]], int32(id))
	}
	return topics, nil
}

func (e *env) elect(ctx context.Context, client *kgo.Client, partitions map[string][]int32, unclean bool) error {
	results, failures := topics.ElectLeaders(ctx, client, partitions, unclean)
	if results == nil {
		return failures
	}
	if err := e.showElections(results); err != nil || failures == nil {
		return err
	}
	// A broker that is down fails the election of every partition that prefers it, with one line for each.
	if first, others, several := strings.Cut(failures.Error(), "\n"); several && !e.listsAll(len(results)) {
		return fmt.Errorf("%s; and %d more", first, strings.Count(others, "\n")+1)
	}
	return failures
}

func (e *env) showElections(results []topics.ElectionResult) error {
	if e.output == "json" {
		return e.json(results)
	}
	if len(results) == 0 {
		e.printLine("No partition needs an election.")
		return nil
	}
	elected := count(results, func(r topics.ElectionResult) bool { return r.Outcome == "elected" })
	e.printLine("A leader was elected for %d of %s.", elected, humanize.Plural(len(results), "partition"))
	t := table{header: []string{"PARTITION", "OUTCOME"}}
	var findings []finding
	for _, r := range results {
		t.add(fmt.Sprintf("%s-%d", r.Topic, r.Partition), r.Outcome)
		findings = append(findings, finding{r.Topic, r.Partition, r.Outcome})
	}
	if e.listsAll(len(results)) {
		return e.show(nil, t)
	}
	e.printFindings(findings)
	e.printVerboseHint()
	return nil
}
