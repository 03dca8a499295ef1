package cli

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/saturate"
)

// reassignPlan is the file of kafka-reassign-partitions.sh with two more fields, which that tool ignores: the throttle, and
// where each partition was before.
type reassignPlan struct {
	Version    int             `json:"version"`
	Throttle   copyRate        `json:"throttle,omitempty"`
	Partitions []partitionMove `json:"partitions"`
}

// partitionMove takes a partition from some replicas to others. The first of a list is the preferred leader.
type partitionMove struct {
	Topic     string   `json:"topic"`
	Partition int32    `json:"partition"`
	Before    []int32  `json:"before"`
	Replicas  []int32  `json:"replicas"`
	LogDirs   []string `json:"log_dirs,omitempty"`
}

func (m partitionMove) id() kafka.TopicPartition {
	return kafka.TopicPartition{Topic: m.Topic, Partition: m.Partition}
}
func (m partitionMove) String() string   { return fmt.Sprintf("%s-%d", m.Topic, m.Partition) }
func (m partitionMove) added() []int32   { return except(m.Replicas, m.Before...) }
func (m partitionMove) brokers() []int32 { return slices.Concat(m.Before, m.added()) }

func compareMoves(a, b partitionMove) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

// newReassignPlan keeps, in order, the moves that change something.
func newReassignPlan(moves []partitionMove, throttle copyRate) reassignPlan {
	moves = slices.DeleteFunc(append([]partitionMove{}, moves...), func(m partitionMove) bool { return slices.Equal(m.Before, m.Replicas) })
	slices.SortFunc(moves, compareMoves)
	return reassignPlan{Version: 1, Throttle: throttle, Partitions: moves}
}

func (p reassignPlan) topics() (names []string) {
	for _, m := range p.Partitions {
		names = append(names, m.Topic)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// reversed is the plan that undoes p.
func (p reassignPlan) reversed() reassignPlan {
	p.Partitions = slices.Clone(p.Partitions)
	for i, m := range p.Partitions {
		p.Partitions[i].Before, p.Partitions[i].Replicas = m.Replicas, m.Before
	}
	return p
}

// parseReassignPlan reads a plan of ours or of Kafka's, which has no Before.
func parseReassignPlan(text []byte) (reassignPlan, error) {
	plan := reassignPlan{Version: 1}
	if err := json.Unmarshal(text, &plan); err != nil {
		return plan, err
	}
	if plan.Version != 1 || plan.Partitions == nil || plan.Throttle < 0 {
		return plan, errors.New(`write {"version":1,"partitions":[{"topic":"orders","partition":0,"replicas":[1,2,3]}]}`)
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

// isAssignment says whether ids are one or more different broker ids.
func isAssignment(ids []int32) bool {
	distinct := slices.Compact(slices.Sorted(slices.Values(ids)))
	return len(ids) > 0 && len(distinct) == len(ids) && distinct[0] >= 0
}

func readReassignPlan(path string) (reassignPlan, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return reassignPlan{}, usagef("read the plan: %w", err)
	}
	plan, err := parseReassignPlan(text)
	if err != nil {
		return plan, usagef("%s is no reassignment plan: %w", path, err)
	}
	return plan, nil
}

// save never overwrites a file: an earlier plan is the only record of how to undo it.
func (p reassignPlan) save(path string) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if errors.Is(err, os.ErrExist) {
		return fmt.Errorf("%s exists, and may be needed to undo an earlier plan: remove it, or --save under another name", path)
	}
	if err != nil {
		return fmt.Errorf("save the plan: %w", err)
	}
	encoder := json.NewEncoder(file)
	encoder.SetIndent("", "  ")
	return errors.Join(encoder.Encode(p), file.Close())
}

// planView is a plan held against the cluster: what is left to do, what that costs, and what comes of it.
type planView struct {
	Partitions []moveView      `json:"partitions"`
	Brokers    []*brokerEffect `json:"brokers"`
	Done       int             `json:"partitionsDone"`
	ToCopy     int64           `json:"bytesToCopy"`
	Throttle   copyRate        `json:"throttle,omitempty"`
	// Seconds is what the busiest broker needs at the throttle, or at assumedRate without one.
	Seconds  int64    `json:"estimatedSeconds"`
	Warnings []string `json:"warnings"`
}

type moveView struct {
	partitionMove
	State  moveState `json:"state"`
	Size   int64     `json:"sizeBytes"` // -1: unknown
	ToCopy int64     `json:"bytesToCopy"`
}

// brokerEffect is what a broker has of the plan's topics before and after it, and the bytes that it has yet to move.
type brokerEffect struct {
	Broker   int32       `json:"broker"`
	Before   brokerShare `json:"before"`
	After    brokerShare `json:"after"`
	Receives int64       `json:"receivesBytes"`
	Sends    int64       `json:"sendsBytes"`
}

type brokerShare struct {
	Replicas int   `json:"replicas"`
	Leaders  int   `json:"preferredLeaders"`
	Bytes    int64 `json:"bytes"`
}

func (s *brokerShare) add(leads bool, size int64) {
	s.Replicas++
	s.Bytes += max(0, size)
	if leads {
		s.Leaders++
	}
}

// assumedRate is for the estimate of a plan without a throttle: about what a gigabit link carries.
const assumedRate copyRate = 100e6

// brokerEffects makes an entry for each broker that is asked for.
type brokerEffects map[int32]*brokerEffect

func (b brokerEffects) of(id int32) *brokerEffect {
	if b[id] == nil {
		b[id] = &brokerEffect{Broker: id}
	}
	return b[id]
}

// shares counts all partitions of the layout, with those of the plan where it has them.
func (l *layout) shares(plan reassignPlan) brokerEffects {
	all := map[kafka.TopicPartition]partitionMove{}
	for tp, p := range l.partitions {
		all[tp] = partitionMove{Topic: tp.Topic, Partition: tp.Partition, Before: p.replicas, Replicas: p.replicas}
	}
	for _, m := range plan.Partitions {
		all[m.id()] = m
	}
	effects := brokerEffects{}
	for _, m := range all {
		for i, id := range m.Before {
			effects.of(id).Before.add(i == 0, l.size(m))
		}
		for i, id := range m.Replicas {
			effects.of(id).After.add(i == 0, l.size(m))
		}
	}
	return effects
}

func (l *layout) view(plan reassignPlan) planView {
	v := planView{Partitions: []moveView{}, Brokers: []*brokerEffect{}, Warnings: []string{}, Throttle: plan.Throttle}
	effects, gains := l.shares(plan), map[int32]bool{}
	for _, m := range plan.Partitions {
		move := moveView{partitionMove: m, State: l.state(m), Size: l.size(m)}
		switch {
		case move.State == moveDone || move.State == moveDeleted:
			v.Done++
		case move.Size < 0:
			v.Warnings = append(v.Warnings, fmt.Sprintf("%s has no leader that answers: its size is not counted, and nothing is copied without one", m))
		default:
			for _, id := range m.added() {
				gains[id] = true
				effects.of(id).Receives += l.lacks(m, id)
				move.ToCopy += l.lacks(m, id)
			}
			effects.of(l.partitions[m.id()].leader).Sends += move.ToCopy
		}
		v.Partitions, v.ToCopy = append(v.Partitions, move), v.ToCopy+move.ToCopy
	}
	for _, id := range l.paused {
		v.Warnings = append(v.Warnings, "copying to broker "+id+" is paused: `stele partition reassign execute` goes on")
	}
	rate := int64(cmp.Or(plan.Throttle, assumedRate))
	for _, id := range slices.Sorted(maps.Keys(effects)) {
		b := effects[id]
		v.Brokers, v.Seconds = append(v.Brokers, b), max(v.Seconds, (max(b.Receives, b.Sends)+rate-1)/rate)
		switch broker, running := l.brokers[id]; {
		case gains[id] && !running:
			v.Warnings = append(v.Warnings, fmt.Sprintf("broker %d is not running: moves to it do not finish until it is", id))
		case gains[id] && broker.free >= 0 && b.Receives > broker.free:
			v.Warnings = append(v.Warnings, fmt.Sprintf("broker %d is to receive %s and has %s free", id, bytesOf(b.Receives), bytesOf(broker.free)))
		}
	}
	return v
}

// summary is the progress in a line.
func (v planView) summary() string {
	return fmt.Sprintf("%d of %s done, %s to copy", v.Done, plural(len(v.Partitions), "partition"), bytesOf(v.ToCopy))
}

func (v planView) estimate() string {
	took := saturate.Seconds(float64(v.Seconds)).Truncate(time.Second)
	if v.Throttle == 0 {
		return fmt.Sprintf("no throttle: about %v if a broker copies %v", took, assumedRate)
	}
	return fmt.Sprintf("about %v at %v for each broker, longer while producers write", took, v.Throttle)
}

// showMoves prints each partition of a plan with its state.
func (e *env) showMoves(v planView) error {
	t := table{header: []string{"PARTITION", "FROM", "TO", "SIZE", "TO COPY", "STATE"}}
	for _, m := range v.Partitions {
		t.add(m, joinInts(m.Before), joinInts(m.Replicas), bytesOf(m.Size), bytesOf(m.ToCopy), m.State)
	}
	err := e.show(v, t)
	for _, warning := range v.Warnings {
		e.say("warning: %s", warning)
	}
	return err
}

// showPlan prints the moves, their effect on each broker, and the estimate.
func (e *env) showPlan(v planView) error {
	if len(v.Partitions) == 0 && e.output != "json" {
		e.say("nothing has to move")
		return nil
	}
	if err := e.showMoves(v); err != nil || e.output == "json" {
		return err
	}
	change := func(before, after any) string { return fmt.Sprintf("%v -> %v", before, after) }
	t := table{header: []string{"BROKER", "REPLICAS", "LEADERS", "SIZE", "RECEIVES", "SENDS"}}
	for _, b := range v.Brokers {
		t.add(b.Broker, change(b.Before.Replicas, b.After.Replicas), change(b.Before.Leaders, b.After.Leaders),
			change(bytesOf(b.Before.Bytes), bytesOf(b.After.Bytes)), bytesOf(b.Receives), bytesOf(b.Sends))
	}
	e.say("")
	err := e.show(v, t)
	e.say("\n%s to move, %s to copy; %s", plural(len(v.Partitions), "partition"), bytesOf(v.ToCopy), v.estimate())
	return err
}
