package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/display"
	"github.com/stelelog/stele/internal/inspect"
)

func newLog(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "log",
		Short: "Look into the files of a data directory, and check them",
		Example: `  stele log dump --records stele-data/orders-0
  stele log verify stele-data`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newLogDump(e), newLogVerify(e))
	return cmd
}

func newLogDump(e *env) *cobra.Command {
	var o inspect.DumpOptions
	cmd := &cobra.Command{
		Use:   "dump FILE|DIR...",
		Short: "Show what is in the files of a data directory: batches, records, indexes, snapshots, checkpoints",
		Long: `Show what is in the files of a data directory, Stele's or Kafka's. Of a partition: .log,
.index, .timeindex, .txnindex, .snapshot, leader-epoch-checkpoint, partition.metadata. Of
the metadata log also its .checkpoint snapshots, quorum-state and raft-state. Beside the
partitions: meta.properties, the *-offset-checkpoint files, .kafka_cleanshutdown,
bootstrap.checkpoint. Of a directory every such file is shown.

Records of __consumer_offsets, __transaction_state and __cluster_metadata are decoded;
what this version does not know is shown as it is, with the reason. Files may be those
of a running node; its newest batch may then look torn. With --output json each entry
is one line.`,
		Example: `  stele log dump stele-data/orders-0
  stele log dump --records stele-data/orders-0/00000000000000000000.log
  stele log dump --records --output json stele-data/__consumer_offsets-7 | jq .
  stele log dump --records stele-data/__cluster_metadata-0
  stele log dump /var/lib/kafka/data/meta.properties`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, paths []string) error {
			o.JSON = e.output == "json"
			return inspect.Dump(e.out, paths, o)
		},
	}
	cmd.Flags().BoolVarP(&o.Records, "records", "r", false, "show records too, with keys, values and headers")
	return cmd
}

func newLogVerify(e *env) *cobra.Command {
	return &cobra.Command{
		Use:   "verify DIR...",
		Short: "Check every invariant of a data directory or of one partition; status 1 if one does not hold",
		Long: `Check a data directory, or the directory of one partition, Stele's or Kafka's: every
batch's bytes and records; that offsets rise and leader epochs never fall; that indexes,
producer snapshots, the index of aborted transactions and the epoch checkpoint agree with
the batches. Of the metadata log also that every record follows from those before it, that
each snapshot holds what the log does, and that raft-state and quorum-state fit. Of a data
directory also meta.properties, its checkpoints, and that its partitions are the ones that
the metadata knows.

The exit status is 0 when all of it holds and 1 when not; then each line names the
file, the offset, and what is wrong. A directory that a running node has open is checked
too: what is found is looked for a second time, so that a write under way is no problem.`,
		Example: `  stele log verify stele-data
  stele log verify stele-data/orders-0 --output json
  stele log verify /var/lib/kafka/data`,
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, dirs []string) error { return e.verify(cmd.Context(), dirs) },
	}
}

func (e *env) verify(ctx context.Context, dirs []string) error {
	view, err := inspect.Verify(ctx, dirs, func(line string) { e.printLine("%s", line) })
	if err != nil {
		return err
	}
	if e.output == "json" {
		if err := e.json(view); err != nil {
			return err
		}
	}
	if len(view.Problems) > 0 {
		return fmt.Errorf("log verify: %d problems in %d partitions of %s", len(view.Problems), view.Partitions, strings.Join(dirs, ", "))
	}
	e.printLine("%s, every invariant holds", display.Plural(view.Partitions, "partition"))
	return nil
}
