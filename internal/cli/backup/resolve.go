package backup

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

func newBackupResolve(e *command.Env) *cobra.Command {
	var store storeFlags
	var keep string
	confirm := &command.Confirmation{
		Question: "Keep the records that --keep names, and lock every other cluster out of the store?",
		Needed:   func() bool { return keep != "" },
	}
	cmd := &cobra.Command{
		Use:   "resolve [TOPIC...]",
		Short: "Decide a conflict between the cluster and its remote store",
		Long: `After a rollback, or when a copy of the cluster uses the same store, the brokers and the store can
have different records at the same offsets. The brokers then keep both, and stop uploading and
deleting. Stop any other copy, and run this command on the cluster that should go on. Without
--keep it only shows the conflict.

  --keep local    each leader's log stays as it is. Remote records that it lacks are discarded, and
                  kept for log.discarded.retention.ms. Topics limit this to their partitions.
  --keep remote   a leader whose log ends before the remote log continues at the remote end. One that
                  has accepted other records stays in conflict.

A topic that is only backed up never continues at the remote end. Save the store's records with
"stele backup restore TOPIC --as NEW-TOPIC", and then pass --keep local. The groups' offsets stay as
they are with either choice; the earlier restore points still have the store's offsets.

Either choice locks every other cluster out of the store for good, and is rejected while another
cluster owns the store and runs. It needs ALTER_CONFIGS on the cluster.

` + storeHelp,
		Example: `  stele backup resolve
  stele backup resolve --keep local
  stele backup resolve orders --keep local`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, topics []string) error {
			if keep != "" && keep != "local" && keep != "remote" {
				return command.Usagef("--keep %s: expected local or remote", keep)
			}
			bucket, err := openBucket(e, cmd, store)
			if err != nil {
				return err
			}
			client, d, err := e.Connect(cmd.Flags())
			if err != nil {
				return err
			}
			defer client.Close()
			progress := e.ThrottledProgress()
			resolution, err := restore.PlanResolution(cmd.Context(), client, bucket, restore.ResolveOptions{
				KeepLocal: keep == "local", Topics: topics, Waiting: e.ProgressOnChange(),
				Progress: func(done, total int) { progress("%d of %d manifests", done, total) },
			})
			if err != nil {
				return d.Explain(err)
			}
			confirm.NothingToDo = !resolution.Needed()
			if confirm.Previewing {
				return showResolution(e, resolution, "")
			}
			if keep != "" && resolution.Needed() {
				if err := resolution.Run(cmd.Context()); err != nil {
					return fmt.Errorf("the conflict is not resolved yet; run the command again: %w", d.Explain(err))
				}
			}
			return showResolution(e, resolution, keep)
		},
	}
	store.register(cmd)
	cmd.Flags().StringVar(&keep, "keep", "", "whose records stay: local or remote (default: only show the conflict)")
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

func showResolution(e *command.Env, r *restore.Resolution, keep string) error {
	if e.Output == "json" {
		return e.JSON(struct {
			*restore.Resolution
			Kept string `json:"kept,omitempty"`
		}{r, keep})
	}
	switch {
	case !r.Needed():
		e.PrintLine("The brokers report no conflict with the remote store.")
		return nil
	case keep == "":
		e.PrintLine("The cluster is in conflict with its remote store. Nothing was changed.")
	default:
		e.PrintLine("This cluster now owns the store in store epoch %d, and the %s records stay.", r.Incarnation, keep)
	}
	if isUnresolved := keep == ""; isUnresolved && r.SecondWriter != "" {
		e.PrintLine("%s", r.SecondWriter)
	}
	t := command.Table{Header: []string{"TOPIC", "PARTITION", "LOCAL END", "REMOTE END", "STATE"}}
	uncompared := 0
	var findings []command.PartitionFinding
	var gaps []command.Gap
	for _, p := range r.Partitions {
		gaps = append(gaps, command.Gap{Topic: p.Topic, Partition: p.Partition, From: p.LocalEnd, To: p.GapEnd})
		switch {
		case p.DiffersFrom >= 0:
			t.Add(p.Topic, p.Partition, p.LocalEnd, p.RemoteEnd, fmt.Sprint("differs from offset ", p.DiffersFrom))
			findings = append(findings, command.PartitionFinding{
				Topic: p.Topic, Partition: p.Partition, Text: "the remote log has other records",
			})
		case p.RemoteEnd > p.LocalEnd:
			t.Add(p.Topic, p.Partition, p.LocalEnd, p.RemoteEnd, "the remote log is longer")
			findings = append(findings, command.PartitionFinding{
				Topic: p.Topic, Partition: p.Partition, Text: "the remote log is longer",
			})
		default:
			uncompared++
		}
	}
	if !e.ListsAll(len(findings)) {
		e.PrintFindings(findings)
		e.PrintVerboseHint()
	} else if err := e.ShowFirstRows(t); err != nil {
		return err
	}
	if uncompared > 0 {
		e.PrintLine("The store also has %s whose leader has as many records or more. The store's records may differ "+
			"there too, and --keep local discards them.",
			humanize.Plural(uncompared, "partition"))
	}
	e.PrintGaps(gaps)
	if r.StateAdvice != "" {
		e.PrintLine("%s", r.StateAdvice)
	}
	switch {
	case keep == "":
		e.PrintLine("--keep local or --keep remote decides the conflict; --help explains them.")
	case r.Fenced:
		e.PrintLine("Retention is paused for a day: check the topics' settings, " +
			"then run `stele cluster resume-retention`.")
	default:
		e.PrintLine("`stele discarded list` shows what the leaders have replaced.")
	}
	return nil
}
