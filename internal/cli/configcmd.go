package cli

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
)

func configTargetFlags(t *admin.ConfigTarget, cmd *cobra.Command) {
	cmd.Flags().StringVarP(&t.Topic, "topic", "t", "", "the configuration of this topic")
	cmd.Flags().StringVarP(&t.Group, "group", "g", "", "the configuration of this group")
	cmd.Flags().Int32Var(&t.Broker, "broker", -1, "the configuration of this broker")
	cmd.Flags().BoolVar(&t.AllBrokers, "all-brokers", false, "the cluster-wide default of all brokers")
}

func checkConfigTarget(t admin.ConfigTarget, cmd *cobra.Command) error {
	chosen := 0
	for _, set := range []bool{t.Topic != "", t.Group != "", cmd.Flags().Changed("broker"), t.AllBrokers} {
		if set {
			chosen++
		}
	}
	if chosen != 1 {
		return usagef("%s: name one of --topic, --group, --broker, --all-brokers", shortPath(cmd))
	}
	return nil
}

func newConfig(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Show and change the configuration of topics, groups and brokers",
		Example: `  stele config get --topic orders
  stele config set --topic orders retention.ms=3600000`,
	}
	cmd.AddCommand(newConfigGet(e), newConfigSet(e))
	return cmd
}

func newConfigGet(e *env) *cobra.Command {
	var target admin.ConfigTarget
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
			return e.withClient(cmd.Context(), cmd.Flags(), func(ctx context.Context, client *kgo.Client) error {
				entries, err := admin.DescribeConfigs(ctx, client, target)
				if err != nil {
					return err
				}
				return e.showConfigs(target, entries, names, all)
			})
		},
	}
	configTargetFlags(&target, cmd)
	cmd.Flags().BoolVarP(&all, "all", "a", false, "include settings that have their default value")
	return cmd
}

func (e *env) showConfigs(target admin.ConfigTarget, entries []kadm.Config, names []string, all bool) error {
	rows := []admin.Config{}
	t := table{header: []string{"NAME", "VALUE", "SOURCE"}}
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
		rows = append(rows, admin.Config{Name: entry.Key, Value: value, Source: entry.Source.String()})
		t.add(entry.Key, value, entry.Source)
	}
	for _, name := range names {
		if !found[name] {
			return fmt.Errorf("show the configuration of %s: no setting is called %s; `%s --all` lists them",
				target.String(), name, target.Command())
		}
	}
	return e.show(rows, t)
}

func newConfigSet(e *env) *cobra.Command {
	var target admin.ConfigTarget
	var removals []string
	var dryRun, force bool
	cmd := &cobra.Command{
		Use:   "set NAME=VALUE...",
		Short: "Change settings, or reset them to their defaults",
		Example: `  stele config set --topic orders retention.ms=3600000 flush.messages=1
  stele config set --topic orders --delete retention.ms
  stele config set --group workers share.auto.offset.reset=earliest
  stele config set --all-brokers log.retention.ms=86400000`,
		RunE: func(cmd *cobra.Command, settings []string) error {
			if err := checkConfigTarget(target, cmd); err != nil {
				return err
			}
			changes, err := parseChanges(settings, removals)
			if err != nil {
				return err
			}
			if len(changes) == 0 {
				return usagef("config set: nothing to change: give NAME=VALUE or --delete NAME")
			}
			if err := confirmInternalChange(target.Topic, false, changes, force || dryRun); err != nil {
				return err
			}
			return e.withClient(cmd.Context(), cmd.Flags(), func(ctx context.Context, client *kgo.Client) error {
				if err := admin.CheckRemovals(ctx, client, target, removals); err != nil {
					return err
				}
				return e.setConfigs(ctx, client, target, changes, dryRun)
			})
		},
	}
	configTargetFlags(&target, cmd)
	cmd.Flags().StringArrayVar(&removals, "delete", nil, "setting to remove, by name; may be repeated")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "validate the change without applying it")
	cmd.Flags().BoolVar(&force, "force", false, forceInternalUsage)
	return cmd
}

func (e *env) setConfigs(
	ctx context.Context, client *kgo.Client, target admin.ConfigTarget, changes []kadm.AlterConfig, dryRun bool,
) error {
	if err := admin.AlterConfigs(ctx, client, target, changes, dryRun); err != nil {
		return err
	}
	for _, change := range changes {
		if d, ok := config.LookupBroker(change.Name); ok && change.Value != nil && d.Support.Level == config.Tuning {
			fmt.Fprintf(e.err, "warning: Stele brokers ignore %s: %s\n", change.Name, d.Support.Reason)
		}
	}
	return e.showChanged(target.String(), dryRun)
}
