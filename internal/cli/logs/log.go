// Package logs has `stele log`, which prints, verifies and salvages the files of a stopped node.
package logs

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/dump"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// NewCommand returns `stele log`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "log",
		Short: "Dump, verify and salvage the files of a data directory",
		Example: `  stele log dump --records stele-data/orders-0
  stele log verify stele-data`,
	}
	cmd.AddCommand(newLogDump(e), newLogVerify(e), newLogSalvage(e))
	return cmd
}

func newLogDump(e *command.Env) *cobra.Command {
	var o dump.DumpOptions
	cmd := &cobra.Command{
		Use:   "dump FILE|DIR...",
		Short: "Print batches, records, indexes, snapshots and checkpoints",
		Long: `Print files of a Stele or Kafka data directory. For a directory, all supported files are printed:

  partition       .log, .index, .timeindex, .txnindex, .snapshot, leader-epoch-checkpoint,
                  partition.metadata
  metadata log    also .checkpoint snapshots, quorum-state, raft-state
  data directory  meta.properties, *-offset-checkpoint, .kafka_cleanshutdown,
                  bootstrap.checkpoint
  remote store    .segment objects; a .replaced manifest prints the objects that it names

Records of __consumer_offsets, __transaction_state and __cluster_metadata are decoded; unknown
records are printed raw, with the reason. On a running node the last batch may appear
incomplete. --output json prints one entry per line.`,
		Example: `  stele log dump stele-data/orders-0
  stele log dump --records stele-data/orders-0/00000000000000000000.log
  stele log dump --records --output json stele-data/__consumer_offsets-7 | jq .
  stele log dump --records stele-data/__cluster_metadata-0
  stele log dump /var/lib/kafka/data/meta.properties`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, paths []string) error {
			o.JSON = e.Output == "json"
			return dump.Dump(e.Out, paths, o)
		},
	}
	cmd.Flags().BoolVarP(&o.Records, "records", "r", false, "show records too, with keys, values and headers")
	return cmd
}

func newLogVerify(e *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "verify DIR...",
		Short: "Check a data directory or partition for corruption",
		Long: `Check a Stele or Kafka data directory, or one partition:

  partition       batches and records are valid; offsets increase and leader epochs never
                  decrease; indexes, producer snapshots and the epoch checkpoint match the log
  metadata log    records replay; snapshots, raft-state and quorum-state match the log
  data directory  meta.properties and checkpoints are valid; partitions match the metadata

Each problem is printed with its file and offset, and makes the exit status 1. If a node is
running on the directory, problems are rechecked to rule out writes in progress.`,
		Example: `  stele log verify stele-data
  stele log verify stele-data/orders-0 --output json
  stele log verify /var/lib/kafka/data`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, dirs []string) error { return verify(cmd.Context(), e, dirs) },
	}
}

func verify(ctx context.Context, e *command.Env, dirs []string) error {
	view, err := dump.Verify(ctx, dirs, func(line string) { e.PrintLine("%s", line) })
	if err != nil {
		return err
	}
	if e.Output == "json" {
		if err := e.JSON(view); err != nil {
			return err
		}
	}
	if len(view.Problems) > 0 {
		return fmt.Errorf("log verify: %d problems in %d partitions of %s", len(view.Problems), view.Partitions,
			strings.Join(dirs, ", "))
	}
	e.PrintLine("No problem was found in %s.", humanize.Plural(view.Partitions, "partition"))
	return nil
}

func newLogSalvage(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Give up these batches? Their records are lost."}
	cmd := &cobra.Command{
		Use:   "salvage PARTITION_DIR...",
		Short: "Give up damaged batches that no replica or backup can restore",
		Long: `Replace the damaged batches of a partition with batches without records, so that consumers,
compaction, coordinators and crash recovery can pass them. Their records are lost. All other
records keep their offsets, and no offset is assigned again. A copy of each damaged segment is
kept as *.log.corrupt-*.

This is the last resort: brokers repair damage from other replicas by themselves. Stop the node
first. The preview has the offsets that would be lost, and the transactions that may be affected.
For a partition with one replica, "stele partition salvage" does the same on the running node.`,
		Example: `  stele log salvage stele-data/orders-0
  stele log salvage stele-data/__consumer_offsets-7 --execute`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(_ *cobra.Command, dirs []string) error { return salvage(e, dirs, confirm) },
	}
	return e.Destructive(cmd, confirm)
}

func salvage(e *command.Env, dirs []string, confirm *command.Confirmation) error {
	execute := !confirm.Previewing
	verb := "would lose"
	if execute {
		verb = "lost"
	}
	all := []dump.Loss{}
	for _, dir := range dirs {
		e.PrintLine("scanning %s", dir)
		losses, err := dump.Salvage(dir, execute)
		for _, l := range losses {
			if l.To > l.From {
				e.PrintLine("%s: %s offsets %d to %d (%s)", l.File, verb, l.From, l.To-1, humanize.Bytes(l.Bytes))
			} else {
				e.PrintLine("%s: %s of invalid data before offset %d hold no record", l.File, humanize.Bytes(l.Bytes),
					l.To)
			}
			for _, note := range l.Notes {
				e.PrintLine("  %s", note)
			}
			if l.Original != "" {
				e.PrintLine("  the damaged segment is kept as %s", l.Original)
			}
		}
		if err != nil {
			return fmt.Errorf("log salvage: %w", err)
		}
		all = append(all, losses...)
	}
	confirm.NothingToDo = len(all) == 0
	switch {
	case e.Output == "json":
		return e.JSON(map[string]any{"executed": execute, "losses": all})
	case len(all) == 0:
		e.PrintLine("no flushed batch is damaged")
	case !execute:
		e.PrintLine("nothing was changed")
	}
	return nil
}
