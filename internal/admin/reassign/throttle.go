package reassign

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Replication throttle settings (KIP-73). Rates are broker configs; replica lists are topic configs.
const (
	leaderRateSetting       = "leader.replication.throttled.rate"
	followerRateSetting     = "follower.replication.throttled.rate"
	leaderReplicasSetting   = "leader.replication.throttled.replicas"
	followerReplicasSetting = "follower.replication.throttled.replicas"
)

// Rate is a throttle in bytes per second; 0 means none. It can be used as a flag value.
type Rate int64

// Set parses a rate from 1 to 1e15 bytes per second, such as 50MB, 1.5GiB/s or 1000000, or "off".
func (r *Rate) Set(text string) error {
	if text == "off" {
		*r = 0
		return nil
	}
	n, err := humanize.ParseBytes(strings.TrimSuffix(text, "/s"))
	if err != nil || n < 1 || n > 1e15 {
		return errors.New("expected bytes per second, such as 50MB or 1GiB, or off")
	}
	*r = Rate(n)
	return nil
}

// Type returns the name of the value in flag help.
func (r Rate) Type() string { return "rate" }

// String formats the rate, or returns "" for 0.
func (r Rate) String() string {
	if r == 0 {
		return ""
	}
	return humanize.Bytes(int64(r)) + "/s"
}

// settingTo returns a change that sets a config, or deletes it if value is empty.
func settingTo(name, value string) kadm.AlterConfig {
	if value == "" {
		return kadm.AlterConfig{Op: kadm.DeleteConfig, Name: name}
	}
	return kadm.AlterConfig{Op: kadm.SetConfig, Name: name, Value: &value}
}

// settingOf returns the value of a config, or "" if it is not set.
func settingOf(resource kadm.ResourceConfig, name string) string {
	for _, c := range resource.Configs {
		if c.Key == name {
			return c.MaybeValue()
		}
	}
	return ""
}

// throttleChanged returns the first error in the result of a config change.
func throttleChanged(responses kadm.AlterConfigsResponses, err error) error {
	if err != nil {
		return admin.WrapError("change the throttle", err)
	}
	for _, a := range responses {
		if a.Err != nil {
			return admin.WrapError("change the throttle of "+a.Name, a.Err, a.ErrMessage)
		}
	}
	return nil
}

// throttle applies the plan's throttle to its unfinished moves, or removes the throttle if the plan has none.
func (r *Reassigner) throttle(ctx context.Context, l *Layout, plan Plan) error {
	if plan.Throttle == 0 {
		return r.unthrottle(ctx, l, plan)
	}
	rate := strconv.FormatInt(int64(plan.Throttle), 10)
	if err := r.setRates(ctx, l, plan, Move.brokers, settingTo(leaderRateSetting, rate),
		settingTo(followerRateSetting, rate)); err != nil {
		return err
	}
	return r.markReplicas(ctx, plan, l.only(plan, moveNotStarted, moveCopying))
}

// halt sets the follower rate of the new replicas to 0. The leader rate is unchanged, so that an existing replica that
// leaves the ISR during the pause can catch up.
func (r *Reassigner) halt(ctx context.Context, l *Layout, plan Plan) error {
	copying := l.only(plan, moveCopying)
	if err := r.markReplicas(ctx, plan, copying); err != nil {
		return err
	}
	return r.setRates(ctx, l, copying, Move.Added, settingTo(followerRateSetting, "0"))
}

// unthrottle removes the plan's throttled replicas, and the rates of its brokers unless other moves use them.
func (r *Reassigner) unthrottle(ctx context.Context, l *Layout, plan Plan) error {
	if err := r.markReplicas(ctx, plan, Plan{}); err != nil {
		return err
	}
	others := maps.Clone(l.moving)
	for _, m := range plan.Partitions {
		delete(others, m.id())
	}
	if len(others) > 0 {
		// The balancer's moves use no such rate, and nothing would remove it after them. Kafka has no balancer to ask.
		status, _ := brokers.DescribeBalancer(ctx, r.client)
		for _, m := range status.Moves {
			if m.Reason != extension.MoveByRequest {
				delete(others, kafka.TopicPartition{Topic: m.Topic, Partition: m.Partition})
			}
		}
	}
	var busy []int32
	for _, m := range others {
		busy = append(busy, except(m.brokers(), busy...)...)
	}
	if len(busy) > 0 {
		r.progress(
			"note: brokers used by other moves keep their throttle or pause; change it with `stele partition throttle`")
	}
	idle := func(m Move) []int32 { return except(m.brokers(), busy...) }
	return r.setRates(ctx, l, plan, idle, settingTo(leaderRateSetting, ""), settingTo(followerRateSetting, ""))
}

// setRates applies changes to the running brokers that the function of selects. Moves involving a stopped broker are
// still throttled at their other end.
func (r *Reassigner) setRates(
	ctx context.Context, l *Layout, plan Plan, of func(Move) []int32, changes ...kadm.AlterConfig,
) error {
	var brokers []int32
	for id := range l.brokers {
		if slices.ContainsFunc(plan.Partitions, func(m Move) bool { return slices.Contains(of(m), id) }) {
			brokers = append(brokers, id)
		}
	}
	return r.alterRunningBrokers(ctx, brokers, changes)
}

// alterRunningBrokers changes the settings of those brokers that are still running. A broker's settings can be changed only
// through that broker, and a killed broker stays in the metadata until the controller fences it.
func (r *Reassigner) alterRunningBrokers(ctx context.Context, brokers []int32, changes []kadm.AlterConfig) error {
	return admin.Retry(ctx, r.client, func() error {
		cluster, err := r.adm.BrokerMetadata(ctx)
		if err != nil {
			return admin.WrapError("change the throttle", err)
		}
		stopped := except(brokers, cluster.Brokers.NodeIDs()...)
		running := except(brokers, stopped...)
		if len(running) == 0 {
			return nil // an empty list would change the cluster-wide default
		}
		return throttleChanged(r.adm.AlterBrokerConfigs(ctx, changes, running...))
	})
}

// markReplicas updates the topics' throttled replica lists so that, of the plan's moves, exactly those in throttled are
// listed.
func (r *Reassigner) markReplicas(ctx context.Context, plan, throttled Plan) error {
	topics, err := r.adm.DescribeTopicConfigs(ctx, plan.Topics()...)
	if err != nil {
		return admin.WrapError("read the throttled replicas", err)
	}
	for _, topic := range topics {
		if admin.IsUnknownTopic(topic.Err) {
			continue
		}
		if topic.Err != nil {
			return admin.WrapError("read the throttled replicas of "+topic.Name, topic.Err)
		}
		var changes []kadm.AlterConfig
		for name, side := range map[string]func(Move) []int32{
			leaderReplicasSetting: func(m Move) []int32 { return m.Before }, followerReplicasSetting: Move.Added,
		} {
			changes = append(changes, settingTo(name,
				throttledReplicas(settingOf(topic, name), topic.Name, plan, throttled, side)))
		}
		if err := throttleChanged(r.adm.AlterTopicConfigs(ctx, changes, topic.Name)); err != nil {
			return err
		}
	}
	return nil
}

// throttledReplicas rewrites a topic's list of partition:broker pairs, keeping the entries of partitions outside the
// plan.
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

// ChangeRate returns the status of all moves in progress at a new rate, and applies the rate if confirm is set.
// A rate of 0 removes the throttle from all brokers.
func (r *Reassigner) ChangeRate(ctx context.Context, l *Layout, rate Rate, confirm bool) (*PlanStatus, error) {
	plan := l.InProgress()
	plan.Throttle = rate
	if len(plan.Partitions) == 0 && rate != 0 {
		return nil,
			errors.New("no reassignment is in progress; `stele partition reassign plan --throttle RATE` throttles a new one from its start")
	}
	if !confirm {
		return new(l.Status(plan)), nil
	}
	if err := r.throttle(ctx, l, plan); err != nil {
		return nil, err
	}
	if rate == 0 { // also remove rates left by earlier plans
		none := []kadm.AlterConfig{settingTo(leaderRateSetting, ""), settingTo(followerRateSetting, "")}
		if err := r.alterRunningBrokers(ctx, slices.Collect(maps.Keys(l.brokers)), none); err != nil {
			return nil, err
		}
	}
	return new(l.Status(plan)), nil
}

// BrokerRates is a broker's throttle in bytes per second. -1 means unthrottled and 0 paused.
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
		return nil, admin.WrapError("read the throttles", err)
	}
	views := []BrokerRates{}
	for _, id := range ids {
		broker, err := described.On(fmt.Sprint(id), func(c *kadm.ResourceConfig) error { return c.Err })
		if err != nil {
			return nil, admin.WrapError(fmt.Sprintf("read the throttle of broker %d", id), err)
		}
		views = append(views, BrokerRates{id, rateOf(broker, leaderRateSetting), rateOf(broker, followerRateSetting)})
	}
	return views, nil
}

// rateOf returns a rate setting in bytes per second, or -1 if it is not set.
func rateOf(broker kadm.ResourceConfig, name string) int64 {
	return admin.ParseOr(settingOf(broker, name), -1)
}
