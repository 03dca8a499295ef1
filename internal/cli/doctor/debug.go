package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/bundle"
	"github.com/stelelog/stele/internal/node/datadir"
)

// NewDebugCommand returns `stele debug`.
func NewDebugCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "debug", Short: "Collect information for a bug report", Example: "  stele debug bundle"}
	cmd.AddCommand(newDebugBundle(e))
	return cmd
}

func newDebugBundle(e *command.Env) *cobra.Command {
	var local command.NodeSettings
	var file, since string
	cmd := &cobra.Command{
		Use:   "bundle",
		Short: "Write one file for a bug report, without secrets or record contents",
		Long: `Write one file for a bug report: doctor's findings, the state and settings of the cluster, and the
last week's incidents, events, traffic, errors and lag. stele doctor --bundle reads it offline.

It has no passwords, keys, tokens or record contents. It does have the names of topics, groups,
users and hosts. It is JSON, compressed with gzip, so you can read it before you send it.

Nodes that are down are listed as missing. To include such a node or a dedicated controller, run
this on its machine with its --config or --data-dir. That also works when all nodes are down.`,
		Example: `  stele debug bundle
  stele debug bundle --file outage.json.gz --since 1d
  stele debug bundle --config server.properties`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if since == "" {
				return command.Usagef("--since is empty: write --since 7d")
			}
			now := time.Now()
			period, err := periodFlags{since: since}.parse(now)
			if err != nil {
				return err
			}
			if file == "" {
				file = "stele-bundle-" + now.UTC().Format("20060102-150405") + ".json.gz"
			}
			local.DirGiven = cmd.Flags().Changed("data-dir")
			b := bundle.New(fmt.Sprintf("%s %s/%s", cmd.Root().Version, runtime.GOOS, runtime.GOARCH), period.Since,
				now)
			if err := collectBundle(e, cmd, b, local); err != nil {
				return err
			}
			return writeBundle(e, b, file)
		},
	}
	local.AddFlags(cmd)
	cmd.Flags().StringVar(&file, "file", "", "file to create (default stele-bundle-DATE-TIME.json.gz)")
	cmd.Flags().StringVar(&since, "since", "7d", "start of the history, such as 12h, 03:00 or 2027-01-02T03:00")
	return cmd
}

func collectBundle(e *command.Env, cmd *cobra.Command, b *bundle.Bundle, local command.NodeSettings) error {
	// A rejected login normally ends the command. Here it must end only the queries, because the local files still help.
	queries, abort := context.WithCancelCause(cmd.Context())
	defer abort(nil)
	e.Abort = abort
	client, dialer, err := e.Connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	hasLocalNode := local.DirGiven || local.ConfigFile != "" || len(local.Set) > 0
	if err := b.AddCluster(queries, client); err != nil {
		if queries.Err() != nil {
			err = context.Cause(queries)
		}
		err = dialer.Explain(err)
		if !hasLocalNode {
			return fmt.Errorf("%w; if all nodes are down, run this on the machine of a node, with its --config or --data-dir", err)
		}
		b.NoteMissing("the running cluster", err)
	}
	if hasLocalNode {
		if err := addLocalNode(cmd.Context(), b, local); err != nil {
			return err
		}
	}
	return cmd.Context().Err()
}

func addLocalNode(ctx context.Context, b *bundle.Bundle, local command.NodeSettings) error {
	c, _, err := local.Parse()
	if err != nil {
		return fmt.Errorf("%w; for a bundle without the settings, give only --data-dir", err)
	}
	if _, err := os.Stat(c.MetadataDir()); err != nil && local.DirGiven {
		return command.Usagef("--data-dir: %w", err)
	}
	directories, _ := datadir.Describe(vfs.OS(), c) // the state of each directory names its failure
	id := int32(c.Int(config.NodeID))
	// With only --data-dir, node.id is merely the default.
	if at := slices.IndexFunc(directories, func(d datadir.DirectoryInfo) bool { return d.Node != nil }); at >= 0 {
		id = *directories[at].Node
		if cluster := directories[at].Cluster; b.Report != nil && cluster != b.Report.ClusterID {
			return fmt.Errorf("%s belongs to cluster %s, but cluster %s has responded; name the node's own cluster with "+
				"--bootstrap-server", directories[at].Dir, cluster, b.Report.ClusterID)
		}
	}
	described, err := json.Marshal(directories)
	if err != nil {
		return err
	}
	b.AddLocalNode(ctx, vfs.OS(), id, c, described)
	return nil
}

func writeBundle(e *command.Env, b *bundle.Bundle, path string) error {
	content, err := b.Encode()
	if err != nil {
		return err
	}
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("create the bundle: %w; name another file with --file", err)
	}
	_, err = file.Write(content)
	if err = errors.Join(err, file.Close()); err != nil {
		return fmt.Errorf("write the bundle: %w", errors.Join(err, os.Remove(path)))
	}
	if e.Output == "json" {
		return e.JSON(map[string]any{"file": path, "bytes": len(content), "contents": b.Contents, "missing": b.Missing})
	}
	e.PrintLine("Wrote %s (%s).", path, humanize.Bytes(int64(len(content))))
	printSection(e, "It has:", b.Contents)
	printSection(e, "Missing:", b.Missing)
	e.PrintLine("")
	e.PrintLine("It names topics, groups, users and hosts. It has no secrets, record contents or log output.")
	return nil
}
