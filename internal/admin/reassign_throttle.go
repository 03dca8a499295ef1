package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/display"
)

// The settings of a replication throttle (KIP-73): brokers have rates, and topics say for which replicas they hold.
const (
	leaderRateSetting       = "leader.replication.throttled.rate"
	followerRateSetting     = "follower.replication.throttled.rate"
	leaderReplicasSetting   = "leader.replication.throttled.replicas"
	followerReplicasSetting = "follower.replication.throttled.replicas"
)

// Rate is a throttle in bytes a second, 0 for none. As a flag it is written 50MB, 1.5GiB/s, 1000000 or off.
type Rate int64

var rateUnits = map[string]float64{"": 1, "k": 1e3, "m": 1e6, "g": 1e9, "ki": 1 << 10, "mi": 1 << 20, "gi": 1 << 30}

func (r *Rate) Set(text string) error {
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
	*r = Rate(n)
	return nil
}

func (r Rate) Type() string { return "rate" }

func (r Rate) String() string {
	if r == 0 {
		return ""
	}
	return display.Bytes(int64(r)) + "/s"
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
func throttleChanged(responses kadm.AlterConfigsResponses, err error) error {
	if err != nil {
		return WrapError("change the throttle", err)
	}
	for _, a := range responses {
		if a.Err != nil {
			return WrapError("change the throttle of "+a.Name, a.Err, a.ErrMessage)
		}
	}
	return nil
}

// throttle holds the unfinished moves of a plan to its throttle, or frees them if it has none.
func (r *Reassigner) throttle(ctx context.Context, l *Layout, plan Plan) error {
	if plan.Throttle == 0 {
		return r.unthrottle(ctx, l, plan)
	}
	rate := strconv.FormatInt(int64(plan.Throttle), 10)
	if err := r.setRates(ctx, l, plan, Move.brokers, settingTo(leaderRateSetting, rate), settingTo(followerRateSetting, rate)); err != nil {
		return err
	}
	return r.markReplicas(ctx, plan, l.only(plan, moveNotStarted, moveCopying))
}

// halt lets the new replicas of unfinished moves fetch nothing. The leaders' rate stays as it is, so that an old replica
// that falls out of sync during the pause can come back.
func (r *Reassigner) halt(ctx context.Context, l *Layout, plan Plan) error {
	copying := l.only(plan, moveCopying)
	if err := r.markReplicas(ctx, plan, copying); err != nil {
		return err
	}
	return r.setRates(ctx, l, copying, Move.Added, settingTo(followerRateSetting, "0"))
}

// unthrottle frees the replicas of a plan, and removes the rates of its brokers but for those that other moves use.
func (r *Reassigner) unthrottle(ctx context.Context, l *Layout, plan Plan) error {
	if err := r.markReplicas(ctx, plan, Plan{}); err != nil {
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
		r.progress("brokers that other moves use keep their rates, and a pause: `stele partition throttle` on those plans sets them anew")
	}
	idle := func(m Move) []int32 { return except(m.brokers(), busy...) }
	return r.setRates(ctx, l, plan, idle, settingTo(leaderRateSetting, ""), settingTo(followerRateSetting, ""))
}

// setRates changes settings of some brokers of each move. One that is down cannot be asked; the other end of its moves holds
// them to the rate.
func (r *Reassigner) setRates(ctx context.Context, l *Layout, plan Plan, of func(Move) []int32, changes ...kadm.AlterConfig) error {
	var brokers []int32
	for id := range l.brokers {
		if slices.ContainsFunc(plan.Partitions, func(m Move) bool { return slices.Contains(of(m), id) }) {
			brokers = append(brokers, id)
		}
	}
	if len(brokers) == 0 {
		return nil // which kadm would take for the default of all brokers
	}
	return throttleChanged(r.adm.AlterBrokerConfigs(ctx, changes, brokers...))
}

// markReplicas says in the settings of a plan's topics that of its moves these, and no others, are throttled.
func (r *Reassigner) markReplicas(ctx context.Context, plan, throttled Plan) error {
	topics, err := r.adm.DescribeTopicConfigs(ctx, plan.Topics()...)
	if err != nil {
		return WrapError("read the throttled replicas", err)
	}
	for _, topic := range topics {
		if IsUnknownTopic(topic.Err) {
			continue
		}
		if topic.Err != nil {
			return WrapError("read the throttled replicas of "+topic.Name, topic.Err)
		}
		var changes []kadm.AlterConfig
		for name, side := range map[string]func(Move) []int32{
			leaderReplicasSetting: func(m Move) []int32 { return m.Before }, followerReplicasSetting: Move.Added,
		} {
			changes = append(changes, settingTo(name, throttledReplicas(settingOf(topic, name), topic.Name, plan, throttled, side)))
		}
		if err := throttleChanged(r.adm.AlterTopicConfigs(ctx, changes, topic.Name)); err != nil {
			return err
		}
	}
	return nil
}

// throttledReplicas rewrites a topic's list of partition:broker pairs. What it says of partitions outside the plan stays.
func throttledReplicas(list, topic string, plan, throttled Plan, side func(Move) []int32) string {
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

func (r *Reassigner) ChangeRate(ctx context.Context, l *Layout, rate Rate, confirm bool) (*PlanStatus, error) {
	plan := l.InProgress()
	plan.Throttle = rate
	if len(plan.Partitions) == 0 && rate != 0 {
		return nil, errors.New("no reassignment is in progress; `stele partition reassign plan --throttle RATE` throttles a new one from its start")
	}
	if !confirm {
		return new(l.Status(plan)), nil
	}
	if err := r.throttle(ctx, l, plan); err != nil {
		return nil, err
	}
	if rate == 0 { // also what earlier moves have left behind
		none := []kadm.AlterConfig{settingTo(leaderRateSetting, ""), settingTo(followerRateSetting, "")}
		if err := throttleChanged(r.adm.AlterBrokerConfigs(ctx, none, slices.Collect(maps.Keys(l.brokers))...)); err != nil {
			return nil, err
		}
	}
	return new(l.Status(plan)), nil
}

// BrokerRates is a broker's throttle in bytes a second: -1 for none, 0 for a pause.
type BrokerRates struct {
	Broker   int32 `json:"broker"`
	Leader   int64 `json:"leaderRate"`
	Follower int64 `json:"followerRate"`
}

// Rates returns the replication throttle of each running broker.
func (r *Reassigner) Rates(ctx context.Context, l *Layout) ([]BrokerRates, error) {
	ids := slices.Sorted(maps.Keys(l.brokers))
	described, err := r.adm.DescribeBrokerConfigs(ctx, ids...)
	if err != nil {
		return nil, WrapError("read the throttles", err)
	}
	views := []BrokerRates{}
	for _, id := range ids {
		broker, err := described.On(fmt.Sprint(id), func(c *kadm.ResourceConfig) error { return c.Err })
		if err != nil {
			return nil, WrapError(fmt.Sprintf("read the throttle of broker %d", id), err)
		}
		views = append(views, BrokerRates{id, rateOf(broker, leaderRateSetting), rateOf(broker, followerRateSetting)})
	}
	return views, nil
}

// rateOf returns a rate setting in bytes per second, or -1 if it is not set.
func rateOf(broker kadm.ResourceConfig, name string) int64 {
	return parseOr(settingOf(broker, name), -1)
}
