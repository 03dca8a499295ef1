package apply

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/properties"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// rotateCommand is the state of stele user rotate.
type rotateCommand struct {
	*applyCommand
	all, leaked bool
}

// NewRotateCommand returns `stele user rotate`.
func NewRotateCommand(e *command.Env) *cobra.Command {
	c := &rotateCommand{applyCommand: &applyCommand{Env: e}}
	confirm := &command.Confirmation{Question: "Revoke these passwords now?", Needed: func() bool { return c.leaked }}
	var users []desired.User
	cmd := &cobra.Command{
		Use:   "rotate NAME... | --all",
		Short: "Give applications or people a new password, and write their client files",
		Long: `Give users of a cluster.yaml a new password, and write their client files. Both passwords work
until stele user finish-rotation, so you can restart the applications at any time before that.

With --leaked, the old password stops working at once, and its connections are closed.

If an entry has passwordFile or passwordEnv, put the new password there first. A standby gets the
new password from its link. For a link without --standby, run the same command there too.`,
		Example: `  stele user rotate shop --file production/cluster.yaml
  stele user rotate --all --file production/cluster.yaml
  stele user rotate ann --leaked --file production/cluster.yaml`,
		Args: cobra.ArbitraryArgs,
		PreRunE: func(cmd *cobra.Command, names []string) (err error) {
			if !cmd.Flags().Changed("clients") {
				c.clientsDir = filepath.Join(filepath.Dir(c.path), "clients")
			}
			users, err = c.chooseUsers(names)
			return err
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
				if confirm.Previewing {
					return c.showPreview(users)
				}
				return c.rotateAll(ctx, client, users)
			})
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&c.path, "file", "cluster.yaml", "the `file` of stele apply that has the users")
	flags.StringVar(&c.clientsDir, "clients", "", "directory of the client files, or '' for none (default: clients beside the file)")
	flags.BoolVar(&c.all, "all", false, "every user of the file whose password Stele generates")
	flags.BoolVar(&c.leaked, "leaked", false, "revoke the old password at once, which stops the applications that use it")
	return e.Destructive(cmd, confirm)
}

// chooseUsers reads the file, and returns the users whose password is to be replaced.
func (c *rotateCommand) chooseUsers(names []string) (users []desired.User, _ error) {
	if c.all == (len(names) > 0) {
		return nil, command.Usagef("name the users, or pass --all")
	}
	if _, err := os.Stat(c.path); errors.Is(err, os.ErrNotExist) {
		return nil, command.Usagef("there is no file %s; pass the cluster.yaml that declares the users with --file", c.path)
	}
	if err := c.explain(c.load(os.Getenv)); err != nil {
		return nil, err
	}
	for _, name := range names {
		if !slices.ContainsFunc(c.file.Users, func(u desired.User) bool { return u.Name == name }) {
			return nil, command.Usagef("%s has no user %s; `stele init rotate` replaces the password of admin, and "+
				"`stele user set-password --keep-old` that of any other user", c.path, name)
		}
	}
	for _, user := range c.file.Users {
		_, isGiven := c.givenPasswords[user.Name]
		switch {
		case c.all && isGiven:
			c.PrintProgress(fmt.Sprintf("%s is skipped; put a new password into %s, and name the user instead of --all", user.Name,
				user.PasswordFile+user.PasswordEnv))
		case !c.all && !slices.Contains(names, user.Name):
		case !isGiven && c.clientsDir == "":
			return nil, command.Usagef("the new password of %s needs a directory in --clients", user.Name)
		default:
			users = append(users, user)
		}
	}
	return users, nil
}

func (c *rotateCommand) showPreview(users []desired.User) error {
	var changes []string
	for _, user := range users {
		change := "give " + user.Name + " a new password"
		if c.leaked {
			change += ", and close its connections; it is locked out until it has the new client files"
		}
		changes = append(changes, change)
	}
	return c.ShowPreview(changes...)
}

func (c *rotateCommand) rotateAll(ctx context.Context, client *kgo.Client, users []desired.User) error {
	if c.ScramMechanism() == "" {
		return command.Usagef("this command must itself log in with SCRAM, so that it can try the users' passwords")
	}
	if err := c.checkClientsDir(); err != nil {
		return err
	}
	cluster, err := admin.RetryQuery(ctx, client, func() (*kmsg.DescribeClusterResponse, error) {
		return admin.RequestCluster(ctx, client)
	})
	if err != nil {
		return admin.WrapError("describe the cluster", err)
	}
	rotations, _, err := access.ListRotations(ctx, client)
	if err != nil {
		return err
	}
	// The controller would reject the change too, but only after the new password has replaced the old one in the files.
	if mirrors, _ := mirror.Describe(ctx, client, extension.MirrorQuery{}); mirrors.StandbyLink() != "" {
		return errors.New("nothing was changed, because this cluster is a standby, and gets its passwords from its primary; run the command there")
	}
	if err := c.findRegistry(ctx, client); err != nil {
		return err
	}
	var names []string
	for _, user := range users {
		_, hasOld := rotations[user.Name]
		password, err := c.rotate(ctx, client, cluster.ClusterID, user, hasOld)
		if err != nil {
			return err
		}
		if err := c.writeUnlessOfOtherCluster(cluster.ClusterID, user.Name, password); err != nil {
			return err
		}
		if hasOld && !c.leaked {
			c.PrintProgress(user.Name + " keeps the new password of an earlier run, whose rotation is not finished")
		}
		names = append(names, user.Name)
	}
	return c.showRotated(names)
}

// rotate gives one user a new password, and returns that password.
func (c *rotateCommand) rotate(
	ctx context.Context, client *kgo.Client, clusterID string, user desired.User, hasOld bool,
) (password string, err error) {
	if _, err := access.ExistingCredentials(ctx, client, user.Name); err != nil {
		return "", err
	}
	password, isGiven := c.givenPasswords[user.Name]
	if !isGiven {
		password, err = c.nextPassword(ctx, clusterID, user.Name, hasOld)
	} else if isRepetition := hasOld && !c.leaked; !isRepetition {
		err = c.checkIsNew(ctx, user, password)
	}
	if err != nil {
		return "", err
	}
	if c.leaked {
		return password, access.ReplaceLeakedPassword(ctx, client, user.Name, password)
	}
	return password, access.StartRotation(ctx, client, user.Name, password)
}

func (c *rotateCommand) checkIsNew(ctx context.Context, user desired.User, password string) error {
	works, err := c.canLogIn(ctx, user.Name, password)
	if works {
		return fmt.Errorf("%s already logs in with the password in %s; put a new password there first", user.Name,
			user.PasswordFile+user.PasswordEnv)
	}
	return err
}

// nextPassword returns the password that a user is to get. A new one is stored first, so that an interruption cannot lose it.
func (c *rotateCommand) nextPassword(ctx context.Context, clusterID, user string, hasOld bool) (string, error) {
	stored, err := c.storedPassword(user)
	if err != nil {
		return "", err
	}
	storedWorks, err := c.canLogIn(ctx, user, stored)
	if err != nil {
		return "", err
	}
	oldPath := c.passwordPath(user) + ".old"
	old, _ := os.ReadFile(oldPath) // there is none before the first rotation
	oldWorks, err := c.canLogIn(ctx, user, strings.TrimSpace(string(old)))
	switch {
	case err != nil:
		return "", err
	case oldWorks && !storedWorks:
		// An earlier run was interrupted, or has changed the password in the other cluster of a pair.
		return stored, nil
	case hasOld && !c.leaked && storedWorks:
		return stored, nil // the command is being repeated
	case hasOld && !c.leaked:
		return "", fmt.Errorf("%s already has two passwords; first run `stele user finish-rotation %[1]s`", user)
	case c.belongsToOtherCluster(clusterID, user):
		return "", fmt.Errorf("the client files in %s belong to another cluster; run the command there first, or name this "+
			"cluster's directory with --clients", c.clientDir(user))
	}
	password := rand.Text()
	if err := properties.WritePrivate(oldPath, stored+"\n"); err != nil {
		return "", err
	}
	return password, properties.WritePrivate(c.passwordPath(user), password+"\n")
}

// canLogIn reports whether a broker accepts a password, which may be empty.
func (c *rotateCommand) canLogIn(ctx context.Context, user, password string) (bool, error) {
	if password == "" {
		return false, nil
	}
	var err error
	for _, address := range c.Settings.Bootstrap {
		if err = c.logIn(ctx, address, user, password); err == nil || access.IsAuthenticationFailure(err) {
			return err == nil, nil
		}
	}
	return false, fmt.Errorf("check the password of %s: %w", user, err)
}

func (c *rotateCommand) belongsToOtherCluster(clusterID, user string) bool {
	written, err := os.ReadFile(filepath.Join(c.clientDir(user), clusterIDFile))
	owner := strings.TrimSpace(string(written))
	isOtherSite := c.site.Includes(owner) && c.site.Includes(clusterID)
	return err == nil && owner != clusterID && !isOtherSite
}

// writeUnlessOfOtherCluster writes a user's client files. At a standby, that would give them the standby's address.
func (c *rotateCommand) writeUnlessOfOtherCluster(clusterID, user, password string) error {
	if c.belongsToOtherCluster(clusterID, user) {
		return nil
	}
	_, err := c.writeClientFiles(logins{clusterID: clusterID, working: map[string]string{user: password}})
	return err
}

func (c *rotateCommand) showRotated(names []string) error {
	if c.Output == "json" {
		return c.Done("rotated", names...)
	}
	c.PrintLine("These users have a new password: %s.", cmp.Or(humanize.FirstNames(names, ", ", 10), "none"))
	if c.clientsDir != "" {
		c.PrintLine("Hand out the new client files in %s, and restart the applications.", c.clientsDir)
	}
	if c.leaked {
		c.PrintLine("The old passwords no longer work, and their connections are closed.")
		return nil
	}
	c.PrintLine("The old passwords still work. `stele user list` shows who uses them, and `stele user finish-rotation` revokes them.")
	return nil
}
