package brokers

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/cli/command"
)

func newClusterFeatures(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "features",
		Short: "Describe, upgrade and downgrade feature levels",
		Example: `  stele cluster features describe
  stele cluster features upgrade metadata.version=33 --dry-run
  stele cluster features downgrade eligible.leader.replicas.version=0`,
	}
	cmd.AddCommand(newFeaturesDescribe(e), newFeaturesChange(e, "upgrade", upgradeFeatures),
		newFeaturesChange(e, "downgrade", downgradeFeatures))
	return cmd
}

// UpgradeType values of the UpdateFeatures API.
const (
	upgradeFeatures   int8 = 1
	downgradeFeatures int8 = 2
)

func newFeaturesDescribe(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "describe",
		Short:   "List finalized and supported feature levels",
		Example: "  stele cluster features describe",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				features, err := brokers.DescribeFeatures(ctx, client)
				if err != nil {
					return err
				}
				return e.Show(features, featureTable(features))
			})
		},
	}
}

func featureTable(features []brokers.Feature) command.Table {
	t := command.Table{Header: []string{"FEATURE", "LEVEL", "SUPPORTED"}}
	for _, f := range features {
		served := fmt.Sprintf("%d-%d", f.Min, f.Max)
		if f.Max == 0 {
			served = "-"
		}
		t.Add(f.Name, f.Level, served)
	}
	return t
}

func newFeaturesChange(e *command.Env, word string, kind int8) *cobra.Command {
	confirm := &command.Confirmation{Question: "Change these feature levels? A new metadata format cannot be reverted."}
	cmd := &cobra.Command{
		Use: word + " NAME=LEVEL...",
		Short: map[int8]string{
			upgradeFeatures:   "Upgrade features to levels that every node supports",
			downgradeFeatures: "Downgrade features, if no metadata would be lost",
		}[kind],
		Long: map[int8]string{
			upgradeFeatures: `Upgrade features atomically. Upgrade the software on every node first: a level that any node
does not support is rejected. An upgrade that changes the metadata format cannot be reverted.`,
			downgradeFeatures: `Downgrade features atomically. A downgrade across a change of the metadata format is rejected.`,
		}[kind],
		Example: map[int8]string{
			upgradeFeatures:   "  stele cluster features upgrade metadata.version=33\n  stele cluster features upgrade eligible.leader.replicas.version=1 --dry-run",
			downgradeFeatures: "  stele cluster features downgrade eligible.leader.replicas.version=0",
		}[kind],
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			req := kmsg.NewPtrUpdateFeaturesRequest()
			req.ValidateOnly = confirm.Previewing
			for _, arg := range args {
				name, level, ok := strings.Cut(arg, "=")
				n, err := strconv.ParseInt(level, 10, 16)
				if !ok || name == "" || err != nil {
					return command.Usagef("cluster features %s %s: write name=level, such as metadata.version=33", word,
						arg)
				}
				one := kmsg.NewUpdateFeaturesRequestFeatureUpdate()
				one.Feature, one.MaxVersionLevel, one.UpgradeType, one.AllowDowngrade =
					name, int16(n), kind, kind == downgradeFeatures
				req.FeatureUpdates = append(req.FeatureUpdates, one)
			}
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				if err := brokers.UpdateFeatures(ctx, client, req); err != nil {
					return fmt.Errorf("%s: %w", strings.Join(args, " "), err)
				}
				if confirm.Previewing {
					e.PrintLine("the change is valid; nothing was changed")
					return nil
				}
				return e.Done(word+"d", args...)
			})
		},
	}
	return e.Destructive(cmd, confirm)
}
