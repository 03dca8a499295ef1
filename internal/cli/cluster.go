package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
)

func newCluster(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "cluster",
		Short:   "Inspect brokers, controllers and log directories; manage voters and features",
		Example: `  stele cluster describe`,
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newClusterDescribe(e), newClusterBrokers(e), newClusterQuorum(e), newClusterFeatures(e),
		newClusterLogDirs(e), newClusterVoters(e), newClusterUnregister(e), newClusterResumeRetention(e))
	return cmd
}

func newClusterDescribe(e *env) *cobra.Command {
	return &cobra.Command{
		Use:     "describe",
		Short:   "Show brokers, disks, the controller quorum, features and partition health",
		Example: "  stele cluster describe\n  stele cluster describe --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.withFailFastClient(cmd, func(ctx context.Context, client *kgo.Client) error {
				view, err := admin.DescribeCluster(ctx, client, e.controllerAccess())
				if err != nil {
					return err
				}
				return e.showCluster(view)
			})
		},
	}
}

func (e *env) showCluster(view admin.Cluster) error {
	e.missing = append(e.missing, view.Missing...)
	for _, warning := range view.Warnings {
		fmt.Fprintf(e.err, "warning: %s\n", warning)
	}
	if e.output == "json" {
		return e.json(view)
	}
	e.printLine("cluster %s", view.ClusterID)
	if view.Topics >= 0 {
		e.printLine("topics %d, partitions %d, without leader %d, under-replicated %d", view.Topics, view.Partitions,
			view.Leaderless, view.UnderISR)
	}
	if names := strings.Join(view.LeaderlessNames, " "); names != "" {
		if more := view.Leaderless - len(view.LeaderlessNames); more > 0 {
			names += fmt.Sprintf(" and %d more", more)
		}
		e.printLine("without leader: %s; `stele doctor` shows why", names)
	}
	brokers := table{header: []string{"BROKER", "ADDRESS", "RACK", "STATE"}}
	for _, b := range view.Brokers {
		state := "running"
		if b.Fenced {
			state = "fenced"
		} else if view.QuorumLeader < 0 {
			state = "running when a controller was last active"
		}
		brokers.add(b.Broker, b.Address(), humanize.Text(b.Rack), state)
	}
	if err := e.show(nil, brokers); err != nil {
		return err
	}
	if err := e.show(nil, diskTable(view.LogDirs)); err != nil {
		return err
	}
	if err := e.showQuorum(view); err != nil {
		return err
	}
	return e.show(nil, featureTable(view.Features))
}

func (e *env) showQuorum(view admin.Cluster) error {
	e.printLine("quorum epoch %s, metadata high watermark %s", humanize.Number(int64(view.QuorumEpoch)),
		humanize.Number(view.HighWatermark))
	quorum := table{header: []string{"NODE", "ROLE", "LOG END", "LAG", "LAST FETCH"}}
	for _, m := range view.Quorum {
		if m.Node < 0 {
			m.Role += " at " + m.Address
		}
		quorum.add(humanize.Number(int64(m.Node)), m.Role, humanize.Number(m.LogEndOffset), humanize.Number(m.Lag),
			humanize.Text(m.LastFetch))
	}
	return e.show(nil, quorum)
}
