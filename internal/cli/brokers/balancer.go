package brokers

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// NewBalancerCommand returns `stele balancer`.
func NewBalancerCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "balancer",
		Short: "Show what the balancer moves; pause, resume, enable or disable it",
		Long: `The balancer runs in the active controller. It fills new brokers, empties those that are being
removed or have been down for long, relieves disks that are filling, repairs rack placement, and
spreads the replicas and leaders of each topic.`,
		Example: "  stele balancer status\n  stele balancer pause",
	}
	cmd.AddCommand(newBalancerStatus(e), newBalancerEnable(e), newBalancerAdopt(e),
		newBalancerSwitch(e, "pause", "Start no more moves, not even for a removal; running moves finish",
			"balancer.paused", new("true")),
		newBalancerSwitch(e, "resume", "Continue after a pause", "balancer.paused", new("false")),
		newBalancerSwitch(e, "disable", "Move only the replicas of brokers that are being removed",
			"balancer.mode", new(string(extension.BalancerOff))))
	return cmd
}

func newBalancerStatus(e *command.Env) *cobra.Command {
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show what moves and why, what is blocked, and the time left",
		Long: `Show the running and planned moves with their reasons, the moves that are blocked, and what each
broker holds. With --wait, print the progress until nothing is left to move; the exit status is then
1 if that takes too long, or if moves are blocked.`,
		Example: "  stele balancer status\n  stele balancer status --wait 12h",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
				if wait > 0 {
					return awaitBalancer(ctx, e, client, wait)
				}
				status, err := brokers.DescribeBalancer(ctx, client)
				if err != nil {
					return err
				}
				return showBalancer(e, status)
			})
		},
	}
	cmd.Flags().DurationVar(&wait, "wait", 0, "print the progress for up to this long, until nothing is left to move")
	return e.VerboseFlag(cmd)
}

func awaitBalancer(ctx context.Context, e *command.Env, client *kgo.Client, wait time.Duration) error {
	status, err := brokers.AwaitBalancer(ctx, client, wait, e.PrintProgress)
	if err != nil {
		return err
	}
	if err := showBalancer(e, status); err != nil {
		return err
	}
	if blocked := status.BlockedPartitions(); blocked > 0 {
		return fmt.Errorf("the balancer cannot move %s", humanize.Plural(blocked, "partition"))
	}
	return nil
}

func showBalancer(e *command.Env, status brokers.Balancer) error {
	if e.Output == "json" {
		return e.JSON(status)
	}
	e.PrintLine("%s", status.Verdict())
	var blocked []string
	for _, one := range status.Blocked {
		blocked = append(blocked, "blocked: "+brokers.DescribeBlocked(one))
	}
	e.PrintFirstLines(blocked)
	for _, reason := range extension.MoveReasons {
		if moves := status.Planned[reason]; moves > 0 {
			e.PrintLine("planned: %s for %s", humanize.Plural(moves, "move"), string(reason))
		}
	}
	if status.Pinned > 0 {
		e.PrintLine("left alone: %s that an operator or a tool has assigned; `stele balancer adopt` hands them over",
			humanize.Plural(status.Pinned, "partition"))
	}
	e.PrintLine("mode %s, at most %s/s to each broker", string(status.Mode), humanize.Bytes(status.Rate))
	if err := showRunningMoves(e, status); err != nil {
		return err
	}
	brokers := command.Table{Header: []string{"BROKER", "RACK", "STATE", "LEADS", "REPLICAS", "SIZE", "FREE"}}
	for _, b := range status.Brokers {
		state := admin.Broker{Fenced: b.Fenced, Mode: b.Mode, Demotion: b.Demotion}.State()
		brokers.Add(b.ID, humanize.Text(b.Rack), state, b.Leaders, b.Replicas, humanize.Bytes(b.Bytes),
			freeSpace(b.Free, b.Discarded))
	}
	e.PrintLine("")
	return e.Show(nil, brokers)
}

func showRunningMoves(e *command.Env, status brokers.Balancer) error {
	if len(status.Moves) == 0 {
		return nil
	}
	moves := command.Table{Header: []string{"PARTITION", "FROM", "TO", "REASON", "SIZE", "TO COPY"}}
	for i, m := range status.Moves {
		if !e.ListsAll(i + 1) {
			break
		}
		moves.Add(fmt.Sprintf("%s-%d", m.Topic, m.Partition), humanize.Text(humanize.IDs(m.Removing)),
			humanize.Text(humanize.IDs(m.Adding)), m.Reason, humanize.Bytes(m.Size), humanize.Bytes(m.BytesLeft))
	}
	e.PrintLine("")
	if err := e.Show(nil, moves); err != nil {
		return err
	}
	if unlisted := status.Running - len(moves.Rows); unlisted > 0 {
		e.PrintLine("  ... and %d more; `stele partition reassign list --verbose` lists all", unlisted)
	}
	return nil
}

func newBalancerEnable(e *command.Env) *cobra.Command {
	mode := string(extension.BalancerOn)
	var continuous bool
	cmd := newBalancerSwitch(e, "enable", "Turn the balancer on", "balancer.mode", &mode)
	cmd.PreRun = func(*cobra.Command, []string) {
		if continuous {
			mode = string(extension.BalancerContinuous)
		}
	}
	cmd.Flags().BoolVar(&continuous, "continuous", false, "also keep moving replicas and leaders to even out traffic")
	return cmd
}

// newBalancerSwitch returns a command that sets a cluster-wide setting to what value points at when it runs.
func newBalancerSwitch(e *command.Env, name, short, setting string, value *string) *cobra.Command {
	return &cobra.Command{
		Use:     name,
		Short:   short,
		Long:    fmt.Sprintf("%s.\nThis changes the cluster-wide setting %s.", short, setting),
		Example: "  stele balancer " + name,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				// Apache Kafka would store the setting, which it does not know, and report success.
				if _, err := brokers.DescribeBalancer(ctx, client); err != nil {
					return err
				}
				change := []kadm.AlterConfig{{Op: kadm.SetConfig, Name: setting, Value: value}}
				if err := topics.AlterConfigs(ctx, client, topics.ConfigTarget{AllBrokers: true}, change, false); err != nil {
					return err
				}
				status, err := brokers.DescribeBalancer(ctx, client)
				if err != nil {
					return fmt.Errorf("%s is set to %s, but: %w", setting, *value, err)
				}
				return showBalancerSwitch(e, status)
			})
		},
	}
}

// showBalancerSwitch prints both switches, because either can keep the balancer from running.
func showBalancerSwitch(e *command.Env, status brokers.Balancer) error {
	if e.Output == "json" {
		return e.JSON(status)
	}
	switch {
	case status.Paused:
		e.PrintLine("The balancer is paused, and starts no moves until `stele balancer resume`. Its mode is %s.",
			string(status.Mode))
	case status.Mode == extension.BalancerOff:
		e.PrintLine("The balancer is off, and moves only the replicas of brokers that are being removed.")
	case status.Mode == extension.BalancerContinuous:
		e.PrintLine("The balancer is on, and also evens out traffic.")
	default:
		e.PrintLine("The balancer is on.")
	}
	if status.Running > 0 {
		e.PrintLine("%s running, and will finish.",
			humanize.Plural(status.Running, "move")+humanize.Agree(status.Running, " is", " are"))
	}
	return nil
}

func newBalancerAdopt(e *command.Env) *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use:   "adopt [TOPIC...]",
		Short: "Let the balancer move partitions that were assigned by hand",
		Long: `The balancer leaves a partition where an operator or a tool has assigned it, unless its broker is
being removed or is gone. This hands such partitions back to the balancer. To keep it away from
a topic for good, set the topic's balancer.enable to false.`,
		Example: "  stele balancer adopt orders\n  stele balancer adopt --all",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, topics []string) error {
			if all == (len(topics) > 0) {
				return command.Usagef("balancer adopt: name topics, or pass --all")
			}
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				adopted, err := brokers.AdoptPartitions(ctx, client, topics)
				if err != nil {
					return err
				}
				return showAdopted(e, adopted)
			})
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "adopt the partitions of all topics")
	return cmd
}

func showAdopted(e *command.Env, adopted extension.Adopted) error {
	if e.Output == "json" {
		return e.JSON(adopted)
	}
	if adopted.Partitions == 0 {
		e.PrintLine("None of these partitions was assigned by hand; nothing was changed.")
		return nil
	}
	e.PrintLine("The balancer may now move %s.", humanize.Plural(adopted.Partitions, "more partition"))
	return nil
}
