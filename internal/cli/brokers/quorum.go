package brokers

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/vfs"
	backupcmd "github.com/stelelog/stele/internal/cli/backup"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/control/quorumrecovery"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/storage/tier"
)

// NewQuorumCommand returns `stele quorum`.
func NewQuorumCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "quorum",
		Short: "Show the controller quorum, add and remove voters, or rebuild it",
		Long: `The quorum is the set of controllers that vote on changes to the cluster's metadata. status, list, add
and remove work on a running cluster.

report, recover and reset rebuild the quorum after a majority of the voters has lost its disks, or
on older copies of the disks. They work on the directories of a stopped node; run them as the user
that owns those. Stop every node. Create a report on each, and pass all reports to recover on one
controller. Reset the other controllers that still have a disk. Start all nodes, and add the voters
again.`,
		Example: `  stele quorum status
  stele quorum add 10.0.0.3:9093
  stele quorum report --config server.properties > node1.json
  stele quorum recover --config server.properties --lost 2,3 --dry-run node*.json`,
	}
	cmd.AddCommand(newQuorumStatus(e), newQuorumList(e), newQuorumAdd(e), newQuorumRemove(e),
		newQuorumReport(e), newQuorumRecover(e), newQuorumReset(e))
	return cmd
}

// stoppedNode is the node on whose directories a command works.
type stoppedNode struct {
	command.NodeSettings
	parsed *config.Broker // kept from the preview, because --config may be a pipe that can be read only once
}

// withStopped runs f with the locked directories of the node that the flags configure.
func (o *stoppedNode) withStopped(cmd *cobra.Command, f func(*datadir.Stopped) error) (err error) {
	if o.parsed == nil {
		o.DirGiven = cmd.Flags().Changed("data-dir")
		o.parsed, _, err = o.Parse()
		if err != nil {
			return err
		}
	}
	stopped, err := datadir.OpenStopped(vfs.OS(), o.parsed)
	if err != nil {
		return err
	}
	defer stopped.Close()
	return f(stopped)
}

// openStore opens the store that the node's settings name. systemd gives the node the store's credentials from
// /etc/stele/environment, which a command that runs over ssh would lack.
func (o *stoppedNode) openStore() (tier.Store, error) {
	// Without the file, the store may accept the machine's cloud role. Otherwise its error says that credentials are missing.
	variables, _ := os.ReadFile(filepath.Join(filepath.Dir(o.ConfigFile), "environment"))
	for line := range strings.Lines(string(variables)) {
		name, value, isAssignment := strings.Cut(strings.TrimSpace(line), "=")
		if isAssignment && os.Getenv(name) == "" {
			_ = os.Setenv(name, strings.Trim(value, `"'`)) // fails only for a malformed name
		}
	}
	return node.OpenStore(o.parsed, vfs.OS(), backupcmd.Stores)
}

func newQuorumReport(e *command.Env) *cobra.Command {
	var o stoppedNode
	cmd := &cobra.Command{
		Use:   "report",
		Short: "Describe a stopped node's metadata and replicas, as input for recover",
		Long: `Print a stopped node's copy of the metadata and the end of each of its replicas, as JSON.
Nothing is changed. Pass the settings that the node runs with. The report includes credentials
and sensitive settings, so keep it private. It is valid until the node starts again.`,
		Example: "  stele quorum report --config server.properties > node1.json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return o.withStopped(cmd, func(stopped *datadir.Stopped) error {
				progress := e.ThrottledProgress()
				report, err := stopped.Report(cmd.Context(), func(replicas int) {
					progress("%s read", humanize.Plural(replicas, "replica"))
				})
				if err != nil {
					return err
				}
				if report.MetadataError != "" {
					fmt.Fprintln(e.Err, "warning: the metadata is unreadable:", humanize.OneLine(report.MetadataError))
				}
				return e.JSON(report)
			})
		},
	}
	o.AddFlags(cmd)
	return cmd
}

func newQuorumRecover(e *command.Env) *cobra.Command {
	var o stoppedNode
	var options datadir.RecoverOptions
	var withoutBackup bool
	confirm := &command.Confirmation{Question: "Rebuild the quorum with this node as its only voter?"}
	cmd := &cobra.Command{
		Use:   "recover REPORT...",
		Short: "Make this stopped controller the only voter of a new quorum",
		Long: `Make this stopped controller the only voter of a new quorum. Run it on exactly one controller,
with the report of every node whose disks are readable, including this one. "-" reads reports
from standard input.

The newest copy of the metadata in any report is used. Topics and replicas that it lacks are
added from the disks, and the most complete replica of each partition becomes its leader. Leader
epochs, producer IDs and broker epochs skip ahead, so that none is used twice. Changes to
settings that only the lost controllers had are lost.

If the node's settings name a bucket whose latest restore point is newer, the users, ACLs and
applications come from that point. The bucket's credentials are read from the environment, and
from the file "environment" beside the --config file.

The replaced files are archived in the metadata directory. If the command is interrupted, run it
again with the same reports.`,
		Example: `  stele quorum recover --config server.properties --lost 2,3 --dry-run node*.json
  cat node*.json | stele quorum recover --config server.properties --lost 2,3 --yes --output json -`,
		Args: cobra.MinimumNArgs(1),
		PreRunE: func(_ *cobra.Command, args []string) error {
			for _, name := range args {
				reports, err := readReports(name, e.In)
				if err != nil {
					return fmt.Errorf("reading the report %s: %w", name, err)
				}
				options.Reports = append(options.Reports, reports...)
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			options.DryRun = confirm.Previewing
			return o.withStopped(cmd, func(stopped *datadir.Stopped) error {
				// The bucket is read only once, so that the recovery grants nothing but what its preview has shown.
				if options.RestorePoint == nil && !withoutBackup {
					options.RestorePoint = stopped.ReadRestorePoint(cmd.Context(), o.openStore)
				}
				plan, backup, err := stopped.Recover(options)
				if err != nil {
					return err
				}
				return showRecovery(e, plan, backup)
			})
		},
	}
	o.AddFlags(cmd)
	cmd.Flags().Int32SliceVar(&options.Lost, "lost", nil,
		"the `nodes` whose disks are gone, comma separated; records that only they have are given up")
	cmd.Flags().Int32Var(&options.AfterEpoch, "after-epoch", 0,
		"the quorum `epoch` of the latest recovery, if all reports are of backups from before it")
	cmd.Flags().BoolVar(&withoutBackup, "without-backup", false, "do not take users, ACLs and applications from the bucket")
	return e.Destructive(cmd, confirm)
}

// readReports decodes the concatenated reports in a file, or in stdin if name is "-".
func readReports(name string, stdin io.Reader) (reports []quorumrecovery.Report, err error) {
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		stdin = f
	}
	for decoder := json.NewDecoder(stdin); ; {
		var report quorumrecovery.Report
		switch err := decoder.Decode(&report); {
		case err == nil:
			reports = append(reports, report)
		case !errors.Is(err, io.EOF):
			return nil, err
		case len(reports) == 0:
			return nil, errors.New("it is empty; check that `stele quorum report` succeeded")
		default:
			return reports, nil
		}
	}
}

// showRecovery prints a plan. backup is empty for a dry run.
func showRecovery(e *command.Env, plan *quorumrecovery.Plan, backup string) error {
	if e.Output == "json" {
		return e.JSON(struct {
			DryRun bool   `json:"dryRun"`
			Backup string `json:"backup,omitempty"`
			*quorumrecovery.Plan
		}{backup == "", backup, plan})
	}
	verb := "Recovered"
	if backup == "" {
		verb = "A recovery would rebuild"
	}
	e.PrintLine("%s the quorum from %s, with %s to review.", verb, humanize.Plural(len(plan.Nodes), "report"),
		humanize.Plural(len(plan.Warnings), "warning"))
	nodes := command.Table{Header: []string{"NODE", "METADATA EPOCH", "METADATA END", "REPLICAS", "LEADERS"}}
	leaders, states := map[int32]int{}, map[quorumrecovery.State]int{}
	for _, p := range plan.Partitions {
		leaders[p.Leader]++
		states[p.State]++
	}
	for _, n := range plan.Nodes {
		nodes.Add(n.Node, humanize.Number(int64(n.MetadataEpoch)), humanize.Number(n.MetadataEndOffset), n.Replicas,
			leaders[n.Node])
	}
	if err := e.Show(nil, nodes); err != nil {
		return err
	}
	e.PrintLine("metadata from node %d; new quorum epoch %d, next producer id %d", plan.Source, plan.QuorumEpoch,
		plan.NextProducerID)
	e.PrintLine("partitions: %d recovered, %d empty, %d offline, %d out of sync; --output json lists them",
		states[quorumrecovery.Recovered], states[quorumrecovery.Empty], states[quorumrecovery.Offline], states[quorumrecovery.OutOfSync])
	var gaps []command.Gap
	for _, p := range plan.Partitions {
		gaps = append(gaps, command.Gap{Topic: p.Topic, Partition: p.Partition, From: max(p.EndOffset, 0), To: p.GapEnd})
	}
	e.PrintGaps(gaps)
	for _, warning := range plan.Warnings {
		e.PrintLine("warning: %s", warning)
	}
	if backup == "" {
		e.PrintLine("nothing was changed")
		return nil
	}
	e.PrintLine("this node is now the only voter; the replaced files are in %s", backup)
	if len(plan.Reset) > 0 {
		e.PrintLine("next: run `stele quorum reset` on node %s", humanize.IDs(plan.Reset))
	}
	e.PrintLine("next: start all nodes, then add the other controllers with `stele quorum add`")
	return nil
}

func newQuorumReset(e *command.Env) *cobra.Command {
	var o stoppedNode
	var options datadir.ResetOptions
	confirm := &command.Confirmation{Question: "Discard this controller's metadata log and vote?"}
	cmd := &cobra.Command{
		Use:   "reset",
		Short: "Discard a stopped controller's metadata log and vote, and keep its replicas",
		Long: `Discard a stopped controller's metadata log and vote, so that it can join a recovered quorum.
Its replicas are kept. It gets a new directory ID and starts without a vote; add it with
stele quorum add. The replaced files are archived in the metadata directory.`,
		Example: "  stele quorum reset --config server.properties",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			options.DryRun = confirm.Previewing
			return o.withStopped(cmd, func(stopped *datadir.Stopped) error {
				backup, err := stopped.Reset(options)
				switch {
				case err != nil:
					return err
				case e.Output == "json":
					return e.JSON(map[string]any{"dryRun": options.DryRun, "backup": backup})
				case options.DryRun:
					e.PrintLine("this controller can be reset; nothing was changed")
				default:
					e.PrintLine("this controller has no vote now; the replaced files are in %s", backup)
				}
				return nil
			})
		},
	}
	o.AddFlags(cmd)
	cmd.Flags().BoolVar(&options.Force, "force", false, "confirm the reset of a quorum's only voter")
	return e.Destructive(cmd, confirm)
}
