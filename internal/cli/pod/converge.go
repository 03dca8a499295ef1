package pod

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/config"
)

const (
	// copyRate is the default of balancer.move.rate, in bytes per second.
	copyRate reassign.Rate = 50 << 20
)

// Goal is the size of a cluster. All numbers are at least 1.
type Goal struct {
	// Nodes is the number of pods. Their node IDs begin at 0.
	Nodes int32
	// Factor and MinISR become the cluster's default.replication.factor and min.insync.replicas.
	Factor, MinISR int
}

// Converge waits for the nodes, gives their controllers a vote, and sets the cluster's defaults for replication. Before it
// raises min.insync.replicas, it adds replicas to the topics that inherit that setting.
//
// Each step starts from the state of the cluster, so a second call finishes the work of an interrupted call. Pods can be
// pending or restarting for any time, so Converge reports errors as progress and tries again, until ctx ends or a request is
// denied. It calls r.Progress from several goroutines.
func Converge(ctx context.Context, r brokers.Resizer, goal Goal) error {
	reported := ""
	for range admin.Attempts(ctx, admin.NoTimeout) {
		err := converge(ctx, r, goal)
		if err == nil || admin.IsDenied(err) {
			return err
		}
		if err.Error() != reported {
			reported = err.Error()
			r.Progress("trying again: " + reported)
		}
	}
	return ctx.Err()
}

func converge(ctx context.Context, r brokers.Resizer, goal Goal) error {
	if err := r.Client.Ping(ctx); err != nil {
		return fmt.Errorf("no pod is ready yet: %w", err)
	}
	if err := addNodes(ctx, r, goal.Nodes); err != nil {
		return err
	}
	// The factor comes first, so that a topic that is created during the copying needs no copy itself.
	if err := setDefault(ctx, r.Client, config.DefaultReplicationFactor.Name(), goal.Factor); err != nil {
		return err
	}
	current, err := minISROf(ctx, r.Client, topics.ConfigTarget{Broker: 0})
	if err != nil {
		return err
	}
	// With min.insync.replicas=2, a topic with one replica would reject writes while its second replica is being copied.
	if admin.ParseOr(current.MaybeValue(), 1) < int64(goal.MinISR) {
		if err := replicateTopics(ctx, r, goal); err != nil {
			return err
		}
	}
	return setDefault(ctx, r.Client, config.MinInsyncReplicas.Name(), goal.MinISR)
}

// addNodes adds each node as soon as it runs. Waiting for all nodes first could take for ever: an upgrade that repairs two
// pending pods replaces the second pod only when the first is ready, and a controller is not ready without its vote.
func addNodes(ctx context.Context, r brokers.Resizer, nodes int32) error {
	group, ctx := errgroup.WithContext(ctx)
	for id := range nodes {
		group.Go(func() error {
			_, err := r.Add(ctx, []int32{id}, 0)
			return err
		})
	}
	return group.Wait()
}

func setDefault(ctx context.Context, client *kgo.Client, name string, number int) error {
	cluster, value := topics.ConfigTarget{AllBrokers: true}, strconv.Itoa(number)
	settings, err := topics.DescribeConfigs(ctx, client, cluster)
	if err != nil {
		return err
	}
	// Most upgrades change neither default, and must not appear among the events as if they had.
	if slices.ContainsFunc(settings, func(c kadm.Config) bool { return c.Key == name && c.MaybeValue() == value }) {
		return nil
	}
	return topics.AlterConfigs(ctx, client, cluster, []kadm.AlterConfig{{Op: kadm.SetConfig, Name: name, Value: &value}}, false)
}

func minISROf(ctx context.Context, client *kgo.Client, target topics.ConfigTarget) (kadm.Config, error) {
	settings, err := topics.DescribeConfigs(ctx, client, target)
	if err != nil {
		return kadm.Config{}, err
	}
	for _, setting := range settings {
		if setting.Key == config.MinInsyncReplicas.Name() {
			return setting, nil
		}
	}
	return kadm.Config{}, fmt.Errorf("%s reports no min.insync.replicas", target.String())
}

// replicateTopics gives goal.Factor replicas to each topic that has fewer, unless the topic has its own min.insync.replicas.
// The balancer looks after the internal topics that have their own.
func replicateTopics(ctx context.Context, r brokers.Resizer, goal Goal) error {
	listed, err := kadm.NewClient(r.Client).ListTopicsWithInternal(ctx)
	if err != nil {
		return fmt.Errorf("list the topics: %w", err)
	}
	for _, topic := range listed.Sorted() {
		// The ISR counts, because the replicas of a partition include those that an interrupted call is still copying.
		lacksCopies := slices.ContainsFunc(topic.Partitions.Sorted(), func(p kadm.PartitionDetail) bool {
			return len(p.ISR) < goal.Factor
		})
		if !lacksCopies {
			continue
		}
		minISR, err := minISROf(ctx, r.Client, topics.ConfigTarget{Topic: topic.Topic})
		if err != nil {
			return err
		}
		if minISR.Source == kmsg.ConfigSourceDynamicTopicConfig {
			continue
		}
		if err := replicate(ctx, r, topic.Topic, goal.Factor); err != nil {
			return err
		}
	}
	return nil
}

func replicate(ctx context.Context, r brokers.Resizer, topic string, factor int) error {
	reassigner := reassign.New(r.Client, r.Progress)
	change, err := reassigner.PlanFactor(ctx, reassign.FactorGoal{Topic: topic, Factor: factor, Throttle: copyRate})
	if err != nil {
		return err
	}
	if change.RemovesReplicas {
		// The topic has more replicas than the default and some lag behind, or somebody else is changing its factor.
		return fmt.Errorf("the replicas of %s are moving or catching up", topic)
	}
	r.Progress(fmt.Sprintf("giving the topic %s %d replicas", topic, factor))
	if err := reassigner.ChangeFactor(ctx, change); err != nil {
		return err
	}
	// The balancer takes a reassignment for an operator's choice, and would never move these replicas to later pods.
	_, err = brokers.AdoptPartitions(ctx, r.Client, []string{topic})
	return err
}
