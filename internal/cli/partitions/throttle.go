package partitions

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

func newPartitionThrottle(e *command.Env) *cobra.Command {
	confirm := &command.Confirmation{Question: "Change the throttle?"}
	cmd := &cobra.Command{
		Use:   "throttle [RATE]",
		Short: "Show or change the throttle of reassignments in progress",
		Long: `Show or change the throttle of reassignments in progress.

Without RATE, show each broker's rates. With RATE (bytes per second per broker), apply the rate and
end any pause; the preview has the remaining bytes and the estimated time. "off" removes the rates
from all brokers. In-sync replicas are never throttled, but their traffic counts toward the rate.`,
		Example: `  stele partition throttle
  stele partition throttle 200MB
  stele partition throttle 200MB --execute
  stele partition throttle off --execute`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cobra.FixedCompletions([]string{"off"}, cobra.ShellCompDirectiveNoFileComp),
		RunE: func(cmd *cobra.Command, args []string) error {
			var rate reassign.Rate
			if len(args) == 0 && confirm.Yes {
				return command.Usagef("partition throttle: give the rate, such as 50MB, or off")
			}
			if len(args) == 1 {
				if err := rate.Set(args[0]); err != nil {
					return command.Usagef("partition throttle %s: %w", args[0], err)
				}
			}
			return WithReassigner(e, cmd, func(ctx context.Context, r *reassign.Reassigner) error {
				l, err := r.Layout(ctx, nil)
				switch {
				case err != nil:
					return err
				case len(args) == 0:
					confirm.NothingToDo = true
					return showRates(ctx, e, r, l)
				}
				status, err := r.ChangeRate(ctx, l, rate, !confirm.Previewing)
				if err != nil {
					return err
				}
				err = showPlan(e, *status)
				if confirm.Previewing {
					e.PrintLine("nothing was changed")
				} else {
					e.PrintLine("the throttle is changed")
				}
				return err
			})
		},
	}
	return e.Destructive(e.VerboseFlag(cmd), confirm)
}

func showRates(ctx context.Context, e *command.Env, r *reassign.Reassigner, l *reassign.Layout) error {
	rates, err := r.Rates(ctx, l)
	if err != nil {
		return err
	}
	text := func(rate int64) string {
		if rate < 0 {
			return "unlimited"
		}
		return cmp.Or(reassign.Rate(rate).String(), "paused")
	}
	limited := command.Count(rates, func(b reassign.BrokerRates) bool { return b.Leader >= 0 || b.Follower >= 0 })
	if limited == 0 {
		e.PrintLine("No broker limits the speed at which it copies the partitions that move.")
	} else {
		e.PrintLine("Partitions that move are copied at a limited speed on %s.", humanize.Plural(limited, "broker"))
	}
	t := command.Table{Header: []string{"BROKER", "SENDS UP TO", "RECEIVES UP TO"}}
	for _, b := range rates {
		t.Add(b.Broker, text(b.Leader), text(b.Follower))
	}
	return e.Show(rates, t)
}
