// Package migrate has `stele migrate`, which guides the move of a cluster from Apache Kafka to Stele, and back.
package migrate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/migrate"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/node/datadir"
)

// NewCommand returns `stele migrate`.
func NewCommand(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "migrate",
		Short: "Move a running cluster from Apache Kafka to Stele, or back",
		Long: `Move a running cluster from Apache Kafka to Stele, or back, one node at a time on the same disks.
Run check once. Then run status, take the step that it prints, and repeat until none remains.

check and status change nothing and store nothing. They connect to the brokers and to the
controller listeners. With ACLs they need DESCRIBE and DESCRIBE_CONFIGS on the cluster and on
all topics.`,
		Example: `  stele migrate check --bootstrap-server kafka-1:9092
  stele migrate status --bootstrap-server kafka-1:9092,kafka-2:9092 --wait 10m`,
	}
	cmd.AddCommand(newMigrateCheck(e), newMigrateStatus(e), newMigrateArchiveMetadata(e))
	return cmd
}

type migrateFlags struct {
	migrate.Options
	wait  time.Duration
	files fileProblems // found on this node, to be shown with those of the cluster
}

func (f *migrateFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar((*string)(&f.To), "to", string(migrate.Stele), "the `software` to move to: stele or kafka")
	flags.Int32SliceVar(&f.Decommissioned, "decommissioned", nil,
		"ids of controllers that are still registered but will not return")
	flags.BoolVar(&f.AllowUnavailable, "allow-unavailable", false,
		"accept that topics with too few replicas are unavailable while a broker restarts")
	flags.DurationVar(&f.Timeout, "timeout", 10*time.Second, "time limit of one pass over the cluster")
	command.CompleteFlag(cmd, "to", "stele", "kafka")
}

func newMigrateCheck(e *command.Env) *cobra.Command {
	var f migrateFlags
	var o command.NodeSettings
	cmd := &cobra.Command{
		Use:   "check",
		Short: "List what blocks a live migration, and all its steps",
		Long: `List what blocks a live migration of this cluster, and all its steps. It checks versions, feature
levels, the quorum, plug-ins and other settings, tiered topics, replication factors and health.
It changes nothing. The exit status is 1 unless the first step can be taken now.

A cluster does not reveal its key stores and JVM options. To check those, run the command with
--config on each node, as Kafka's user and with Kafka's environment (KAFKA_OPTS). It then contacts
the cluster only if --bootstrap-server, --command-config or --profile is given too.`,
		Example: `  stele migrate check --bootstrap-server kafka-1:9092
  stele migrate check --config server.properties
  stele migrate check --to kafka --output json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if o.ConfigFile == "" {
				return runMigrationCheck(e, cmd, f, true)
			}
			if f.To != migrate.Stele {
				return command.Usagef("--config checks a node's files for Stele, so it cannot be combined with --to %s",
					f.To)
			}
			f.files = checkNodeFiles(o)
			if slices.ContainsFunc([]string{"bootstrap-server", "command-config", "profile"}, cmd.Flags().Changed) {
				return runMigrationCheck(e, cmd, f, true)
			}
			return showFileProblems(e, f.files)
		},
	}
	f.register(cmd)
	cmd.Flags().StringVarP(&o.ConfigFile, "config", "c", "",
		"this node's server.properties, to check it, the files that it names and the JVM options")
	return cmd
}

func newMigrateStatus(e *command.Env) *cobra.Command {
	var f migrateFlags
	cmd := &cobra.Command{
		Use:   "status",
		Short: "Show where a migration stands, its next step, and whether that is safe now",
		Long: `Show what each node runs, the next step of the migration, and whether that step is safe now. It
changes nothing. The exit status is 0 if the step is safe or the migration is complete. To turn
back at any point, change --to. Name several bootstrap servers, so that one responds.`,
		Example: `  stele migrate status --wait 10m
  stele migrate status --to kafka --output json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return runMigrationCheck(e, cmd, f, false) },
	}
	f.register(cmd)
	cmd.Flags().DurationVar(&f.wait, "wait", 0,
		"wait at most this long until all nodes run and the next step is safe")
	return cmd
}

func newMigrateArchiveMetadata(e *command.Env) *cobra.Command {
	var o command.NodeSettings
	cmd := &cobra.Command{
		Use:   "archive-metadata [FILE]",
		Short: "Archive this controller's metadata log",
		Long: `Write this controller's meta.properties and metadata log to a new tar file. Run it on the node,
while Kafka or Stele is running or not. The file includes credentials, so keep it private.

FILE defaults to metadata-backup-NODE-TIME.tar in the current directory. An existing file is
never overwritten. The command fails if the log is empty, as on a controller without a vote.`,
		Example: `  stele migrate archive-metadata --config server.properties
  stele migrate archive-metadata --config server.properties /mnt/backups/metadata.tar`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o.DirGiven = cmd.Flags().Changed("data-dir")
			c, _, err := o.Parse()
			if err != nil {
				return err
			}
			name := ""
			if len(args) > 0 {
				name = args[0]
			}
			backup, err := datadir.BackupMetadata(vfs.OS(), c, name, time.Now())
			if err != nil {
				return err
			}
			return e.ShowLine(backup,
				"the metadata log up to offset %d is in %s; copy it to another host", backup.EndOffset,
				backup.File)
		},
	}
	o.AddFlags(cmd)
	return cmd
}

func runMigrationCheck(e *command.Env, cmd *cobra.Command, f migrateFlags, allSteps bool) error {
	if f.To != migrate.Stele && f.To != migrate.Kafka {
		return command.Usagef("--to %s: use stele or kafka", f.To)
	}
	if f.Timeout <= 0 || f.wait < 0 {
		return command.Usagef("--timeout must be positive, and --wait cannot be negative")
	}
	client, d, err := e.Connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	report, err := awaitMigration(cmd.Context(), e, f.wait, func() (migrate.Report, error) {
		return migrate.Assess(cmd.Context(), client, e.ControllerAccess(), report.Obstacles, f.Options)
	})
	if err != nil {
		return d.Explain(err)
	}
	report.Blockers = append(report.Blockers, f.files.Blockers...)
	report.Warnings = append(report.Warnings, f.files.Warnings...)
	report.Safe = report.Safe && len(report.Blockers) == 0
	for _, step := range report.Steps {
		for i, t := range step.Tasks {
			contactsCluster := strings.HasPrefix(t.Command, "stele cluster ") ||
				strings.HasPrefix(t.Command, "stele quorum ")
			if contactsCluster {
				step.Tasks[i].Command = e.WithConnectionFlags(cmd, t.Command)
			}
		}
	}
	if err := showMigration(e, report, allSteps); err != nil {
		return err
	}
	if allSteps && f.To == migrate.Stele && len(report.Steps) > 0 && !cmd.Flags().Changed("config") {
		fmt.Fprintln(e.Err, "note: to check key stores and JVM options, "+
			"run `stele migrate check --config FILE` on each node")
	}
	if len(report.Blockers) > 0 {
		return fmt.Errorf("the migration to %s has %s", f.To.Name(), humanize.Plural(len(report.Blockers), "blocker"))
	}
	if pending := migrationPending(report); pending != nil {
		return fmt.Errorf("do not continue yet: %w", pending)
	}
	return nil
}

// migrationPending returns why the operator must wait, or nil.
func migrationPending(r migrate.Report) error {
	if len(r.Waiting) > 0 {
		return errors.New(humanize.OneLine(r.Waiting[0]))
	}
	return nil
}

// awaitMigration repeats assess until nothing is pending, a blocker appears or wait has passed.
func awaitMigration(
	ctx context.Context, e *command.Env, wait time.Duration, assess func() (migrate.Report, error),
) (report migrate.Report, err error) {
	shown := time.Now()
	for range admin.Attempts(ctx, wait) {
		report, err = assess()
		pending := err
		if err == nil {
			pending = migrationPending(report)
		}
		if pending == nil || len(report.Blockers) > 0 {
			return report, err
		}
		if time.Since(shown) >= command.WaitProgressInterval {
			shown = time.Now()
			fmt.Fprintf(e.Err, "waiting: %s\n", humanize.OneLine(pending.Error()))
		}
	}
	return report, cmp.Or(ctx.Err(), err)
}

func showMigration(e *command.Env, r migrate.Report, allSteps bool) error {
	e.PrintLine("%s", migrationVerdict(r))
	nodes := command.Table{Header: []string{"NODE", "RUNS", "ROLES", "QUORUM"}}
	for _, n := range r.Nodes {
		var roles []string
		vote := "-"
		if n.Broker {
			roles = append(roles, "broker")
		}
		if n.Controller != "" {
			roles, vote = append(roles, "controller"), "no vote"
		}
		if n.Leader {
			vote = "leader"
		} else if n.Voter {
			vote = "voter"
		}
		nodes.Add(n.ID, n.Software, strings.Join(roles, ","), vote)
	}
	if err := e.Show(r, nodes); err != nil {
		return err
	}
	e.PrintLine("")
	showMigrationProblems(e, "BLOCKER", r.Blockers)
	if allSteps {
		showMigrationProblems(e, "WARNING", r.Warnings)
	}
	for _, reason := range r.Waiting {
		e.PrintLine("%-8s  %s", "WAIT", reason)
	}
	// A managed service hides its controllers, so that no step can even be planned.
	hidesQuorum := !slices.ContainsFunc(r.Nodes, func(n migrate.Node) bool { return n.Leader && n.Software != migrate.Unknown })
	allKafka := !slices.ContainsFunc(r.Nodes, func(n migrate.Node) bool { return n.Software == migrate.Stele })
	if r.To == migrate.Stele && allKafka && allSteps && (len(r.Blockers) > 0 || hidesQuorum) {
		e.PrintLine("%-8s  mirror this cluster to a new one, with the same offsets; that needs only read access, "+
			"and Kafka 2.8 or later", "instead")
		e.PrintLine("          $ stele mirror create NAME --source THIS-CLUSTER --bootstrap-server NEW-CLUSTER")
	}
	for i, step := range r.Steps {
		label := fmt.Sprint("step ", i+1)
		if !allSteps {
			label = "next"
		}
		for _, t := range step.Tasks {
			e.PrintLine("%-8s  %s", label, t.Summary)
			e.PrintLine("          $ %s", t.Command)
			label = "then"
		}
		if step.Risk != "" {
			e.PrintLine("%-8s  %s", "risk", step.Risk)
		}
		if !allSteps {
			break
		}
	}
	return nil
}

func migrationVerdict(r migrate.Report) string {
	left := fmt.Sprintf("The migration to %s has %s left", r.To.Name(), humanize.Plural(len(r.Steps), "step"))
	switch {
	case len(r.Blockers) > 0:
		return fmt.Sprintf("The migration to %s has %s.", r.To.Name(), humanize.Plural(len(r.Blockers), "blocker"))
	case !r.Safe:
		return left + "; do not continue yet."
	case len(r.Steps) == 0:
		return fmt.Sprintf("The migration is complete: all nodes run %s and are in sync.", r.To.Name())
	}
	return left + "; the next one is safe now."
}

func showMigrationProblems(e *command.Env, label string, problems []migrate.Problem) {
	for _, p := range problems {
		e.PrintLine("%-8s  %s  [%s]", label, p.Summary, p.Check)
		e.PrintLine("          -> %s", p.Advice)
	}
}
