package admin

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

	"github.com/stelelog/stele/internal/display"
	"github.com/stelelog/stele/internal/kafka"
)

// Layout is where the replicas of some topics are at one moment, and how large they are.
type Layout struct {
	paused     []string               // ids of brokers
	brokers    map[int32]brokerLayout // those that are running
	partitions map[kafka.TopicPartition]partitionLayout
	moving     map[kafka.TopicPartition]Move // the reassignments in progress, of all topics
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

// brokerQueryTimeout is how long brokers may take to tell the sizes of their replicas.
const brokerQueryTimeout = 10 * time.Second

// Layout asks the cluster about the topics, or about all if none is named. A topic that does not exist is left out.
func (r *Reassigner) Layout(ctx context.Context, topics []string) (*Layout, error) {
	client := r.client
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
		return nil, WrapError("describe topics", err)
	}
	l := &Layout{brokers: map[int32]brokerLayout{}, partitions: map[kafka.TopicPartition]partitionLayout{}, moving: moving}
	for _, b := range resp.Brokers {
		l.brokers[b.NodeID] = brokerLayout{rack: stringOrEmpty(b.Rack), free: -1}
	}
	for _, t := range resp.Topics {
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil && !IsUnknownTopic(err) {
			return nil, WrapError("describe topic "+stringOrEmpty(t.Topic), err)
		}
		for _, p := range t.Partitions {
			l.partitions[kafka.TopicPartition{Topic: stringOrEmpty(t.Topic), Partition: p.Partition}] = partitionLayout{p.Leader, p.Replicas, p.ISR, map[int32]int64{}}
		}
	}
	l.readSizes(ctx, client)
	l.readPauses(ctx, client)
	return l, nil
}

// readPauses finds the brokers whose throttled replicas fetch nothing. One that does not answer is not called paused.
func (l *Layout) readPauses(ctx context.Context, client *kgo.Client) {
	if len(l.moving) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, brokerQueryTimeout)
	defer cancel()
	described, _ := kadm.NewClient(client).DescribeBrokerConfigs(ctx, slices.Sorted(maps.Keys(l.brokers))...)
	for _, broker := range described {
		if rateOf(broker, followerRateSetting) == 0 {
			l.paused = append(l.paused, broker.Name)
		}
	}
	slices.Sort(l.paused)
}

// readSizes leaves unknown what a broker does not tell: replicas must be movable off one that hangs.
func (l *Layout) readSizes(ctx context.Context, client *kgo.Client) {
	ctx, cancel := context.WithTimeout(ctx, brokerQueryTimeout)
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
			view := newLogDir(id, &dir)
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
func listMoves(ctx context.Context, client *kgo.Client) (map[kafka.TopicPartition]Move, error) {
	resp, err := kmsg.NewPtrListPartitionReassignmentsRequest().RequestWith(ctx, client)
	if err == nil {
		err = kerr.ErrorForCode(resp.ErrorCode)
	}
	if err != nil {
		return nil, WrapError("list reassignments", err)
	}
	moving := map[kafka.TopicPartition]Move{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			m := Move{Topic: t.Topic, Partition: p.Partition, Before: except(p.Replicas, p.AddingReplicas...), Replicas: except(p.Replicas, p.RemovingReplicas...)}
			moving[m.id()] = m
		}
	}
	return moving, nil
}

// Size is the bytes of a partition at its leader, -1 if that is unknown.
func (l *Layout) Size(m Move) int64 {
	p := l.partitions[m.id()]
	if size, ok := p.sizes[p.leader]; ok {
		return size
	}
	return -1
}

// bytesToCopy is the bytes of a partition that a broker has yet to copy, as far as they are known.
func (l *Layout) bytesToCopy(m Move, broker int32) int64 {
	p := l.partitions[m.id()]
	if slices.Contains(p.isr, broker) {
		return 0
	}
	return max(0, l.Size(m)-p.sizes[broker])
}

// MoveState is how far the cluster is with one move of a plan.
type MoveState string

const (
	moveNotStarted MoveState = "not started"
	moveCopying    MoveState = "copying"
	moveDone       MoveState = "done"
	moveSuperseded MoveState = "changed by others"
	moveDeleted    MoveState = "deleted"
)

func (l *Layout) state(m Move) MoveState {
	p, exists := l.partitions[m.id()]
	running, listed := l.moving[m.id()]
	switch {
	case !exists:
		return moveDeleted
	case listed && slices.Equal(running.Replicas, m.Replicas):
		return moveCopying
	case listed:
		return moveSuperseded
	case slices.Equal(p.replicas, m.Replicas) && len(except(m.Added(), p.isr...)) == 0:
		return moveDone
	case slices.Equal(p.replicas, m.Replicas):
		return moveCopying
	case sameBrokers(p.replicas, m.Before), sameBrokers(p.replicas, m.Replicas), sameBrokers(p.replicas, m.brokers()):
		// The last two are what a broker shows that has not heard yet of the end of a move, or of its cancellation.
		return moveNotStarted
	}
	return moveSuperseded
}

func sameBrokers(a, b []int32) bool { return len(a) == len(b) && len(except(a, b...)) == 0 }

// check refuses a plan that would undo what somebody else has done since it was made.
func (l *Layout) check(plan Plan) error {
	for _, m := range plan.Partitions {
		if l.state(m) == moveSuperseded {
			return fmt.Errorf("%s is on brokers %s, and the plan moves it from %s: it was reassigned since; make a new plan",
				m, display.IDs(l.partitions[m.id()].replicas), display.IDs(m.Before))
		}
	}
	if len(plan.Partitions) > 0 && len(l.only(plan, moveDeleted).Partitions) == len(plan.Partitions) {
		return errors.New("none of the plan's partitions exists: is --bootstrap-server the cluster that it was made for?")
	}
	return nil
}

// underWay is the plan, or its reverse while it is being undone.
func (l *Layout) underWay(plan Plan) Plan {
	for _, m := range plan.Partitions {
		if running, ok := l.moving[m.id()]; ok && slices.Equal(running.Replicas, m.Before) {
			return plan.Reversed()
		}
	}
	return plan
}

// only is the part of a plan that is in one of the states.
func (l *Layout) only(plan Plan, states ...MoveState) Plan {
	plan.Partitions = slices.DeleteFunc(slices.Clone(plan.Partitions), func(m Move) bool { return !slices.Contains(states, l.state(m)) })
	return plan
}

// PlaceTopics is place, after a look for names that are mistyped.
func (l *Layout) PlaceTopics(topics []string, goal PlacementGoal) ([]Move, error) {
	for _, topic := range topics {
		if _, ok := l.partitions[kafka.TopicPartition{Topic: topic, Partition: 0}]; !ok {
			return nil, fmt.Errorf("there is no topic %s; `stele topic list` shows those that exist", topic)
		}
	}
	holders := l.shares(Plan{})
	for _, id := range goal.Drain {
		if _, running := l.brokers[id]; !running && holders[id] == nil {
			return nil, fmt.Errorf("broker %d is not running and has no replicas to drain; `stele cluster describe` lists the brokers", id)
		}
	}
	return l.place(goal)
}

// Locate fills in where the partitions are now.
func (l *Layout) Locate(moves []Move) ([]Move, error) {
	for i, m := range moves {
		p, ok := l.partitions[m.id()]
		if !ok {
			return nil, fmt.Errorf("there is no partition %s; `stele topic describe %s` shows those that exist", m, m.Topic)
		}
		moves[i].Before = p.replicas
	}
	return moves, nil
}

// InProgress is all reassignments in progress as a plan, whoever started them.
func (l *Layout) InProgress() Plan {
	return Plan{Partitions: slices.SortedFunc(maps.Values(l.moving), compareMoves)}
}

// CheckIdle returns an error if a partition of the plan is already being reassigned.
func (l *Layout) CheckIdle(plan Plan) error {
	for _, m := range plan.Partitions {
		if _, ok := l.moving[m.id()]; ok {
			return fmt.Errorf("%s is being reassigned: wait for that or cancel it; `stele partition reassign list` shows how far it is", m)
		}
	}
	return nil
}
