package access

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/cli/command"
)

// NewUserCommand returns `stele user`. rotate is its subcommand of that name, which shares the client files with `stele apply`.
func NewUserCommand(e *command.Env, rotate *cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "user",
		Short: "Manage users with SCRAM passwords",
		Long: `Manage users with SCRAM passwords. A password is read from a prompt, from the first line
of standard input, or from --password-file. Only a salted hash is sent to the cluster.`,
		Example: `  stele user create ann
  stele user list`,
	}
	cmd.AddCommand(newUserList(e), newUserCreate(e), newUserSetPassword(e), rotate, newUserFinishRotation(e), newUserLogins(e),
		newUserDelete(e))
	return cmd
}

type userView struct {
	User       string           `json:"user"`
	Iterations map[string]int32 `json:"iterations"` // by mechanism
	// HasOldPassword is set during a rotation. OldPasswordFrom has the addresses that are connected with the old password.
	HasOldPassword  bool     `json:"hasOldPassword,omitempty"`
	OldPasswordFrom []string `json:"oldPasswordFrom,omitempty"`
}

func newUserList(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List users, their mechanisms, and who still uses an old password",
		Example: "  stele user list",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				users, err := access.ListUsers(ctx, client)
				if err != nil {
					return err
				}
				views, t := []userView{}, command.Table{Header: []string{"USER", "MECHANISM", "ITERATIONS"}}
				rotations, _, _ := access.ListRotations(ctx, client) // Apache Kafka and release 0.1.0 have none
				for _, user := range users.Sorted() {
					view := userView{User: user.User, Iterations: map[string]int32{}}
					view.OldPasswordFrom, view.HasOldPassword = rotations[user.User]
					for _, c := range user.CredInfos {
						view.Iterations[c.Mechanism.String()] = c.Iterations
						t.Add(user.User, c.Mechanism, c.Iterations)
					}
					views = append(views, view)
				}
				if err := e.Show(views, t); err != nil || e.Output == "json" {
					return err
				}
				for _, user := range slices.Sorted(maps.Keys(rotations)) {
					e.PrintLine("The old password of %s still works, and %s.", user, describeUse(rotations[user]))
				}
				return nil
			})
		},
	}
}

func parseMechanisms(names []string) (mechanisms []kadm.ScramMechanism, err error) {
	known := map[string]kadm.ScramMechanism{"SCRAM-SHA-256": kadm.ScramSha256, "SCRAM-SHA-512": kadm.ScramSha512}
	for _, name := range names {
		mechanism, ok := known[strings.ToUpper(name)]
		if !ok {
			return nil, command.Usagef("--mechanism %s: use SCRAM-SHA-256 or SCRAM-SHA-512", name)
		}
		mechanisms = append(mechanisms, mechanism)
	}
	return mechanisms, nil
}

func newUserCreate(e *command.Env) *cobra.Command {
	var names []string
	var file string
	var iterations int32
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a user",
		Example: `  stele user create ann
  stele user create app --password-file /run/secrets/app --mechanism SCRAM-SHA-512`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			user := args[0]
			mechanisms, err := parseMechanisms(names)
			if err != nil {
				return err
			}
			if iterations < access.MinIterations || iterations > access.MaxIterations || len(mechanisms) == 0 {
				return command.Usagef("user create: give a --mechanism, and --iterations from %d to %d",
					access.MinIterations, access.MaxIterations)
			}
			password, err := e.ReadPassword(cmd.Context(), user, file, true)
			if err != nil {
				return err
			}
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				if err := access.CreateUser(ctx, client, user, password, mechanisms, iterations); err != nil {
					return err
				}
				return e.Done("created", user)
			})
		},
	}
	flags := cmd.Flags()
	flags.StringSliceVar(&names, "mechanism", []string{"SCRAM-SHA-256", "SCRAM-SHA-512"}, "mechanisms of the password")
	flags.StringVar(&file, "password-file", "", "file whose first line is the password")
	flags.Int32Var(&iterations, "iterations", access.MinIterations, "hash iterations, 4096 to 16384")
	return cmd
}

func newUserSetPassword(e *command.Env) *cobra.Command {
	var file, password string
	var keepOld bool
	confirm := &command.Confirmation{Question: "Change the password of the nodes' user?"}
	cmd := &cobra.Command{
		Use:   "set-password NAME",
		Short: "Change a user's password, for all of its mechanisms",
		Long: `Change a user's password, for all of its mechanisms. Open connections stay open until they
must authenticate again; see connections.max.reauth.ms. With --keep-old, both passwords work until
stele user finish-rotation. For the users of a cluster.yaml, stele user rotate also writes the client files.

The change counts as destructive only for the user as which the nodes log in to each other.`,
		Example: `  stele user set-password ann
  stele user set-password app < new-password.txt`,
		Args: cobra.ExactArgs(1),
		PreRunE: func(cmd *cobra.Command, args []string) (err error) {
			password, err = e.ReadPassword(cmd.Context(), args[0], file, true)
			return err
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				if confirm.Previewing {
					return previewPasswordChange(ctx, e, client, args[0], keepOld, confirm)
				}
				change := access.ChangePassword
				if keepOld {
					change = access.StartRotation
				}
				if err := change(ctx, client, args[0], password); err != nil {
					return err
				}
				return e.Done("changed", args[0])
			})
		},
	}
	cmd.Flags().StringVar(&file, "password-file", "", "file whose first line is the password")
	cmd.Flags().BoolVar(&keepOld, "keep-old", false, "let the old password work too, until stele user finish-rotation")
	return e.Destructive(cmd, confirm)
}

func previewPasswordChange(
	ctx context.Context, e *command.Env, client *kgo.Client, user string, keepOld bool, confirm *command.Confirmation,
) error {
	if _, err := access.ExistingCredentials(ctx, client, user); err != nil {
		return err
	}
	isUserOfNodes, err := access.IsUserOfNodes(ctx, client, user)
	if err != nil {
		return err
	}
	locksNodesOut := isUserOfNodes && !keepOld
	if confirm.ProceedsIfHarmless(!locksNodesOut) {
		return nil
	}
	change := "change the password of user " + user
	if locksNodesOut {
		change += ", as which the nodes log in to each other; replication would stop unless their settings have this password"
	}
	return e.ShowPreview(change)
}

func newUserDelete(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Delete this user?"}
	cmd := &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete a user's passwords",
		Long: `Delete a user's passwords. This also revokes the delegation tokens that it owns or has requested,
and closes its connections and those of the tokens. Its ACLs and quotas remain.

The command rejects a user as which a running broker logs in to the other nodes.`,
		Example: "  stele user delete ann",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return e.WithClient(cmd, command.Ordinary, func(ctx context.Context, client *kgo.Client) error {
				have, err := access.ExistingCredentials(ctx, client, args[0])
				if err != nil {
					return err
				}
				if err := access.CheckUserIsDeletable(ctx, client, args[0]); err != nil {
					return err
				}
				if confirm.Previewing {
					return e.ShowPreview("delete user " + args[0] + ", revoke its tokens and close its connections")
				}
				if err := access.DeleteCredentials(ctx, client, args[0], have); err != nil {
					return err
				}
				return e.Done("deleted", args[0])
			})
		},
	}
	return e.Destructive(cmd, confirm)
}
