package topics

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/cli/command"
	partitionscmd "github.com/stelelog/stele/internal/cli/partitions"
)

// alterCommand is the state of topic alter.
type alterCommand struct {
	*command.Env
	topic      string
	partitions int // 0 keeps their number
	changes    []kadm.AlterConfig
	goal       reassign.FactorGoal // a Factor of 0 keeps the replicas
	noWait     bool
	confirm    command.Confirmation
}

func newTopicAlter(e *command.Env) *cobra.Command {
	c := &alterCommand{Env: e, confirm: command.Confirmation{Question: "Alter the topic?"}}
	var settings, removals []string
	var force bool
	cmd := &cobra.Command{
		Use:   "alter TOPIC",
		Short: "Add partitions, change the replication factor, set or remove configuration",
		Long: `Add partitions, change the replication factor, and set or remove configuration.

--replication-factor spreads new replicas over the racks, and waits until they are in sync.
The copying continues after Ctrl-C. Run the command again to follow it and to remove the
throttle, or give the former factor to go back.

A change counts as destructive if it adds partitions, which cannot be removed, if a setting would
delete existing records, if replicas are removed, or if the plan for new replicas has a warning,
such as too little disk space.`,
		Example: `  stele topic alter orders --partitions 24
  stele topic alter orders --replication-factor 3 --throttle 50MB
  stele topic alter orders --config retention.ms=12h --delete-config flush.messages`,
		Args: cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, args []string) (err error) {
			c.topic = args[0]
			c.changes, err = parseChanges(settings, removals)
			if err != nil {
				return err
			}
			if err := c.checkFlags(cmd); err != nil {
				return err
			}
			return confirmInternalChange(c.topic, c.partitions > 0, c.changes, force)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			// The plan comes before any change, so that an impossible factor leaves the settings as they are.
			replicas, err := c.planReplicas(cmd)
			if err != nil {
				return err
			}
			if c.confirm.Previewing {
				return e.WithClient(cmd, command.Limits{Total: 2 * admin.RequestTimeout}, func(
					ctx context.Context, client *kgo.Client,
				) error {
					return c.preview(ctx, client, replicas)
				})
			}
			return c.apply(cmd, replicas)
		},
	}
	flags := cmd.Flags()
	flags.IntVarP(&c.partitions, "partitions", "p", 0, "new total number of partitions; it can only grow")
	flags.IntVarP(&c.goal.Factor, "replication-factor", "r", 0, "new number of replicas of each partition")
	flags.Var(&c.goal.Throttle, "throttle", "limit for copying new replicas, per broker in bytes per second, such as 50MB")
	flags.BoolVar(&c.noWait, "no-wait", false, "return when the copying of new replicas has started")
	flags.StringArrayVarP(&settings, "config", "c", nil, "configuration to set, name=value; may be repeated")
	flags.StringArrayVar(&removals, "delete-config", nil, "configuration to remove, by name; may be repeated")
	flags.BoolVar(&force, "force", false, forceInternalUsage)
	return e.Destructive(e.VerboseFlag(cmd), &c.confirm)
}

func (c *alterCommand) checkFlags(cmd *cobra.Command) error {
	changesFactor := cmd.Flags().Changed("replication-factor")
	switch {
	case changesFactor && c.goal.Factor < 1:
		return command.Usagef("--replication-factor %d: a partition needs at least one replica", c.goal.Factor)
	case c.partitions < 0:
		return command.Usagef("--partitions %d: the number of partitions must be positive", c.partitions)
	case !changesFactor && (c.noWait || c.goal.Throttle != 0):
		return command.Usagef("topic alter %s: --throttle and --no-wait need --replication-factor", c.topic)
	case changesFactor && c.partitions > 0:
		// New partitions copy their factor from the existing ones, which have no settled factor while they move.
		return command.Usagef("topic alter %s: change --replication-factor and --partitions one after the other",
			c.topic)
	case !changesFactor && c.partitions == 0 && len(c.changes) == 0:
		return command.Usagef("topic alter %s: nothing to change: give --partitions, --replication-factor, "+
			"--config or --delete-config", c.topic)
	}
	return nil
}

// planReplicas returns nil if the replication factor stays.
func (c *alterCommand) planReplicas(cmd *cobra.Command) (replicas *reassign.FactorChange, err error) {
	if c.goal.Factor == 0 {
		return nil, nil
	}
	c.goal.Topic = c.topic
	for _, change := range c.changes {
		if change.Name == "min.insync.replicas" {
			c.goal.InheritsMinISR = change.Op == kadm.DeleteConfig
			c.goal.MinISR = int(admin.ParseOr(admin.StringOrEmpty(change.Value), 0))
		}
	}
	err = partitionscmd.WithReassigner(c.Env, cmd, func(ctx context.Context, r *reassign.Reassigner) error {
		replicas, err = r.PlanFactor(ctx, c.goal)
		return err
	})
	return replicas, err
}

func (c *alterCommand) preview(ctx context.Context, client *kgo.Client, replicas *reassign.FactorChange) error {
	target := topics.ConfigTarget{Topic: c.topic}
	losses, err := topics.ConfigLosses(ctx, client, target, c.changes)
	if err != nil {
		return err
	}
	risksReplicas := replicas != nil && (replicas.RemovesReplicas || len(replicas.Status.Warnings) > 0)
	if c.confirm.ProceedsIfHarmless(len(losses) == 0 && !risksReplicas && c.partitions == 0) {
		return nil
	}
	if err := c.validate(ctx, client); err != nil {
		return err
	}
	var growth *partitionGrowth
	if c.partitions > 0 {
		state, err := admin.DescribeTopicState(ctx, client, c.topic)
		if err != nil {
			return err
		}
		growth = &partitionGrowth{From: len(state.Partitions), To: c.partitions}
		c.PrintLine("%s", topics.GrowthWarning(c.topic, growth.From, growth.To))
	}
	if c.Output == "json" {
		return c.JSON(settingsPreview{[]string{target.String()}, losses, replicas, growth})
	}
	PrintLosses(c.Env, losses)
	if replicas != nil {
		c.PrintLine("%s", replicas.Summary())
		if len(replicas.Status.Partitions) > 0 {
			if err := partitionscmd.ShowMoves(c.Env, replicas.Preview()); err != nil {
				return err
			}
		}
		c.PrintFirstLines(replicas.Notes)
	}
	printValid(c.Env, target)
	return nil
}

// validate lets the controller check the settings and the number of partitions.
func (c *alterCommand) validate(ctx context.Context, client *kgo.Client) error {
	if len(c.changes) > 0 {
		if err := topics.AlterConfigs(ctx, client, topics.ConfigTarget{Topic: c.topic}, c.changes, true); err != nil {
			return err
		}
	}
	if c.partitions == 0 {
		return nil
	}
	results, err := admin.RetryQuery(ctx, client, func() (kadm.CreatePartitionsResponses, error) {
		return kadm.NewClient(client).ValidateUpdatePartitions(ctx, c.partitions, c.topic)
	})
	if err := cmp.Or(err, results[c.topic].Err); err != nil {
		return admin.WrapError("alter topic "+c.topic, err, results[c.topic].ErrMessage)
	}
	return nil
}

func (c *alterCommand) apply(cmd *cobra.Command, replicas *reassign.FactorChange) error {
	// A higher min.insync.replicas waits for the new replicas. While they copy, it would make the topic reject writes.
	settingsComeLast := replicas != nil && replicas.RaisesMinISR
	if settingsComeLast && c.noWait {
		return command.Usagef("topic alter %s: --no-wait cannot raise min.insync.replicas, "+
			"because writes would be rejected until the new replicas are in sync", c.topic)
	}
	first := c.applySettingsAndPartitions
	if settingsComeLast {
		first = c.validate
	}
	if err := c.WithClient(cmd, command.Ordinary, first); err != nil {
		return err
	}
	if replicas == nil {
		return c.Done("altered", c.topic)
	}
	if err := c.applyReplicas(cmd, replicas); err != nil {
		return err
	}
	if settingsComeLast {
		if err := c.WithClient(cmd, command.Ordinary, c.applySettingsAndPartitions); err != nil {
			return err
		}
	}
	if c.Output == "json" {
		return c.Done("altered", c.topic)
	}
	if c.noWait {
		c.PrintLine("Topic %s is changing to replication factor %d. Run this again without --no-wait to follow that, "+
			"and to remove any throttle.", c.topic, c.goal.Factor)
	} else {
		c.PrintLine("Topic %s has replication factor %d.", c.topic, c.goal.Factor)
	}
	c.PrintFirstLines(replicas.Notes)
	return nil
}

func (c *alterCommand) applySettingsAndPartitions(ctx context.Context, client *kgo.Client) error {
	if len(c.changes) > 0 {
		if err := topics.AlterConfigs(ctx, client, topics.ConfigTarget{Topic: c.topic}, c.changes, false); err != nil {
			return err
		}
	}
	if c.partitions == 0 {
		return nil
	}
	return topics.AddPartitions(ctx, client, c.partitions, c.topic)
}

func (c *alterCommand) applyReplicas(cmd *cobra.Command, replicas *reassign.FactorChange) error {
	return partitionscmd.WithReassigner(c.Env, cmd, func(ctx context.Context, r *reassign.Reassigner) error {
		r.NoWait = c.noWait
		err := r.ChangeFactor(ctx, replicas)
		if err != nil && ctx.Err() != nil {
			return fmt.Errorf("interrupted; the brokers go on copying topic %s: run this again to finish the change, or "+
				"give the former --replication-factor to go back", c.topic)
		}
		return err
	})
}
