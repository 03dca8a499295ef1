package reassign

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
)

// Plan is the JSON format of kafka-reassign-partitions.sh plus the throttle and the original replicas, which that tool
// ignores.
type Plan struct {
	Version    int    `json:"version"`
	Throttle   Rate   `json:"throttle,omitempty"`
	Partitions []Move `json:"partitions"`
	// Unchanged has the partitions that the operator has assigned to the brokers that they are on already. Executing the
	// plan pins them like the others, or the balancer would move just these to make up for the rest.
	Unchanged []Move `json:"unchanged,omitzero"`
}

// Move reassigns a partition from Before to Replicas. The first broker of each list is the preferred leader.
type Move struct {
	Topic     string   `json:"topic"`
	Partition int32    `json:"partition"`
	Before    []int32  `json:"before"`
	Replicas  []int32  `json:"replicas"`
	LogDirs   []string `json:"log_dirs,omitempty"`
}

func (m Move) id() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: m.Topic, Partition: m.Partition}
}

// String returns the partition as TOPIC-PARTITION.
func (m Move) String() string { return fmt.Sprintf("%s-%d", m.Topic, m.Partition) }

// Added returns the brokers that gain a replica.
func (m Move) Added() []int32 { return except(m.Replicas, m.Before...) }

func (m Move) brokers() []int32 { return slices.Concat(m.Before, m.Added()) }

func compareMoves(a, b Move) int { return a.id().Compare(b.id()) }

// NewPlan returns a plan with the moves sorted and no-ops removed.
func NewPlan(moves []Move, throttle Rate) Plan {
	moves = slices.DeleteFunc(append([]Move{}, moves...), func(m Move) bool {
		return slices.Equal(m.Before, m.Replicas)
	})
	slices.SortFunc(moves, compareMoves)
	return Plan{Version: 1, Throttle: throttle, Partitions: moves}
}

// NewAssignment is like NewPlan for moves that an operator has written, and keeps the no-ops in Plan.Unchanged.
func NewAssignment(moves []Move, throttle Rate) Plan {
	plan := NewPlan(moves, throttle)
	for _, m := range moves {
		if slices.Equal(m.Before, m.Replicas) {
			plan.Unchanged = append(plan.Unchanged, m)
		}
	}
	return plan
}

// Topics returns the plan's distinct topics, sorted.
func (p Plan) Topics() (names []string) {
	for _, m := range p.Partitions {
		names = append(names, m.Topic)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// Reversed returns the plan that undoes p.
func (p Plan) Reversed() Plan {
	p.Partitions = slices.Clone(p.Partitions)
	for i, m := range p.Partitions {
		p.Partitions[i].Before, p.Partitions[i].Replicas = m.Replicas, m.Before
	}
	return p
}

// ParsePlan parses and validates a JSON plan. In files written for Kafka's tool, Before is empty.
func ParsePlan(text []byte) (Plan, error) {
	plan := Plan{Version: 1}
	if err := json.Unmarshal(text, &plan); err != nil {
		return plan, err
	}
	if plan.Version != 1 || plan.Partitions == nil || plan.Throttle < 0 {
		return plan,
			errors.New(`write {"version":1,"partitions":[{"topic":"orders","partition":0,"replicas":[1,2,3]}]}`)
	}
	seen := map[kafka.TopicPartition]bool{}
	for i, m := range plan.Partitions {
		switch {
		case seen[m.id()]:
			return plan, fmt.Errorf("%s is listed twice", m)
		case !isAssignment(m.Replicas):
			return plan, fmt.Errorf("%s: replicas must be one or more different broker ids", m)
		case len(m.Before) > 0 && !isAssignment(m.Before):
			return plan, fmt.Errorf("%s: before must be different broker ids, or the move cannot be undone", m)
		case slices.ContainsFunc(m.LogDirs, func(dir string) bool { return dir != "any" }):
			return plan, fmt.Errorf(`%s: log_dirs other than "any" need kafka-reassign-partitions.sh`, m)
		}
		seen[m.id()], plan.Partitions[i].LogDirs = true, nil
	}
	return plan, nil
}

// isAssignment reports whether ids is a non-empty list of distinct broker IDs.
func isAssignment(ids []int32) bool {
	distinct := slices.Compact(slices.Sorted(slices.Values(ids)))
	return len(ids) > 0 && len(distinct) == len(ids) && distinct[0] >= 0
}

// PlanStatus is a plan's progress, remaining work and effect on each broker.
type PlanStatus struct {
	Partitions []MoveStatus    `json:"partitions"`
	Brokers    []*BrokerEffect `json:"brokers"`
	Done       int             `json:"partitionsDone"`
	ToCopy     int64           `json:"bytesToCopy"`
	Throttle   Rate            `json:"throttle,omitempty"`
	// Seconds is the estimated time for the busiest broker at the throttle, or at 100 MB/s without one.
	Seconds  int64    `json:"estimatedSeconds"`
	Warnings []string `json:"warnings"`
}

// MoveStatus is a move with its progress.
type MoveStatus struct {
	Move
	State  MoveState `json:"state"`
	Size   int64     `json:"sizeBytes"` // -1: unknown
	ToCopy int64     `json:"bytesToCopy"`
}

// BrokerEffect is a broker's load before and after a plan, and the bytes that it has yet to transfer.
type BrokerEffect struct {
	Broker   int32       `json:"broker"`
	Before   BrokerShare `json:"before"`
	After    BrokerShare `json:"after"`
	Receives int64       `json:"receivesBytes"`
	Sends    int64       `json:"sendsBytes"`
}

// BrokerShare is the load that a layout's partitions put on one broker.
type BrokerShare struct {
	Replicas int   `json:"replicas"`
	Leaders  int   `json:"preferredLeaders"`
	Bytes    int64 `json:"bytes"`
}

func (s *BrokerShare) add(leads bool, size int64) {
	s.Replicas++
	s.Bytes += max(0, size)
	if leads {
		s.Leaders++
	}
}

// assumedRate is used to estimate unthrottled plans. It approximates a gigabit link.
const assumedRate Rate = 100e6

// brokerEffects is keyed by broker ID.
type brokerEffects map[int32]*BrokerEffect

func (b brokerEffects) of(id int32) *BrokerEffect {
	if b[id] == nil {
		b[id] = &BrokerEffect{Broker: id}
	}
	return b[id]
}

// shares returns each broker's load before and after the plan, over all partitions of the layout.
func (l *Layout) shares(plan Plan) brokerEffects {
	all := map[kafka.TopicPartition]Move{}
	for tp, p := range l.partitions {
		all[tp] = Move{Topic: tp.Topic, Partition: tp.Partition, Before: p.replicas, Replicas: p.replicas}
	}
	for _, m := range plan.Partitions {
		all[m.id()] = m
	}
	effects := brokerEffects{}
	for _, m := range all {
		for i, id := range m.Before {
			effects.of(id).Before.add(i == 0, l.Size(m))
		}
		for i, id := range m.Replicas {
			effects.of(id).After.add(i == 0, l.Size(m))
		}
	}
	return effects
}

// Status evaluates a plan against the layout.
func (l *Layout) Status(plan Plan) PlanStatus {
	v := PlanStatus{
		Partitions: []MoveStatus{}, Brokers: []*BrokerEffect{}, Warnings: []string{}, Throttle: plan.Throttle,
	}
	effects, gains := l.shares(plan), map[int32]bool{}
	for _, m := range plan.Partitions {
		move := MoveStatus{Move: m, State: l.state(m), Size: l.Size(m)}
		switch {
		case move.State == moveDone || move.State == moveDeleted:
			v.Done++
		case move.Size < 0:
			v.Warnings = append(v.Warnings,
				fmt.Sprintf("%s has no leader that responds: its size is unknown, and it cannot be replicated", m))
		default:
			for _, id := range m.Added() {
				gains[id] = true
				effects.of(id).Receives += l.bytesToCopy(m, id)
				move.ToCopy += l.bytesToCopy(m, id)
			}
			effects.of(l.partitions[m.id()].leader).Sends += move.ToCopy
		}
		v.Partitions, v.ToCopy = append(v.Partitions, move), v.ToCopy+move.ToCopy
	}
	for _, id := range l.paused {
		v.Warnings = append(v.Warnings,
			"copying to broker "+id+" is paused: `stele partition reassign execute` resumes it")
	}
	rate := int64(cmp.Or(plan.Throttle, assumedRate))
	for _, id := range slices.Sorted(maps.Keys(effects)) {
		b := effects[id]
		v.Brokers, v.Seconds = append(v.Brokers, b), max(v.Seconds, (max(b.Receives, b.Sends)+rate-1)/rate)
		switch broker, running := l.brokers[id]; {
		case gains[id] && !running:
			v.Warnings = append(v.Warnings,
				fmt.Sprintf("broker %d is not running: moves to it do not finish until it is", id))
		case gains[id] && broker.free >= 0 && b.Receives > broker.free:
			v.Warnings = append(v.Warnings,
				fmt.Sprintf("broker %d is to receive %s and has %s free, counting any discarded records as free", id,
					humanize.Bytes(b.Receives), humanize.Bytes(broker.free)))
		}
	}
	return v
}

// summary returns the progress as one line.
func (v PlanStatus) summary() string {
	return fmt.Sprintf("%d of %s done, %s to copy", v.Done, humanize.Plural(len(v.Partitions), "partition"),
		humanize.Bytes(v.ToCopy))
}

// Estimate describes the expected duration and the rate that it assumes.
func (v PlanStatus) Estimate() string {
	took := humanize.Duration(saturate.Seconds(float64(max(v.Seconds, 1))))
	if v.Throttle == 0 {
		return fmt.Sprintf("no throttle: about %v if a broker copies %v", took, assumedRate)
	}
	return fmt.Sprintf("about %v at %v for each broker, longer while producers write", took, v.Throttle)
}
