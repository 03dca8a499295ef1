package clients

import (
	"context"
	"net"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func newClientsDisconnect(e *command.Env) *cobra.Command {
	var selected extension.Disconnect
	cmd := &cobra.Command{
		Use:   "disconnect",
		Short: "Close the connections of a user or a host",
		Long: `Close the connections of a user or a host on all brokers, and stop their requests. With both flags,
only that user's connections from that host are closed. Connections between brokers stay open.

Clients connect again by themselves. To keep them out, first delete the user's credentials, add a
DENY ACL, or set the host's entry in max.connections.per.ip.overrides to 0.

With ACLs, this needs ALTER on the cluster.`,
		Example: `  stele clients disconnect --user ann
  stele clients disconnect --host 10.0.0.7`,
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			switch {
			case selected == extension.Disconnect{}:
				return command.Usagef("name the clients with --user NAME or --host ADDRESS")
			case selected.Host != "" && net.ParseIP(selected.Host) == nil:
				return command.Usagef("--host %s: write an IP address, as `stele clients --by host` shows it",
					selected.Host)
			case selected.Principal != "" && !strings.Contains(selected.Principal, ":"):
				selected.Principal = "User:" + selected.Principal
			}
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				closed, err := clients.Disconnect(ctx, client, selected)
				// If only some brokers have failed, the operator must still learn what the others did.
				if len(closed) > 0 {
					if err := showDisconnected(e, selected, closed); err != nil {
						return err
					}
				}
				return err
			})
		},
	}
	cmd.Flags().StringVar(&selected.Principal, "user", "", "the connections of this user, such as ann or User:ann")
	cmd.Flags().StringVar(&selected.Host, "host", "", "the connections from this IP address")
	return cmd
}

// showDisconnected prints the number of connections that each broker has closed.
func showDisconnected(e *command.Env, selected extension.Disconnect, closed map[int32]int) error {
	total := 0
	for _, connections := range closed {
		total += connections
	}
	if e.Output == "json" {
		return e.JSON(struct {
			extension.Disconnect
			Connections int           `json:"connections"`
			ByBroker    map[int32]int `json:"byBroker"`
		}{selected, total, closed})
	}
	whose := ""
	if selected.Principal != "" {
		whose += " of " + humanize.Text(selected.Principal)
	}
	if selected.Host != "" {
		whose += " from " + selected.Host
	}
	e.PrintLine("Closed %s%s on %s.", humanize.Plural(total, "connection"), whose,
		humanize.Plural(len(closed), "broker"))
	return nil
}
