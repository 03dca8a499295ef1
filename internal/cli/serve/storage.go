package serve

import (
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/datadir"
)

// NewStorageCommand returns `stele storage`.
func NewStorageCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "storage",
		Short: "Inspect or format a node's data directories",
		Example: `  stele storage info --config server.properties
  stele storage format --config server.properties --metadata-version 30`,
	}
	cmd.AddCommand(newStorageInfo(e), newStorageFormat(e))
	return cmd
}

func newStorageInfo(e *command.Env) *cobra.Command {
	var o command.NodeSettings
	cmd := &cobra.Command{
		Use:   "info",
		Short: "Show the cluster, node and directory IDs and the quorum state of each directory",
		Long: `Show the IDs and quorum state of a node's directories. This is read-only and safe on a running
node. The exit status is 1 if a directory is unformatted or does not match the settings.`,
		Example: "  stele storage info\n  stele storage info --config server.properties --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.DirGiven = cmd.Flags().Changed("data-dir")
			c, _, err := o.Parse()
			if err != nil {
				return err
			}
			views, errs := datadir.Describe(vfs.OS(), c)
			t := command.Table{Header: []string{"DIR", "STATE", "CLUSTER", "NODE", "DIRECTORY", "QUORUM"}}
			for _, v := range views {
				id := "-"
				if v.Node != nil {
					id = strconv.Itoa(int(*v.Node))
				}
				t.Add(v.Dir, v.State, humanize.Text(v.Cluster), id, humanize.Text(v.Directory), humanize.Text(v.Quorum))
			}
			if err := e.Show(views, t); err != nil {
				return err
			}
			return errors.Join(errs...)
		},
	}
	o.AddFlags(cmd)
	return cmd
}

func newStorageFormat(e *command.Env) *cobra.Command {
	var o command.NodeSettings
	var level int
	var format formatFlags
	cmd := &cobra.Command{
		Use:   "format",
		Short: "Format a node's directories before its first start",
		Long: `Format a node's missing or empty directories. ` + "`stele serve`" + ` does this automatically; use this
command to prepare them in advance, to bootstrap a dynamic quorum, or to choose an older
metadata.version. The cluster ID is cluster.id; if that is unset, a single voter generates one.

A dynamic quorum begins with one voter (--standalone), or with several: give each of them the same
--initial-controllers, and start them all. These options are those of kafka-storage.sh.

--add-scram creates the first SCRAM users, such as the one with which brokers connect to each
other. Give every controller the same users: the first active one creates them.`,
		Example: `  stele storage format --data-dir /var/lib/stele
  stele storage format --config server.properties --set cluster.id=orders --standalone
  stele storage format --config server.properties --set cluster.id=orders \
    --initial-controllers 1@a:9093:JEXY6aqzQY-32P5TStzaFg,2@b:9093:MvDxzVmcRsaTz33bUuRU6A
  stele storage format --data-dir /var/lib/stele --metadata-version 25
  stele storage format --config server.properties --add-scram 'SCRAM-SHA-256=[name=admin,password=secret]'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.DirGiven = cmd.Flags().Changed("data-dir")
			if !metadata.Level(level).Supported() {
				return command.Usagef("--metadata-version %d: supported levels are %d to %d", level, metadata.LevelMin,
					metadata.LevelLatest)
			}
			if format.release != "" && cmd.Flags().Changed("metadata-version") {
				return command.Usagef("--metadata-version and --release-version cannot be combined")
			}
			format.MetadataVersion = metadata.Level(level)
			options, err := format.options()
			if err != nil {
				return err
			}
			return formatStorage(e, o, options)
		},
	}
	o.AddFlags(cmd)
	cmd.Flags().IntVar(&level, "metadata-version", int(metadata.LevelLatest),
		"metadata.version level of the new cluster; not for several static voters")
	format.register(cmd.Flags())
	return cmd
}

// formatStorage formats the directories of the node that o describes, and prints the result.
func formatStorage(e *command.Env, o command.NodeSettings, options datadir.FormatOptions) error {
	c, _, err := o.Parse()
	if err != nil {
		return err
	}
	formatted, cluster, err := datadir.Format(c, options)
	if errors.Is(err, datadir.ErrFormatOptions) {
		return command.AsUsage(err)
	}
	if err != nil {
		return err
	}
	formatsQuorum := c.HasRole("controller") && slices.Contains(formatted, c.MetadataDir())
	if len(options.ScramCredentials) > 0 && !formatsQuorum {
		fmt.Fprintln(e.Err, "warning: --add-scram applies only when a controller's metadata directory is formatted")
	}
	if e.Output == "json" {
		return e.JSON(map[string]any{"cluster": cluster, "node": c.Int(config.NodeID), "formatted": formatted})
	}
	for _, dir := range formatted {
		e.PrintLine("formatted %s for node %d of cluster %s", dir, c.Int(config.NodeID), cluster)
	}
	return nil
}
