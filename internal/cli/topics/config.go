package topics

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/cli/command"
)

func configTargetFlags(t *topics.ConfigTarget, cmd *cobra.Command) {
	cmd.Flags().StringVarP(&t.Topic, "topic", "t", "", "the configuration of this topic")
	cmd.Flags().StringVarP(&t.Group, "group", "g", "", "the configuration of this group")
	cmd.Flags().Int32Var(&t.Broker, "broker", -1, "the configuration of this broker")
	cmd.Flags().BoolVar(&t.AllBrokers, "all-brokers", false, "the cluster-wide default of all brokers")
}

func checkConfigTarget(t topics.ConfigTarget, cmd *cobra.Command) error {
	chosen := 0
	for _, set := range []bool{t.Topic != "", t.Group != "", cmd.Flags().Changed("broker"), t.AllBrokers} {
		if set {
			chosen++
		}
	}
	if chosen != 1 {
		return command.Usagef("%s: name one of --topic, --group, --broker, --all-brokers", command.ShortPath(cmd))
	}
	return nil
}

// NewConfigCommand returns `stele config`.
func NewConfigCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Show and change the configuration of topics, groups and brokers",
		Example: `  stele config get --topic orders
  stele config set --topic orders retention.ms=7d`,
	}
	cmd.AddCommand(newConfigGet(e), newConfigSet(e))
	return cmd
}

func newConfigGet(e *command.Env) *cobra.Command {
	var target topics.ConfigTarget
	var all bool
	cmd := &cobra.Command{
		Use:   "get [NAME...]",
		Short: "Show settings, their values and where each comes from",
		Example: `  stele config get --topic orders
  stele config get --topic orders retention.ms
  stele config get --broker 1 --all --output json`,
		RunE: func(cmd *cobra.Command, names []string) error {
			if err := checkConfigTarget(target, cmd); err != nil {
				return err
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				entries, err := topics.DescribeConfigs(ctx, client, target)
				if err != nil {
					return err
				}
				return showConfigs(e, target, entries, names, all)
			})
		},
	}
	configTargetFlags(&target, cmd)
	cmd.Flags().BoolVarP(&all, "all", "a", false, "include settings that have their default value")
	return cmd
}

func showConfigs(e *command.Env, target topics.ConfigTarget, entries []kadm.Config, names []string, all bool) error {
	rows := []topics.Config{}
	t := command.Table{Header: []string{"NAME", "VALUE", "SOURCE"}}
	found := map[string]bool{}
	for _, entry := range entries {
		if len(names) > 0 && !slices.Contains(names, entry.Key) {
			continue
		}
		if len(names) == 0 && !all && entry.Source == kmsg.ConfigSourceDefaultConfig {
			continue
		}
		found[entry.Key] = true
		value := entry.MaybeValue()
		if entry.Sensitive {
			value = "(hidden)"
		}
		rows = append(rows, topics.Config{Name: entry.Key, Value: value, Source: entry.Source.String()})
		t.Add(entry.Key, config.ReadableValue(entry.Key, value), entry.Source)
	}
	for _, name := range names {
		if !found[name] {
			return fmt.Errorf("show the configuration of %s: no setting is called %s; `%s --all` lists them",
				target.String(), name, target.Command())
		}
	}
	return e.Show(rows, t)
}

func newConfigSet(e *command.Env) *cobra.Command {
	var target topics.ConfigTarget
	var removals []string
	var force bool
	confirm := &command.Confirmation{Question: "Change the settings?"}
	cmd := &cobra.Command{
		Use:   "set NAME=VALUE...",
		Short: "Change settings, or reset them to their defaults",
		Long: `Change settings, or reset them to their defaults.

A duration or a size may have a unit, as in 30s, 12h, 7d, 10GB or 512MiB. A retention may be "unlimited".

A change counts as destructive if it would delete existing records, as a lower retention can.
That includes a default of the brokers which topics inherit.`,
		Example: `  stele config set --topic orders retention.ms=12h retention.bytes=10GB
  stele config set --topic orders --delete retention.ms
  stele config set --group workers share.auto.offset.reset=earliest
  stele config set --all-brokers log.retention.ms=30d`,
		RunE: func(cmd *cobra.Command, settings []string) error {
			if err := checkConfigTarget(target, cmd); err != nil {
				return err
			}
			changes, err := parseChanges(settings, removals)
			if err != nil {
				return err
			}
			if len(changes) == 0 {
				return command.Usagef("config set: nothing to change: give NAME=VALUE or --delete NAME")
			}
			if err := confirmInternalChange(target.Topic, false, changes, force || confirm.DryRun); err != nil {
				return err
			}
			if confirm.Previewing {
				// WithClient would give up at a broker that is down, whose partitions a preview reports as uncounted.
				return e.WithClient(cmd, command.Limits{Total: 2 * admin.RequestTimeout}, func(
					ctx context.Context, client *kgo.Client,
				) error {
					return previewConfigs(ctx, e, client, target, changes, confirm)
				})
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				if err := setConfigs(ctx, e, client, target, changes, false); err != nil {
					return err
				}
				return e.Done("changed", target.String())
			})
		},
	}
	configTargetFlags(&target, cmd)
	cmd.Flags().StringArrayVar(&removals, "delete", nil, "setting to remove, by name; may be repeated")
	cmd.Flags().BoolVar(&force, "force", false, forceInternalUsage)
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

// settingsPreview is the JSON form of the previews of config set and topic alter.
type settingsPreview struct {
	Checked    []string               `json:"checked"`
	Losses     []topics.ConfigLoss    `json:"losses,omitempty"`
	Replicas   *reassign.FactorChange `json:"replicas,omitempty"`
	Partitions *partitionGrowth       `json:"partitions,omitempty"`
}

type partitionGrowth struct {
	From int `json:"from"`
	To   int `json:"to"`
}

func previewConfigs(
	ctx context.Context, e *command.Env, client *kgo.Client, target topics.ConfigTarget, changes []kadm.AlterConfig,
	confirm *command.Confirmation,
) error {
	losses, err := topics.ConfigLosses(ctx, client, target, changes)
	if err != nil {
		return err
	}
	if topics.ConfigLossesMayOmitTopics(client, target, changes) {
		fmt.Fprintln(e.Err, "note: only the topics that your login may see were checked for records that this deletes")
	}
	if confirm.ProceedsIfHarmless(len(losses) == 0) {
		return nil
	}
	if err := setConfigs(ctx, e, client, target, changes, true); err != nil {
		return err
	}
	if e.Output == "json" {
		return e.JSON(settingsPreview{Checked: []string{target.String()}, Losses: losses})
	}
	PrintLosses(e, losses)
	printValid(e, target)
	return nil
}

// PrintLosses says which records a change of settings would delete.
func PrintLosses(e *command.Env, losses []topics.ConfigLoss) {
	if len(losses) == 0 {
		return
	}
	var lines []string
	for _, loss := range losses {
		lines = append(lines, loss.String())
	}
	e.PrintFirstLines(lines)
	e.PrintLine("%s", topics.ConfigLossIsFinal)
}

func printValid(e *command.Env, target topics.ConfigTarget) {
	e.PrintLine("the change of %s is valid; nothing was changed", target.String())
}

func setConfigs(
	ctx context.Context, e *command.Env, client *kgo.Client, target topics.ConfigTarget, changes []kadm.AlterConfig,
	dryRun bool,
) error {
	var removals []string
	for _, change := range changes {
		if change.Op == kadm.DeleteConfig {
			removals = append(removals, change.Name)
		}
	}
	if err := topics.CheckRemovals(ctx, client, target, removals); err != nil {
		return err
	}
	if err := topics.AlterConfigs(ctx, client, target, changes, dryRun); err != nil {
		return err
	}
	for _, change := range changes {
		if d, ok := config.LookupBroker(change.Name); ok && change.Value != nil && d.Support.Level == config.Tuning {
			fmt.Fprintf(e.Err, "warning: Stele brokers ignore %s: %s\n", change.Name, d.Support.Reason)
		}
	}
	return nil
}
