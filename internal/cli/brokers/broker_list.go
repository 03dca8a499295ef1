package brokers

import (
	"context"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

func newBrokerList(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List brokers with their state and partition counts",
		Long: `Show the registered brokers: their addresses, racks and versions, how many partitions each leads and has a
replica of, and how many of its replicas are out of sync. The state is active, maintenance or
draining, and fenced for a broker that is down or starting. A broker is demoted if it should not
lead because of a fault: disk-stalled, crashing or unreachable.`,
		Example: "  stele broker list\n  stele broker list --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.FailFast, func(ctx context.Context, client *kgo.Client) error {
				loads, err := brokers.Loads(ctx, client)
				if err != nil {
					return err
				}
				brokers.AddReleases(ctx, client, loads)
				return showBrokers(e, loads)
			})
		},
	}
}

func showBrokers(e *command.Env, brokers []*brokers.BrokerLoad) error {
	t := command.Table{Header: []string{"BROKER", "ADDRESS", "RACK", "STATE", "LEADS", "REPLICAS", "OUT OF SYNC", "VERSION"}}
	for _, b := range brokers {
		t.Add(b.Broker.Broker, b.Address(), humanize.Text(b.Rack), b.State(), b.Leads, b.Replicas, b.OutOfSync, humanize.Text(b.Release))
	}
	return e.Show(brokers, t)
}
