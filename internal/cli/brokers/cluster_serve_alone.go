package brokers

import (
	"context"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/cli/command"
)

func newClusterServeAlone(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Are you sure that the other nodes are down?"}
	cmd := &cobra.Command{
		Use:   "serve-alone",
		Short: "Let the surviving brokers serve clients while most nodes are down",
		Long: `A broker that has lost the controller cannot tell whether the other nodes are down, or have gone on
without it. So it does not tell clients where a partition ends, or what a group has committed. If the
other nodes do not respond at all, as after a power failure, it turns applications away altogether.

Run this command if you know that the other nodes are down. The brokers that respond then serve the
partitions and groups that they lead, until a controller is back. Most writes still fail.

If the other nodes are in fact running, consumers may jump back, and deleted users can log in. The
command therefore fails if it finds a broker that has a controller. But it cannot find a broker that
this computer does not reach, so check the machines first. It needs ALTER on the cluster.`,
		Example: "  stele doctor\n  stele cluster serve-alone",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				survivors, err := brokers.ServeAlone(ctx, client, confirm.Previewing)
				if err != nil {
					return err
				}
				if confirm.Previewing {
					return e.ShowPreview("let " + admin.NameBrokers(survivors) + " act as if all other nodes were down. " +
						"Check their machines first: if those nodes still run behind a broken network, consumers may jump back, " +
						"and deleted users can log in")
				}
				return e.ShowLine(map[string][]int32{"brokers": survivors},
					"Clients can now read the partitions led by "+admin.NameBrokers(survivors)+
						". This ends by itself when a controller is back.")
			})
		},
	}
	return e.Destructive(cmd, confirm)
}
