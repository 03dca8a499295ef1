package cli

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/kafka"
)

// layout is where the replicas of some topics are at one moment, and how large they are.
type layout struct {
	paused     []string               // ids of brokers
	brokers    map[int32]brokerLayout // those that are running
	partitions map[kafka.TopicPartition]partitionLayout
	moving     map[kafka.TopicPartition]partitionMove // the reassignments in progress, of all topics
}

type brokerLayout struct {
	rack   string
	free   int64 // bytes in its online log directories; -1: unknown
	closed bool  // all its log directories are offline or cordoned
}

type partitionLayout struct {
	leader        int32
	replicas, isr []int32
	sizes         map[int32]int64 // bytes, of each replica whose broker has answered
}

// sizesPatience is how long brokers may take to tell the sizes of their replicas.
const sizesPatience = 10 * time.Second

// readLayout asks the cluster about the topics, or about all if none is named. A topic that does not exist is left out.
func readLayout(ctx context.Context, client *kgo.Client, topics []string) (*layout, error) {
	moving, err := listMoves(ctx, client)
	if err != nil {
		return nil, err
	}
	req := kmsg.NewPtrMetadataRequest()
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
	}
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return nil, failed("describe topics", err)
	}
	l := &layout{brokers: map[int32]brokerLayout{}, partitions: map[kafka.TopicPartition]partitionLayout{}, moving: moving}
	for _, b := range resp.Brokers {
		l.brokers[b.NodeID] = brokerLayout{rack: textOf(b.Rack), free: -1}
	}
	for _, t := range resp.Topics {
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil && !isNotThere(err) {
			return nil, failed("describe topic "+textOf(t.Topic), err)
		}
		for _, p := range t.Partitions {
			l.partitions[kafka.TopicPartition{Topic: textOf(t.Topic), Partition: p.Partition}] = partitionLayout{p.Leader, p.Replicas, p.ISR, map[int32]int64{}}
		}
	}
	l.readSizes(ctx, client)
	l.readPauses(ctx, client)
	return l, nil
}

// readPauses finds the brokers whose throttled replicas fetch nothing. One that does not answer is not called paused.
func (l *layout) readPauses(ctx context.Context, client *kgo.Client) {
	if len(l.moving) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, sizesPatience)
	defer cancel()
	described, _ := kadm.NewClient(client).DescribeBrokerConfigs(ctx, slices.Sorted(maps.Keys(l.brokers))...)
	for _, broker := range described {
		if rate, _ := rateOf(broker, followerRateSetting); rate == 0 {
			l.paused = append(l.paused, broker.Name)
		}
	}
	slices.Sort(l.paused)
}

// readSizes leaves unknown what a broker does not tell: replicas must be movable off one that hangs.
func (l *layout) readSizes(ctx context.Context, client *kgo.Client) {
	ctx, cancel := context.WithTimeout(ctx, sizesPatience)
	defer cancel()
	for _, shard := range client.RequestSharded(ctx, kmsg.NewPtrDescribeLogDirsRequest()) {
		id := shard.Meta.NodeID
		broker, running := l.brokers[id]
		resp, ok := shard.Resp.(*kmsg.DescribeLogDirsResponse)
		if shard.Err != nil || !ok || !running || resp.ErrorCode != 0 {
			continue
		}
		broker.closed = true
		for _, dir := range resp.Dirs {
			view := newLogDirView(id, &dir)
			if view.State == "online" {
				broker.closed, broker.free = false, max(0, broker.free)+view.Usable
			}
			for _, r := range view.Replicas {
				if p, ok := l.partitions[kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}]; ok {
					p.sizes[id] = max(p.sizes[id], r.Size) // a replica that moves between directories is in two
				}
			}
		}
		l.brokers[id] = broker
	}
}

// listMoves asks the controller for all reassignments in progress.
func listMoves(ctx context.Context, client *kgo.Client) (map[kafka.TopicPartition]partitionMove, error) {
	resp, err := kmsg.NewPtrListPartitionReassignmentsRequest().RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return nil, failed("list reassignments", err)
	}
	moving := map[kafka.TopicPartition]partitionMove{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			m := partitionMove{Topic: t.Topic, Partition: p.Partition, Before: except(p.Replicas, p.AddingReplicas...), Replicas: except(p.Replicas, p.RemovingReplicas...)}
			moving[m.id()] = m
		}
	}
	return moving, nil
}

// size is the bytes of a partition at its leader, -1 if that is unknown.
func (l *layout) size(m partitionMove) int64 {
	p := l.partitions[m.id()]
	if size, ok := p.sizes[p.leader]; ok {
		return size
	}
	return -1
}

// lacks is the bytes of a partition that a broker has yet to copy, as far as they are known.
func (l *layout) lacks(m partitionMove, broker int32) int64 {
	p := l.partitions[m.id()]
	if slices.Contains(p.isr, broker) {
		return 0
	}
	return max(0, l.size(m)-p.sizes[broker])
}

// moveState is how far the cluster is with one move of a plan.
type moveState string

const (
	moveNotStarted moveState = "not started"
	moveCopying    moveState = "copying"
	moveDone       moveState = "done"
	moveOvertaken  moveState = "changed by others"
	moveDeleted    moveState = "deleted"
)

func (l *layout) state(m partitionMove) moveState {
	p, exists := l.partitions[m.id()]
	running, listed := l.moving[m.id()]
	switch {
	case !exists:
		return moveDeleted
	case listed && slices.Equal(running.Replicas, m.Replicas):
		return moveCopying
	case listed:
		return moveOvertaken
	case slices.Equal(p.replicas, m.Replicas) && len(except(m.added(), p.isr...)) == 0:
		return moveDone
	case slices.Equal(p.replicas, m.Replicas):
		return moveCopying
	case sameBrokers(p.replicas, m.Before), sameBrokers(p.replicas, m.Replicas), sameBrokers(p.replicas, m.brokers()):
		// The last two are what a broker shows that has not heard yet of the end of a move, or of its cancellation.
		return moveNotStarted
	}
	return moveOvertaken
}

func sameBrokers(a, b []int32) bool { return len(a) == len(b) && len(except(a, b...)) == 0 }

// check refuses a plan that would undo what somebody else has done since it was made.
func (l *layout) check(plan reassignPlan) error {
	for _, m := range plan.Partitions {
		if l.state(m) == moveOvertaken {
			return fmt.Errorf("%s is on brokers %s, and the plan moves it from %s: it was reassigned since; make a new plan",
				m, joinInts(l.partitions[m.id()].replicas), joinInts(m.Before))
		}
	}
	if len(plan.Partitions) > 0 && len(l.only(plan, moveDeleted).Partitions) == len(plan.Partitions) {
		return errors.New("none of the plan's partitions exists: is --bootstrap-server the cluster that it was made for?")
	}
	return nil
}

// underWay is the plan, or its reverse while it is being undone.
func (l *layout) underWay(plan reassignPlan) reassignPlan {
	for _, m := range plan.Partitions {
		if running, ok := l.moving[m.id()]; ok && slices.Equal(running.Replicas, m.Before) {
			return plan.reversed()
		}
	}
	return plan
}

// only is the part of a plan that is in one of the states.
func (l *layout) only(plan reassignPlan, states ...moveState) reassignPlan {
	plan.Partitions = slices.DeleteFunc(slices.Clone(plan.Partitions), func(m partitionMove) bool { return !slices.Contains(states, l.state(m)) })
	return plan
}
