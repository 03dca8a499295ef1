package backup

import (
	"cmp"
	"context"
	"errors"
	"io"
	"path/filepath"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/recovery"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/cli/provision"
)

// recoverCommand is one use of `stele recover`.
type recoverCommand struct {
	*command.Env
	store       storeFlags
	standbyFile string
	// notSeen says which places could not be looked at, and why.
	notSeen []string
}

// NewRecoverCommand returns `stele recover`.
func NewRecoverCommand(e *command.Env) *cobra.Command {
	c := &recoverCommand{Env: e}
	cmd := &cobra.Command{
		Use:   "recover [TOPIC]",
		Short: "Show what is lost, and each way to get it back",
		Long: `Look at the brokers' disks, the backup and the standby, and list each way back with what it would
lose, the best first. This command changes nothing. Name a topic if its records are missing or wrong.

It also works while the cluster is down. It then finds the bucket and the standby through the directory
of stele init: pass --command-config DIR/admin.properties, or run it in or above that directory.
Without such a directory, pass --url, --cluster-id and --standby. It reads the bucket with the cloud
credentials of its own environment.`,
		Example: `  stele recover
  stele recover orders
  stele recover --command-config production/admin.properties
  stele recover --url s3://archive/kafka --cluster-id production --standby west.properties`,
		Args: cobra.MaximumNArgs(1),
		RunE: c.run,
	}
	c.store.register(cmd)
	cmd.Flags().StringVar(&c.standbyFile, "standby", "", "client properties `file` of the standby's administrator")
	return cmd
}

func (c *recoverCommand) run(cmd *cobra.Command, args []string) error {
	settings, err := c.ClientSettings(cmd.Flags().Changed("bootstrap-server"))
	if err != nil {
		return err
	}
	dir := findInitDir(c.CommandConfig, settings.Bootstrap)
	var places recovery.Places
	places.Cluster = c.reach(cmd, *c.Env, "the cluster")
	if places.Cluster != nil {
		defer places.Cluster.Close()
	}
	if site, _ := provision.ReadSite(dir); dir != "" && site.Other != "" {
		c.standbyFile = cmp.Or(c.standbyFile, filepath.Join(site.Other, provision.AdminFile))
	}
	if c.standbyFile == "" {
		c.notSeen = append(c.notSeen, "a standby: if there is one, pass --standby")
	} else {
		other := command.Env{Out: io.Discard, Err: c.Err, CommandConfig: c.standbyFile}
		places.Standby = c.reach(command.Invocation(cmd.Context(), nil), other, "the standby")
	}
	if places.Standby != nil {
		defer places.Standby.Close()
	}
	if err := c.findBucket(cmd, &places, dir); command.IsUsage(err) {
		return err
	} else if err != nil {
		c.notSeen = append(c.notSeen, "a backup: "+err.Error())
	}
	report := recovery.Find(cmd.Context(), places, cmp.Or(args...))
	for _, err := range report.Missing {
		c.notSeen = append(c.notSeen, "everything: "+err.Error())
	}
	return c.show(cmd, report)
}

// findInitDir returns the directory that `stele init` has written for the cluster at these addresses, or "". A profile does not
// remember where it came from.
func findInitDir(commandConfig string, bootstrap []string) string {
	below, _ := filepath.Glob(filepath.Join("*", provision.AdminFile)) // the pattern is valid
	for _, file := range append([]string{commandConfig, provision.AdminFile}, below...) {
		dir := filepath.Dir(file)
		properties, _ := command.ReadProperties(filepath.Join(dir, provision.AdminFile))
		if slices.Contains(config.SplitList(properties["bootstrap.servers"]), bootstrap[0]) {
			return dir
		}
	}
	return ""
}

// reach returns a client for a cluster, or nil if the cluster does not respond. It uses a copy of an environment, so that a rejected
// login does not end the command: the other places may still have a way back.
func (c *recoverCommand) reach(cmd *cobra.Command, e command.Env, what string) *kgo.Client {
	ctx, abort := context.WithCancelCause(cmd.Context())
	defer abort(nil)
	e.Abort = abort
	client, dialer, err := e.Connect(cmd.Flags())
	if err == nil {
		limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
		defer cancel()
		if _, err = admin.RequestCluster(limited, admin.ViaBootstrap(client)); err == nil {
			return client
		}
		client.Close()
		err = cmp.Or(context.Cause(ctx), dialer.Explain(err))
	}
	c.notSeen = append(c.notSeen, what+": "+err.Error())
	return nil
}

// findBucket sets places.Bucket to the store that the flags, the brokers or the directory name.
func (c *recoverCommand) findBucket(cmd *cobra.Command, places *recovery.Places, dir string) (err error) {
	var clusterID string
	var settings []string
	switch {
	case c.store.url != "":
	case places.Cluster != nil:
		clusterID, settings, err = backup.StoreSettings(cmd.Context(), places.Cluster)
	case dir != "":
		clusterID, settings, err = provision.StoreSettings(dir)
	}
	if err == nil && c.store.url == "" && len(settings) == 0 {
		err = errors.New("if there is one, pass --url and --cluster-id")
	}
	if err != nil {
		return err
	}
	bucket, err := c.store.open(cmd.Context(), clusterID, settings)
	if err == nil {
		places.Bucket = &bucket
	}
	return err
}

func (c *recoverCommand) show(cmd *cobra.Command, report recovery.Report) error {
	for _, loss := range report.Losses {
		for i, way := range loss.Ways {
			line := way.Command
			if way.ReadsStandby {
				line += " --source-command-config " + humanize.ShellQuote(c.standbyFile)
			}
			if way.ReadsCluster {
				line += " --source-command-config " + humanize.ShellQuote(cmp.Or(c.CommandConfig, "ADMIN_FILE_OF_THIS_CLUSTER"))
			}
			if way.AtStandby {
				loss.Ways[i].Command = line + " --command-config " + humanize.ShellQuote(c.standbyFile)
			} else {
				loss.Ways[i].Command = c.WithConnectionFlags(cmd, line)
			}
		}
	}
	if c.Output == "json" {
		return c.JSON(map[string]any{"losses": report.Losses, "notSeen": append([]string{}, c.notSeen...)})
	}
	if len(report.Losses) == 0 {
		c.PrintLine("Nothing seems to be lost. If records of a topic are missing or wrong, run `stele recover TOPIC`.")
	}
	for _, loss := range report.Losses {
		c.PrintSentence(loss.Summary)
		if len(loss.Ways) == 0 {
			c.PrintLine("  No way back was found.")
		}
		for i, way := range loss.Ways {
			c.PrintLine("  %d. From the %s: %s.", i+1, string(way.Source), way.Action)
			c.PrintLine("     This loses %s.", way.Loses)
			c.PrintLine("       %s", way.Command)
		}
		c.PrintLine("")
	}
	for _, reason := range c.notSeen {
		c.PrintLine("Did not look at %s", reason)
	}
	c.PrintLine("Nothing was changed.")
	return nil
}
