package partitions

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

func newPartitionReassign(e *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reassign",
		Short: "Move replicas between brokers: plan, execute, pause, cancel, undo, verify",
		Long: `Move replicas between brokers without interrupting clients.

plan lists the moves with their size and estimated duration, and saves them to a file for the
other commands. The reassignment runs in the cluster and continues if a command is interrupted.
Every command can be repeated safely.`,
		Example: `  stele partition reassign plan --drain 3 --throttle 50MB --save drain.json
  stele partition reassign execute drain.json`,
	}
	cmd.AddCommand(newReassignPlanCommand(e), newReassignList(e),
		newReassignRun(e, "execute", "Start or resume a plan, show its progress, and remove its throttle at the end",
			(*reassign.Reassigner).Execute),
		newReassignRun(e, "undo", "Restore the original replicas of every partition in a plan",
			(*reassign.Reassigner).Undo),
		newReassignStep(e, "pause", "Pause replication for a plan; execute resumes it",
			"paused; the command that started it, execute or undo, resumes it", (*reassign.Reassigner).Pause),
		newReassignStep(e, "cancel", "Cancel the unfinished moves of a plan",
			"cancelled; partitions that were done stay where they are", (*reassign.Reassigner).Cancel),
		newReassignStep(e, "verify", "Check that a plan is done (exit status 1 if not), and then remove its throttle",
			planDone, (*reassign.Reassigner).Verify))
	return cmd
}

// WithReassigner runs work without a timeout, because a reassignment can take days.
func WithReassigner(e *command.Env, cmd *cobra.Command, work func(context.Context, *reassign.Reassigner) error) error {
	return e.WithClient(cmd, command.Unlimited, func(ctx context.Context, client *kgo.Client) error {
		return work(ctx, reassign.New(client, func(line string) { fmt.Fprintln(e.Err, line) }))
	})
}

func newReassignPlanCommand(e *command.Env) *cobra.Command {
	var goal reassign.PlacementGoal
	var throttle reassign.Rate
	var from, save string
	cmd := &cobra.Command{
		Use:   "plan [TOPIC...]",
		Short: "Compute a reassignment and estimate its size and duration",
		Long: `Compute a reassignment and show its size, effect on each broker and duration. Nothing is changed.

Without arguments the plan covers all topics, including internal ones. --drain, --balance and
--replication-factor can be combined. A new replica goes to the least loaded broker in the rack
with the fewest replicas of its partition. --balance spreads each partition over the racks, and
evens out each topic's replicas and preferred leaders, and then bytes.`,
		Example: `  stele partition reassign plan --drain 3 --throttle 50MB --save drain.json
  stele partition reassign plan --balance
  stele partition reassign plan orders --replication-factor 3 --save orders.json
  stele partition reassign plan --reassignment-json-file kafka.json --save plan.json`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, topics []string) error {
			switch hasGoal := len(goal.Drain) > 0 || goal.Balance || goal.Factor != 0; {
			case goal.Factor < 1 && cmd.Flags().Changed("replication-factor"):
				return command.Usagef("--replication-factor %d: a partition needs at least one replica", goal.Factor)
			case from != "" && (hasGoal || len(topics) > 0):
				return command.Usagef("--reassignment-json-file cannot be combined with topics or another goal")
			case from == "" && !hasGoal:
				return command.Usagef("partition reassign plan: a goal is required: --drain BROKER, --balance, " +
					"--replication-factor N or --reassignment-json-file FILE")
			}
			propose := func(l *reassign.Layout) ([]reassign.Move, error) { return l.PlaceTopics(topics, goal) }
			newPlan := reassign.NewPlan
			if from != "" {
				newPlan = reassign.NewAssignment
				given, err := readReassignPlan(from)
				if err != nil {
					return err
				}
				topics, throttle = given.Topics(), cmp.Or(throttle, given.Throttle)
				propose = func(l *reassign.Layout) ([]reassign.Move, error) { return l.Locate(given.Partitions) }
			}
			return WithReassigner(e, cmd, func(ctx context.Context, r *reassign.Reassigner) error {
				l, err := r.Layout(ctx, topics)
				if err != nil {
					return err
				}
				moves, err := propose(l)
				if err != nil {
					return err
				}
				return offerPlan(e, l, newPlan(moves, throttle), save)
			})
		},
	}
	flags := cmd.Flags()
	flags.Int32SliceVar(&goal.Drain, "drain", nil, "move all replicas off these `brokers`, comma separated")
	flags.BoolVar(&goal.Balance, "balance", false,
		"even out the replicas, preferred leaders and bytes of the brokers")
	flags.IntVar(&goal.Factor, "replication-factor", 0, "give each partition this many replicas")
	flags.StringVar(&from, "reassignment-json-file", "",
		"take the replicas from a `file` of kafka-reassign-partitions.sh")
	flags.Var(&throttle, "throttle", "replication limit per broker in bytes per second, such as 50MB")
	flags.StringVar(&save, "save", "", "write the plan to this new `file`, for execute")
	return e.VerboseFlag(cmd)
}

// offerPlan shows a new plan, and saves it if there is a path.
func offerPlan(e *command.Env, l *reassign.Layout, plan reassign.Plan, path string) error {
	if err := l.CheckIdle(plan); err != nil {
		return err
	}
	next := "add --save FILE to keep this plan for `stele partition reassign execute`"
	if path != "" {
		if err := savePlan(plan, path); err != nil {
			return err
		}
		next = "to start: stele partition reassign execute " + path
	}
	err := showPlan(e, l.Status(plan))
	if len(plan.Partitions) > 0 {
		e.PrintLine("nothing was changed; %s", next)
	}
	return err
}

func newReassignList(e *command.Env) *cobra.Command {
	return e.VerboseFlag(&cobra.Command{
		Use:               "list",
		Short:             "List all reassignments in progress",
		Example:           "  stele partition reassign list",
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return WithReassigner(e, cmd, func(ctx context.Context, r *reassign.Reassigner) error {
				l, err := r.Layout(ctx, nil)
				if err != nil {
					return err
				}
				for _, m := range l.InProgress().Partitions {
					if l.Size(m) < 0 {
						e.Incomplete(fmt.Errorf("the progress of %s is unknown: no leader reported its size", m))
					}
				}
				return showProgress(e, l.Status(l.InProgress()))
			})
		},
	})
}

// planStep is a Reassigner operation on a saved plan.
type planStep func(*reassign.Reassigner, context.Context, *reassign.Layout, reassign.Plan) (*reassign.PlanStatus, error)

const planDone = "done: all partitions match the plan, new replicas are in sync, and the throttle is removed"

func newReassignStep(e *command.Env, name, short, success string, step planStep) *cobra.Command {
	return e.VerboseFlag(&cobra.Command{
		Use:               name + " PLAN",
		Short:             short,
		Example:           "  stele partition reassign " + name + " drain.json",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cobra.FixedCompletions([]string{"json"}, cobra.ShellCompDirectiveFilterFileExt),
		RunE: func(cmd *cobra.Command, args []string) error {
			plan, err := readReassignPlan(args[0])
			if err != nil {
				return err
			}
			if slices.ContainsFunc(plan.Partitions, func(m reassign.Move) bool { return len(m.Before) == 0 }) {
				return command.Usagef("%s lacks the original replicas: convert it with "+
					"`stele partition reassign plan --reassignment-json-file %[1]s --save FILE`", args[0])
			}
			return WithReassigner(e, cmd, func(ctx context.Context, r *reassign.Reassigner) error {
				l, err := r.Layout(ctx, plan.Topics())
				if err != nil {
					return err
				}
				status, err := step(r, ctx, l, plan)
				if status != nil {
					err = errors.Join(showProgress(e, *status), err)
				}
				if err == nil && r.NoWait {
					e.PrintLine(
						"started; run this again without --no-wait to wait for completion and remove the throttle")
				} else if err == nil {
					e.PrintLine("%s", success)
				}
				return err
			})
		},
	})
}

// newReassignRun is newReassignStep with the flags --throttle and --no-wait.
func newReassignRun(e *command.Env, name, short string, step planStep) *cobra.Command {
	var throttle reassign.Rate
	var noWait bool
	var cmd *cobra.Command
	cmd = newReassignStep(e, name, short, planDone,
		func(r *reassign.Reassigner, ctx context.Context, l *reassign.Layout, plan reassign.Plan) (*reassign.PlanStatus, error) {
			if cmd.Flags().Changed("throttle") {
				plan.Throttle = throttle
			}
			r.NoWait = noWait
			return step(r, ctx, l, plan)
		})
	cmd.Flags().Var(&throttle, "throttle", "override the plan's throttle: bytes per second, such as 50MB, or off")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return when the moves have started")
	return cmd
}

func readReassignPlan(path string) (reassign.Plan, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return reassign.Plan{}, command.Usagef("read the plan: %w", err)
	}
	plan, err := reassign.ParsePlan(text)
	if err != nil {
		return plan, command.Usagef("%s is not a reassignment plan: %w", path, err)
	}
	return plan, nil
}

// savePlan never overwrites a file: an earlier plan is the only record of how to undo it.
func savePlan(p reassign.Plan, path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if errors.Is(err, os.ErrExist) {
		return fmt.Errorf(
			"%s exists, and may be needed to undo an earlier plan: remove it, or --save under another name", path)
	}
	if err != nil {
		return fmt.Errorf("save the plan: %w", err)
	}
	encoder := json.NewEncoder(file)
	encoder.SetIndent("", "  ")
	return errors.Join(encoder.Encode(p), file.Close())
}

// showProgress prints how far the moves of a plan have come.
func showProgress(e *command.Env, v reassign.PlanStatus) error {
	if e.Output == "json" {
		return e.JSON(v)
	}
	if len(v.Partitions) == 0 {
		e.PrintLine("No partition is being moved.")
		return nil
	}
	e.PrintLine("%d of %s finished, with %s left to copy.", v.Done,
		humanize.Plural(len(v.Partitions), "move")+humanize.Agree(v.Done, " has", " have"), humanize.Bytes(v.ToCopy))
	return ShowMoves(e, v)
}

// ShowMoves prints the partitions of a plan with their states, and its warnings.
func ShowMoves(e *command.Env, v reassign.PlanStatus) (err error) {
	t := command.Table{Header: []string{"PARTITION", "FROM", "TO", "SIZE", "TO COPY", "STATE"}}
	var findings []command.PartitionFinding
	for _, m := range v.Partitions {
		t.Add(m.String(), humanize.IDs(m.Before), humanize.IDs(m.Replicas), humanize.Bytes(m.Size),
			humanize.Bytes(m.ToCopy), m.State)
		findings = append(findings, command.PartitionFinding{
			Topic: m.Topic, Partition: m.Partition, Text: string(m.State),
		})
	}
	if e.ListsAll(len(v.Partitions)) {
		err = e.Show(nil, t)
	} else {
		e.PrintFindings(findings)
		e.PrintVerboseHint()
	}
	// The warnings about single partitions come first, and must not crowd out those about brokers.
	var warnings []string
	for _, warning := range slices.Backward(v.Warnings) {
		warnings = append(warnings, "warning: "+warning)
	}
	e.PrintFirstLines(warnings)
	return err
}

// showPlan prints the estimate, the moves, and their effect on each broker.
func showPlan(e *command.Env, v reassign.PlanStatus) error {
	if e.Output == "json" {
		return e.JSON(v)
	}
	if len(v.Partitions) == 0 {
		e.PrintLine("nothing has to move")
		return nil
	}
	e.PrintLine("%s to move, %s to copy; %s.", humanize.Plural(len(v.Partitions), "partition"),
		humanize.Bytes(v.ToCopy), v.Estimate())
	if err := ShowMoves(e, v); err != nil {
		return err
	}
	change := func(before, after any) string { return fmt.Sprintf("%v -> %v", before, after) }
	t := command.Table{Header: []string{"BROKER", "REPLICAS", "LEADERS", "SIZE", "RECEIVES", "SENDS"}}
	for _, b := range v.Brokers {
		t.Add(b.Broker, change(b.Before.Replicas, b.After.Replicas), change(b.Before.Leaders, b.After.Leaders),
			change(humanize.Bytes(b.Before.Bytes), humanize.Bytes(b.After.Bytes)), humanize.Bytes(b.Receives),
			humanize.Bytes(b.Sends))
	}
	e.PrintLine("")
	return e.Show(nil, t)
}
