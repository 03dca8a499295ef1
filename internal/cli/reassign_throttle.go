package cli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/twmb/franz-go/pkg/kadm"
)

// The settings of a replication throttle (KIP-73): brokers have rates, and topics say for which replicas they hold.
const (
	leaderRateSetting       = "leader.replication.throttled.rate"
	followerRateSetting     = "follower.replication.throttled.rate"
	leaderReplicasSetting   = "leader.replication.throttled.replicas"
	followerReplicasSetting = "follower.replication.throttled.replicas"
)

// copyRate is a throttle in bytes a second, 0 for none. As a flag it is written 50MB, 1.5GiB/s, 1000000 or off.
type copyRate int64

var rateUnits = map[string]float64{"": 1, "k": 1e3, "m": 1e6, "g": 1e9, "ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30}

func (r *copyRate) Set(text string) error {
	if text == "off" {
		*r = 0
		return nil
	}
	text = strings.TrimSuffix(strings.TrimSuffix(text, "/s"), "B")
	digits := strings.TrimRight(text, "kKMGi")
	n, err := strconv.ParseFloat(strings.TrimSpace(digits), 64)
	n *= rateUnits[strings.ToLower(text[len(digits):])]
	if err != nil || !(n >= 1 && n <= 1e15) {
		return errors.New("write bytes a second, such as 50MB or 1GiB, or off")
	}
	*r = copyRate(n)
	return nil
}

func (r copyRate) Type() string { return "rate" }

func (r copyRate) String() string {
	if r == 0 {
		return ""
	}
	return bytesOf(int64(r)) + "/s"
}

// settingTo sets a value, or removes the setting for "".
func settingTo(name, value string) kadm.AlterConfig {
	if value == "" {
		return kadm.AlterConfig{Op: kadm.DeleteConfig, Name: name}
	}
	return kadm.AlterConfig{Op: kadm.SetConfig, Name: name, Value: &value}
}

// settingOf is the value of a setting, "" if it has none.
func settingOf(resource kadm.ResourceConfig, name string) string {
	for _, c := range resource.Configs {
		if c.Key == name {
			return c.MaybeValue()
		}
	}
	return ""
}

// throttleChanged is the first error of a change of settings.
func throttleChanged(answers kadm.AlterConfigsResponses, err error) error {
	if err != nil {
		return failed("change the throttle", err)
	}
	for _, a := range answers {
		if a.Err != nil {
			return failed("change the throttle of "+a.Name, a.Err, a.ErrMessage)
		}
	}
	return nil
}

// throttle holds the unfinished moves of a plan to its throttle, or frees them if it has none.
func (r *mover) throttle(ctx context.Context, l *layout, plan reassignPlan) error {
	if plan.Throttle == 0 {
		return r.unthrottle(ctx, l, plan)
	}
	rate := strconv.FormatInt(int64(plan.Throttle), 10)
	if err := r.setRates(ctx, l, plan, partitionMove.brokers, settingTo(leaderRateSetting, rate), settingTo(followerRateSetting, rate)); err != nil {
		return err
	}
	return r.markReplicas(ctx, plan, l.only(plan, moveNotStarted, moveCopying))
}

// halt lets the new replicas of unfinished moves fetch nothing. The leaders' rate stays as it is, so that an old replica
// that falls out of sync during the pause can come back.
func (r *mover) halt(ctx context.Context, l *layout, plan reassignPlan) error {
	copying := l.only(plan, moveCopying)
	if err := r.markReplicas(ctx, plan, copying); err != nil {
		return err
	}
	return r.setRates(ctx, l, copying, partitionMove.added, settingTo(followerRateSetting, "0"))
}

// unthrottle frees the replicas of a plan, and removes the rates of its brokers but for those that other moves use.
func (r *mover) unthrottle(ctx context.Context, l *layout, plan reassignPlan) error {
	if err := r.markReplicas(ctx, plan, reassignPlan{}); err != nil {
		return err
	}
	others := maps.Clone(l.moving)
	for _, m := range plan.Partitions {
		delete(others, m.id())
	}
	var busy []int32
	for _, m := range others {
		busy = append(busy, except(m.brokers(), busy...)...)
	}
	if len(busy) > 0 {
		r.say("brokers that other moves use keep their rates, and a pause: `stele partition throttle` on those plans sets them anew")
	}
	idle := func(m partitionMove) []int32 { return except(m.brokers(), busy...) }
	return r.setRates(ctx, l, plan, idle, settingTo(leaderRateSetting, ""), settingTo(followerRateSetting, ""))
}

// setRates changes settings of some brokers of each move. One that is down cannot be asked; the other end of its moves holds
// them to the rate.
func (r *mover) setRates(ctx context.Context, l *layout, plan reassignPlan, of func(partitionMove) []int32, changes ...kadm.AlterConfig) error {
	var brokers []int32
	for id := range l.brokers {
		if slices.ContainsFunc(plan.Partitions, func(m partitionMove) bool { return slices.Contains(of(m), id) }) {
			brokers = append(brokers, id)
		}
	}
	if len(brokers) == 0 {
		return nil // which kadm would take for the default of all brokers
	}
	return throttleChanged(r.admin.AlterBrokerConfigs(ctx, changes, brokers...))
}

// markReplicas says in the settings of a plan's topics that of its moves these, and no others, are throttled.
func (r *mover) markReplicas(ctx context.Context, plan, throttled reassignPlan) error {
	topics, err := r.admin.DescribeTopicConfigs(ctx, plan.topics()...)
	if err != nil {
		return failed("read the throttled replicas", err)
	}
	for _, topic := range topics {
		if isNotThere(topic.Err) {
			continue
		}
		if topic.Err != nil {
			return failed("read the throttled replicas of "+topic.Name, topic.Err)
		}
		var changes []kadm.AlterConfig
		for name, side := range map[string]func(partitionMove) []int32{
			leaderReplicasSetting: func(m partitionMove) []int32 { return m.Before }, followerReplicasSetting: partitionMove.added,
		} {
			changes = append(changes, settingTo(name, throttledReplicas(settingOf(topic, name), topic.Name, plan, throttled, side)))
		}
		if err := throttleChanged(r.admin.AlterTopicConfigs(ctx, changes, topic.Name)); err != nil {
			return err
		}
	}
	return nil
}

// throttledReplicas rewrites a topic's list of partition:broker pairs. What it says of partitions outside the plan stays.
func throttledReplicas(list, topic string, plan, throttled reassignPlan, side func(partitionMove) []int32) string {
	if list == "*" {
		return list
	}
	planned := map[string]bool{}
	for _, m := range plan.Partitions {
		if m.Topic == topic {
			planned[fmt.Sprint(m.Partition)] = true
		}
	}
	pairs := slices.DeleteFunc(strings.Fields(strings.ReplaceAll(list, ",", " ")), func(pair string) bool {
		partition, _, _ := strings.Cut(pair, ":")
		return planned[partition]
	})
	for _, m := range throttled.Partitions {
		if m.Topic == topic {
			for _, id := range side(m) {
				pairs = append(pairs, fmt.Sprintf("%d:%d", m.Partition, id))
			}
		}
	}
	return strings.Join(pairs, ",")
}

func newPartitionThrottle(e *env) *cobra.Command {
	var confirm bool
	cmd := &cobra.Command{
		Use:   "throttle [RATE]",
		Short: "Show or change how fast the reassignments in progress may copy",
		Long: `Show or change how fast the reassignments in progress may copy.

Without RATE it shows each broker's rates. With RATE, in bytes a second for each broker, it shows what is left
to copy and how long that would take; --execute sets it, which also ends a pause. "off" removes the rates of
all brokers. Replicas that are in sync are never held back, but what they copy counts towards the rate.`,
		Example: `  stele partition throttle
  stele partition throttle 200MB
  stele partition throttle 200MB --execute
  stele partition throttle off --execute`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cobra.FixedCompletions([]string{"off"}, cobra.ShellCompDirectiveNoFileComp),
		RunE: func(cmd *cobra.Command, args []string) error {
			var rate copyRate
			if len(args) == 0 && confirm {
				return usagef("partition throttle --execute: give the rate, such as 50MB, or off")
			}
			if len(args) == 1 {
				if err := rate.Set(args[0]); err != nil {
					return usagef("partition throttle %s: %w", args[0], err)
				}
			}
			return e.withMover(cmd, func(ctx context.Context, r *mover) error {
				l, err := readLayout(ctx, r.client, nil)
				switch {
				case err != nil:
					return err
				case len(args) == 0:
					return r.showRates(ctx, l)
				}
				return r.changeRate(ctx, l, rate, confirm)
			})
		},
	}
	cmd.Flags().BoolVar(&confirm, "execute", false, "do it; without this the plan is only shown")
	return cmd
}

func (r *mover) changeRate(ctx context.Context, l *layout, rate copyRate, confirm bool) error {
	plan := l.inProgress()
	plan.Throttle = rate
	if len(plan.Partitions) == 0 && rate != 0 {
		return errors.New("no reassignment is in progress; `stele partition reassign plan --throttle RATE` throttles a new one from its start")
	}
	if !confirm {
		defer r.say("nothing was changed; add --execute to do it")
		return r.showPlan(l.view(plan))
	}
	if err := r.throttle(ctx, l, plan); err != nil {
		return err
	}
	if rate == 0 { // also what earlier moves have left behind
		none := []kadm.AlterConfig{settingTo(leaderRateSetting, ""), settingTo(followerRateSetting, "")}
		if err := throttleChanged(r.admin.AlterBrokerConfigs(ctx, none, slices.Collect(maps.Keys(l.brokers))...)); err != nil {
			return err
		}
	}
	defer r.say("the throttle is changed")
	return r.showPlan(l.view(plan))
}

// ratesView is a broker's throttle in bytes a second: -1 for none, 0 for a pause.
type ratesView struct {
	Broker   int32 `json:"broker"`
	Leader   int64 `json:"leaderRate"`
	Follower int64 `json:"followerRate"`
}

func (r *mover) showRates(ctx context.Context, l *layout) error {
	ids := slices.Sorted(maps.Keys(l.brokers))
	described, err := r.admin.DescribeBrokerConfigs(ctx, ids...)
	if err != nil {
		return failed("read the throttles", err)
	}
	views, t := []ratesView{}, table{header: []string{"BROKER", "LEADER RATE", "FOLLOWER RATE"}}
	for _, id := range ids {
		broker, err := described.On(fmt.Sprint(id), func(c *kadm.ResourceConfig) error { return c.Err })
		if err != nil {
			return failed(fmt.Sprintf("read the throttle of broker %d", id), err)
		}
		leader, leaderText := rateOf(broker, leaderRateSetting)
		follower, followerText := rateOf(broker, followerRateSetting)
		views = append(views, ratesView{id, leader, follower})
		t.add(id, leaderText, followerText)
	}
	return r.show(views, t)
}

// rateOf is one of a broker's rates, for scripts and for people.
func rateOf(broker kadm.ResourceConfig, name string) (int64, string) {
	switch rate, err := strconv.ParseInt(settingOf(broker, name), 10, 64); {
	case err != nil:
		return -1, "-"
	case rate == 0:
		return 0, "paused"
	default:
		return rate, copyRate(rate).String()
	}
}
