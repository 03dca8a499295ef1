package brokers

import (
	"context"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/cli/command"
)

func newQuorumStatus(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the quorum's leader, voters, observers and replication lag",
		Long: `Show the quorum's leader, voters, observers and replication lag. If no controller is active,
each configured controller address is probed and the unreachable ones are reported.`,
		Example: "  stele quorum status\n  stele quorum status --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.FailFast, func(ctx context.Context, client *kgo.Client) error {
				view, missing, err := brokers.DescribeQuorum(ctx, client, e.ControllerAccess())
				if err != nil {
					return err
				}
				if e.Output == "json" {
					if err := e.JSON(view.Quorum); err != nil {
						return err
					}
				} else if err := showQuorum(e, view); err != nil {
					return err
				}
				return missing
			})
		},
	}
}
