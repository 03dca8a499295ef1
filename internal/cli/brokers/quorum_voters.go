package brokers

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

func newQuorumList(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the voters with the ids of their directories",
		Example: "  stele quorum list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				voters, _, err := brokers.ListVoters(ctx, client)
				if err != nil {
					return err
				}
				t := command.Table{Header: []string{"NODE", "DIRECTORY", "ROLE", "CONTROLLERS", "LOG END"}}
				for _, v := range voters {
					t.Add(v.Node, v.Directory, v.Role, strings.Join(v.Controllers, " "),
						humanize.Number(v.LogEndOffset))
				}
				return e.Show(voters, t)
			})
		},
	}
}

func newQuorumAdd(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "add HOST:PORT",
		Short: "Add a running controller as a voter",
		Long: `Add the running controller at HOST:PORT as a voter. Its node and directory IDs are read
from it. If the node is still a voter under an old directory ID, remove that voter first.`,
		Example: `  stele quorum remove 3
  stele quorum add 10.0.0.3:9093`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			host, port, err := net.SplitHostPort(args[0])
			number, bad := strconv.ParseUint(port, 10, 16)
			if err != nil || bad != nil || host == "" {
				return command.Usagef("quorum add %s: write host:port of its controller listener", args[0])
			}
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				voter, err := brokers.AddVoter(ctx, client, e.ControllerAccess(), host, uint16(number))
				if err != nil {
					return err
				}
				e.PrintLine("node %d, directory %s, is a voter", voter.VoterID, voter.VoterDirectoryID)
				return nil
			})
		},
	}
}

func newQuorumRemove(e *command.Env) *cobra.Command {
	var directory string
	var force bool
	confirm := &command.Confirmation{Question: "Remove this voter?"}
	cmd := &cobra.Command{
		Use:   "remove NODE",
		Short: "Remove a voter from the quorum",
		Long: `Remove a running or stopped voter from the quorum. The removal is rejected if the remaining
live voters would not be a majority; remove the stopped voters first.

This takes only the vote. To take a broker out of the cluster, use stele broker remove.`,
		Example: `  stele quorum remove 3
  stele quorum remove 3 --directory ICEiIyQlJicoKSorLC0uLw`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			id, err := strconv.ParseInt(args[0], 10, 32)
			if err != nil {
				return command.Usagef("quorum remove %s: the id of a node is a number", args[0])
			}
			return e.WithClient(cmd, command.Brief, func(ctx context.Context, client *kgo.Client) error {
				if confirm.Previewing {
					return previewVoterRemoval(ctx, e, client, int32(id), directory, force)
				}
				v, err := brokers.RemoveVoter(ctx, client, int32(id), directory, force)
				if err != nil {
					return err
				}
				e.PrintLine("node %d, directory %s, is no longer a voter", v.Node, v.Directory)
				return nil
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "remove even if the remaining live voters would not be a majority")
	cmd.Flags().StringVar(&directory, "directory", "", "only if its directory has this id")
	return e.Destructive(cmd, confirm)
}

func previewVoterRemoval(
	ctx context.Context, e *command.Env, client *kgo.Client, id int32, directory string, force bool,
) error {
	voters, _, err := brokers.ListVoters(ctx, client)
	if err != nil {
		return err
	}
	v, err := brokers.RemovableVoter(voters, id, directory, force)
	if err != nil {
		return err
	}
	if len(voters) == 1 {
		return fmt.Errorf("remove voter %d: it is the only voter; first add another with `stele quorum add`", id)
	}
	return e.ShowPreview(fmt.Sprintf("remove node %d, directory %s, from the quorum, which leaves %s", v.Node,
		v.Directory, humanize.Plural(len(voters)-1, "voter")))
}
