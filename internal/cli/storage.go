package cli

import (
	"errors"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/display"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/vfs"
)

func newStorage(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "storage",
		Short: "Look at a node's directories, or format them before its first start",
		Example: `  stele storage info --config server.properties
  stele storage format --config server.properties --metadata-version 30`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newStorageInfo(e), newStorageFormat(e))
	return cmd
}

// nodeFlags are how a node's settings are given, as to `stele serve`.
func (o *serveOptions) nodeFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVarP(&o.configFile, "config", "c", "", "properties file")
	flags.StringArrayVarP(&o.set, "set", "s", nil, "setting name=value; may be repeated")
	flags.StringVarP(&o.dataDir, "data-dir", "d", "./stele-data", "where data is kept, unless log.dirs says otherwise")
}

func newStorageInfo(e *env) *cobra.Command {
	var o serveOptions
	cmd := &cobra.Command{
		Use:   "info",
		Short: "Show whose a node's directories are: cluster, node, directory id, and the quorum's part",
		Long: `Show whose a node's directories are. Nothing is changed, and the node may run. The exit status is 1
when a directory is not formatted, or is not what the settings say.`,
		Example: "  stele storage info\n  stele storage info --config server.properties --output json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.dirGiven = cmd.Flags().Changed("data-dir")
			c, _, err := o.parse()
			if err != nil {
				return err
			}
			views, errs := node.DescribeDirectories(vfs.OS(), c)
			t := table{header: []string{"DIR", "STATE", "CLUSTER", "NODE", "DIRECTORY", "QUORUM"}}
			for _, v := range views {
				id := "-"
				if v.Node != nil {
					id = strconv.Itoa(int(*v.Node))
				}
				t.add(v.Dir, v.State, display.Text(v.Cluster), id, display.Text(v.Directory), display.Text(v.Quorum))
			}
			if err := e.show(views, t); err != nil {
				return err
			}
			return errors.Join(errs...)
		},
	}
	o.nodeFlags(cmd)
	return cmd
}

func newStorageFormat(e *env) *cobra.Command {
	var o serveOptions
	var level int
	var again, standalone bool
	cmd := &cobra.Command{
		Use:   "format",
		Short: "Format a node's directories, which `stele serve` would do at its first start",
		Long: `Format a node's directories, which ` + "`stele serve`" + ` would do at its first start: to have it done and
looked at before, or to begin a cluster at an older level of metadata.version. Only a missing or
empty directory is formatted. The cluster's id is cluster.id of the settings; a single voter makes
one up when there is none.`,
		Example: `  stele storage format --data-dir /var/lib/stele
  stele storage format --config server.properties --set cluster.id=orders --standalone
  stele storage format --data-dir /var/lib/stele --metadata-version 25`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.dirGiven = cmd.Flags().Changed("data-dir")
			c, _, err := o.parse()
			if err != nil {
				return err
			}
			if !metadata.Level(level).Supported() {
				return usagef("--metadata-version %d: this version of Stele begins clusters at %d to %d", level, metadata.LevelMin, metadata.LevelLatest)
			}
			formatted, cluster, err := node.Format(c, node.FormatOptions{
				MetadataVersion: metadata.Level(level), IgnoreFormatted: again, Standalone: standalone,
			})
			if errors.Is(err, node.ErrFormatOptions) {
				return usageError{err}
			}
			if err != nil {
				return err
			}
			if e.output == "json" {
				return e.json(map[string]any{"cluster": cluster, "node": c.Int("node.id"), "formatted": formatted})
			}
			for _, dir := range formatted {
				e.printLine("formatted %s for node %d of cluster %s", dir, c.Int("node.id"), cluster)
			}
			return nil
		},
	}
	o.nodeFlags(cmd)
	cmd.Flags().IntVar(&level, "metadata-version", int(metadata.LevelLatest), "level of metadata.version that a new cluster begins with; of a single voter only")
	cmd.Flags().BoolVar(&standalone, "standalone", false, "found a quorum that the other controllers of controller.quorum.bootstrap.servers are added to; on one node only")
	cmd.Flags().BoolVar(&again, "ignore-formatted", false, "succeed when all is formatted already")
	return cmd
}
