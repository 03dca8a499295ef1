package reassign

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

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Layout is a snapshot of the replica assignments and sizes of some topics.
type Layout struct {
	paused     []string               // IDs of brokers with a follower rate of 0
	brokers    map[int32]brokerLayout // running brokers
	partitions map[kafka.TopicPartition]partitionLayout
	moving     map[kafka.TopicPartition]Move // the reassignments in progress, of all topics
	// responded has the brokers that have responded when their sizes were read.
	responded map[int32]bool
}

type brokerLayout struct {
	rack   string
	free   int64 // usable and discarded bytes in online log directories; -1 if unknown
	closed bool  // it must get no new replicas; see readSizes and readModes
}

type partitionLayout struct {
	leader        int32
	replicas, isr []int32
	sizes         map[int32]int64 // bytes, by responding broker
}

// brokerQueryTimeout bounds the queries for replica sizes and throttle rates.
const brokerQueryTimeout = 10 * time.Second

// Layout returns the current layout of the topics, or of all topics if none is given. Unknown topics are omitted.
func (r *Reassigner) Layout(ctx context.Context, topics []string) (*Layout, error) {
	client := r.client
	moving, err := listMoves(ctx, client)
	if err != nil {
		return nil, err
	}
	resp, err := admin.RequestMetadata(ctx, client, topics...)
	if err != nil {
		return nil, admin.WrapError("describe topics", err)
	}
	l := &Layout{
		brokers: map[int32]brokerLayout{}, partitions: map[kafka.TopicPartition]partitionLayout{}, moving: moving,
	}
	for _, b := range resp.Brokers {
		l.brokers[b.NodeID] = brokerLayout{rack: admin.StringOrEmpty(b.Rack), free: -1}
	}
	for _, t := range resp.Topics {
		if err := kerr.ErrorForCode(t.ErrorCode); err != nil && !admin.IsUnknownTopic(err) {
			return nil, admin.WrapError("describe topic "+admin.StringOrEmpty(t.Topic), err)
		}
		for _, p := range t.Partitions {
			l.partitions[kafka.TopicPartition{Topic: admin.StringOrEmpty(t.Topic), Partition: p.Partition}] = partitionLayout{
				p.Leader, p.Replicas, p.ISR, map[int32]int64{},
			}
		}
	}
	l.readSizes(ctx, client)
	l.readPauses(ctx, client)
	l.readModes(ctx, client)
	return l, nil
}

// checkResponded returns a retriable error if a broker of the metadata has not responded.
func (l *Layout) checkResponded() error {
	for id := range l.brokers {
		if !l.responded[id] {
			return fmt.Errorf("broker %d does not respond (%w); start it, or run this again once it is listed as down", id,
				admin.ErrorName{Err: kerr.BrokerNotAvailable})
		}
	}
	return nil
}

// readModes closes the brokers that are in maintenance, draining or demoted, as the balancer does. A broker in maintenance
// can be stopped at any moment. Apache Kafka has no such states, and fails the request.
func (l *Layout) readModes(ctx context.Context, client *kgo.Client) {
	ctx, cancel := context.WithTimeout(ctx, brokerQueryTimeout)
	defer cancel()
	status, _ := brokers.DescribeBalancer(ctx, client)
	for _, b := range status.Brokers {
		broker, running := l.brokers[b.ID]
		if running && (b.Mode != extension.InService || b.Demotion.InForce()) {
			broker.closed = true
			l.brokers[b.ID] = broker
		}
	}
}

// readPauses finds the brokers whose follower throttle is 0. Unresponsive brokers are skipped.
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

// readSizes reads replica sizes and free space. It ignores failures, so that a hung broker can be drained.
func (l *Layout) readSizes(ctx context.Context, client *kgo.Client) {
	ctx, cancel := context.WithTimeout(ctx, brokerQueryTimeout)
	defer cancel()
	l.responded = map[int32]bool{}
	for _, shard := range client.RequestSharded(ctx, kmsg.NewPtrDescribeLogDirsRequest()) {
		id := shard.Meta.NodeID
		broker, running := l.brokers[id]
		l.responded[id] = shard.Err == nil
		resp, ok := shard.Resp.(*kmsg.DescribeLogDirsResponse)
		if shard.Err != nil || !ok || !running || resp.ErrorCode != 0 {
			continue
		}
		broker.closed = true
		for _, dir := range resp.Dirs {
			view := brokers.NewLogDir(id, &dir)
			if view.State == "online" {
				broker.closed, broker.free = false, max(0, broker.free)+view.Usable+view.Discarded()
			}
			for _, r := range view.Replicas {
				if p, ok := l.partitions[kafka.TopicPartition{Topic: r.Topic, Partition: r.Partition}]; ok {
					p.sizes[id] = max(p.sizes[id], r.Size) // a future replica is listed separately
				}
			}
		}
		l.brokers[id] = broker
	}
}

// listMoves returns all reassignments in progress.
func listMoves(ctx context.Context, client *kgo.Client) (map[kafka.TopicPartition]Move, error) {
	topics, err := admin.RequestReassignments(ctx, client)
	if err != nil {
		return nil, err
	}
	moving := map[kafka.TopicPartition]Move{}
	for _, t := range topics {
		for _, p := range t.Partitions {
			m := Move{
				Topic: t.Topic, Partition: p.Partition, Before: except(p.Replicas, p.AddingReplicas...),
				Replicas: except(p.Replicas, p.RemovingReplicas...),
			}
			moving[m.id()] = m
		}
	}
	return moving, nil
}

// Size returns the partition's size on its leader in bytes, or -1 if unknown.
func (l *Layout) Size(m Move) int64 {
	p := l.partitions[m.id()]
	if size, ok := p.sizes[p.leader]; ok {
		return size
	}
	return -1
}

// bytesToCopy returns the bytes of a partition that the broker has yet to replicate, or 0 if unknown.
func (l *Layout) bytesToCopy(m Move, broker int32) int64 {
	p := l.partitions[m.id()]
	if slices.Contains(p.isr, broker) {
		return 0
	}
	return max(0, l.Size(m)-p.sizes[broker])
}

// MoveState is the progress of one move.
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
		// The last two occur on a broker that has not yet applied the move's completion or cancellation.
		return moveNotStarted
	}
	return moveSuperseded
}

func sameBrokers(a, b []int32) bool { return len(a) == len(b) && len(except(a, b...)) == 0 }

// check rejects a plan whose partitions have been reassigned since it was made, or have all been deleted.
func (l *Layout) check(plan Plan) error {
	for _, m := range plan.Partitions {
		if l.state(m) == moveSuperseded {
			return fmt.Errorf(
				"%s is on brokers %s, and the plan moves it from %s: it was reassigned since; make a new plan",
				m, humanize.IDs(l.partitions[m.id()].replicas), humanize.IDs(m.Before))
		}
	}
	if len(plan.Partitions) > 0 && len(l.only(plan, moveDeleted).Partitions) == len(plan.Partitions) {
		return errors.New(
			"none of the plan's partitions exists: is --bootstrap-server the cluster that it was made for?")
	}
	return nil
}

// underWay returns the reversed plan if an undo is in progress, and otherwise the plan.
func (l *Layout) underWay(plan Plan) Plan {
	for _, m := range plan.Partitions {
		if running, ok := l.moving[m.id()]; ok && slices.Equal(running.Replicas, m.Before) {
			return plan.Reversed()
		}
	}
	return plan
}

// only returns the plan restricted to moves in the given states.
func (l *Layout) only(plan Plan, states ...MoveState) Plan {
	plan.Partitions = slices.DeleteFunc(slices.Clone(plan.Partitions), func(m Move) bool {
		return !slices.Contains(states, l.state(m))
	})
	return plan
}

// PlaceTopics returns moves that bring the layout to the goal. It fails if a topic or drained broker is unknown, or too
// few brokers remain.
func (l *Layout) PlaceTopics(topics []string, goal PlacementGoal) ([]Move, error) {
	for _, topic := range topics {
		if _, ok := l.partitions[kafka.TopicPartition{Topic: topic, Partition: 0}]; !ok {
			return nil, fmt.Errorf("there is no topic %s; `stele topic list` shows those that exist", topic)
		}
	}
	holders := l.shares(Plan{})
	for _, id := range goal.Drain {
		if _, running := l.brokers[id]; !running && holders[id] == nil {
			return nil,
				fmt.Errorf(
					"broker %d is not running and has no replicas to drain; `stele cluster describe` lists the brokers",
					id)
		}
	}
	return l.place(goal)
}

// Locate sets Before of each move to the current replicas. It fails if a partition does not exist.
func (l *Layout) Locate(moves []Move) ([]Move, error) {
	for i, m := range moves {
		p, ok := l.partitions[m.id()]
		if !ok {
			return nil, fmt.Errorf("there is no partition %s; `stele topic describe %s` shows those that exist", m,
				m.Topic)
		}
		moves[i].Before = p.replicas
	}
	return moves, nil
}

// InProgress returns all reassignments in progress as a plan.
func (l *Layout) InProgress() Plan {
	return Plan{Partitions: slices.SortedFunc(maps.Values(l.moving), compareMoves)}
}

// CheckIdle returns an error if a partition of the plan is already being reassigned.
func (l *Layout) CheckIdle(plan Plan) error {
	for _, m := range plan.Partitions {
		if _, ok := l.moving[m.id()]; ok {
			return fmt.Errorf("%s is being reassigned: wait for that or cancel it; `stele partition reassign list` shows its progress", m)
		}
	}
	return nil
}
