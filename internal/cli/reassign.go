package cli

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/kafka"
)

func newPartitionReassign(e *env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "reassign",
		Short: "Move replicas between brokers: plan, execute, pause, cancel, undo, verify",
		Long: `Move replicas between brokers while clients go on working.

A plan says what moves, how many bytes that is and how long it takes, and changes nothing. It is saved to a
file, which the other commands take. The cluster does the copying: it goes on when a command is interrupted,
and every command can be repeated.`,
		Example: `  stele partition reassign plan --drain 3 --throttle 50MB --save drain.json
  stele partition reassign execute drain.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newReassignPlanCommand(e), newReassignList(e),
		newReassignRun(e, "execute", "Start or resume a plan, show its progress, and remove its throttle at the end", (*mover).execute),
		newReassignRun(e, "undo", "Move every partition of a plan back to where it was, finished or not", (*mover).undo),
		newReassignStep(e, "pause", "Stop copying and keep what is copied; execute resumes", (*mover).pause),
		newReassignStep(e, "cancel", "Give up the moves that are not finished; finished ones stay", (*mover).cancel),
		newReassignStep(e, "verify", "Check that a plan is done (exit status 1 if not), and then remove its throttle", (*mover).verify))
	return cmd
}

// withMover runs work without a time limit of its own: a move may take days.
func (e *env) withMover(cmd *cobra.Command, work func(context.Context, *mover) error) error {
	client, d, err := e.connect(cmd.Flags())
	if err != nil {
		return err
	}
	defer client.Close()
	r := &mover{env: e, client: client, admin: kadm.NewClient(client)}
	// Only the first request tells of a wrong address. Later, a broker that is down may be the very reason for the move.
	if err := client.Ping(cmd.Context()); err != nil {
		return d.explain(err)
	}
	return work(cmd.Context(), r)
}

func newReassignPlanCommand(e *env) *cobra.Command {
	var goal placementGoal
	var throttle copyRate
	var from, save string
	cmd := &cobra.Command{
		Use:   "plan [TOPIC...]",
		Short: "Show what has to move, its bytes, the effect on each broker and the time; change nothing",
		Long: `Show what has to move, its bytes, the effect on each broker and the time. Nothing is changed.

Without topics the plan is for all, internal ones too. --drain, --balance and --replication-factor can be
combined. A new replica goes to the rack with the fewest of its partition, and there to the emptiest broker.`,
		Example: `  stele partition reassign plan --drain 3 --throttle 50MB --save drain.json
  stele partition reassign plan --balance
  stele partition reassign plan orders --replication-factor 3 --save orders.json
  stele partition reassign plan --reassignment-json-file kafka.json --save plan.json`,
		Args: cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, topics []string) error {
			switch hasGoal := len(goal.drain) > 0 || goal.balance || goal.factor != 0; {
			case goal.factor < 1 && cmd.Flags().Changed("replication-factor"):
				return usagef("--replication-factor %d: a partition needs at least one replica", goal.factor)
			case from != "" && (hasGoal || len(topics) > 0):
				return usagef("--reassignment-json-file says where everything goes: give no topics and no other goal with it")
			case from == "" && !hasGoal:
				return usagef("partition reassign plan: say what you want: --drain BROKER, --balance, --replication-factor N or --reassignment-json-file FILE")
			}
			propose := func(l *layout) ([]partitionMove, error) { return l.placeTopics(topics, goal) }
			if from != "" {
				given, err := readReassignPlan(from)
				if err != nil {
					return err
				}
				topics, throttle = given.topics(), cmp.Or(throttle, given.Throttle)
				propose = func(l *layout) ([]partitionMove, error) { return l.locate(given.Partitions) }
			}
			return e.withMover(cmd, func(ctx context.Context, r *mover) error {
				l, err := readLayout(ctx, r.client, topics)
				if err != nil {
					return err
				}
				moves, err := propose(l)
				if err != nil {
					return err
				}
				return e.offerPlan(l, newReassignPlan(moves, throttle), save)
			})
		},
	}
	flags := cmd.Flags()
	flags.Int32SliceVar(&goal.drain, "drain", nil, "move all replicas off these `brokers`, comma separated")
	flags.BoolVar(&goal.balance, "balance", false, "even out the number of replicas and of preferred leaders on each broker")
	flags.IntVar(&goal.factor, "replication-factor", 0, "give each partition this many replicas")
	flags.StringVar(&from, "reassignment-json-file", "", "take the replicas from a `file` of kafka-reassign-partitions.sh")
	flags.Var(&throttle, "throttle", "bytes a second that each broker may send and receive for the moves, such as 50MB")
	flags.StringVar(&save, "save", "", "write the plan to this new `file`, for execute")
	return cmd
}

// placeTopics is place, after a look for names that are mistyped.
func (l *layout) placeTopics(topics []string, goal placementGoal) ([]partitionMove, error) {
	for _, topic := range topics {
		if _, ok := l.partitions[kafka.TopicPartition{Topic: topic, Partition: 0}]; !ok {
			return nil, fmt.Errorf("there is no topic %s; `stele topic list` shows those that exist", topic)
		}
	}
	holders := l.shares(reassignPlan{})
	for _, id := range goal.drain {
		if _, running := l.brokers[id]; !running && holders[id] == nil {
			return nil, fmt.Errorf("broker %d is not running and has no replicas to drain; `stele cluster describe` lists the brokers", id)
		}
	}
	return l.place(goal)
}

// locate fills in where the partitions are now.
func (l *layout) locate(moves []partitionMove) ([]partitionMove, error) {
	for i, m := range moves {
		p, ok := l.partitions[m.id()]
		if !ok {
			return nil, fmt.Errorf("there is no partition %s; `stele topic describe %s` shows those that exist", m, m.Topic)
		}
		moves[i].Before = p.replicas
	}
	return moves, nil
}

// offerPlan shows a new plan, and saves it if there is a path.
func (e *env) offerPlan(l *layout, plan reassignPlan, path string) error {
	for _, m := range plan.Partitions {
		if _, ok := l.moving[m.id()]; ok {
			return fmt.Errorf("%s is being reassigned: wait for that or cancel it; `stele partition reassign list` shows how far it is", m)
		}
	}
	next := "add --save FILE to keep this plan for `stele partition reassign execute`"
	if path != "" {
		if err := plan.save(path); err != nil {
			return err
		}
		next = "to start: stele partition reassign execute " + path
	}
	err := e.showPlan(l.view(plan))
	if len(plan.Partitions) > 0 {
		e.say("nothing was changed; %s", next)
	}
	return err
}

// inProgress is all reassignments in progress as a plan, whoever started them.
func (l *layout) inProgress() reassignPlan {
	return reassignPlan{Partitions: slices.SortedFunc(maps.Values(l.moving), compareMoves)}
}

func newReassignList(e *env) *cobra.Command {
	return &cobra.Command{
		Use:               "list",
		Short:             "Show all reassignments in progress, whoever started them",
		Example:           "  stele partition reassign list",
		Args:              cobra.NoArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return e.withMover(cmd, func(ctx context.Context, r *mover) error {
				l, err := readLayout(ctx, r.client, nil)
				if err != nil {
					return err
				}
				for _, m := range l.inProgress().Partitions {
					if l.size(m) < 0 {
						e.incomplete(fmt.Errorf("the progress of %s is unknown: no leader reported its size", m))
					}
				}
				return e.showMoves(l.view(l.inProgress()))
			})
		},
	}
}

// planStep does something about a saved plan, in a cluster that has the layout.
type planStep func(*mover, context.Context, *layout, reassignPlan) error

func newReassignStep(e *env, name, short string, step planStep) *cobra.Command {
	return &cobra.Command{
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
			if slices.ContainsFunc(plan.Partitions, func(m partitionMove) bool { return len(m.Before) == 0 }) {
				return usagef("%s does not say where the partitions were before: make a plan of it with `stele partition reassign plan --reassignment-json-file %[1]s --save FILE`", args[0])
			}
			return e.withMover(cmd, func(ctx context.Context, r *mover) error {
				l, err := readLayout(ctx, r.client, plan.topics())
				if err != nil {
					return err
				}
				return step(r, ctx, l, plan)
			})
		},
	}
}

// newReassignRun is a step that copies data.
func newReassignRun(e *env, name, short string, step planStep) *cobra.Command {
	var throttle copyRate
	var noWait bool
	var cmd *cobra.Command
	cmd = newReassignStep(e, name, short, func(r *mover, ctx context.Context, l *layout, plan reassignPlan) error {
		if cmd.Flags().Changed("throttle") {
			plan.Throttle = throttle
		}
		r.noWait = noWait
		return step(r, ctx, l, plan)
	})
	cmd.Flags().Var(&throttle, "throttle", "bytes a second for each broker instead of the plan's, such as 50MB, or off")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "return when the moves have started")
	return cmd
}
