// Package balance plans where replicas and preferred leaders go. The balancer in the active controller and
// `stele partition reassign plan` both use it. Start with [Plan]; docs/design/balancer.md has an example.
// [Place] chooses the replicas of new partitions by the same terms.
//
// It is pure and deterministic. A plan is made by changing a model of the cluster, one replica or one pair of replicas
// at a time. Each change lowers one of these terms and raises none that is listed before it, so planning terminates:
//
//  1. replicas on brokers that are draining or gone, and replicas that a topic lacks
//  2. pairs of a partition's replicas that share a rack
//  3. bytes above the limit of a log directory
//  4. unevenness of each topic's replicas, and then of all replicas
//  5. unevenness of bytes, and then of the write traffic
//  6. unevenness of each topic's preferred leaders, then of all of them, and then of their traffic
//
// The result is the difference between the cluster and the final model. So a plan moves each partition at most once,
// and a replica that the model moved and moved back is never copied.
package balance

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Cluster is the input of the planner. It describes the cluster as if all running reassignments had ended.
type Cluster struct {
	// Brokers may omit a broker that has replicas. It then counts as Unavailable.
	Brokers []Broker
	Topics  []Topic
}

// BrokerState says whether a broker keeps its replicas, and whether it can take others.
type BrokerState int8

// The states of a broker.
const (
	// Available brokers take part in balancing.
	Available BrokerState = iota
	// Unavailable brokers keep their replicas and get no new ones: they are down, in maintenance or cordoned.
	Unavailable
	// Gone brokers have been down for so long that their replicas are restored elsewhere.
	Gone
	// Draining brokers lose all their replicas, because an operator has asked for that.
	Draining
)

// Broker is a broker with its log directories.
type Broker struct {
	ID int32
	// Rack is empty for a broker that shares a rack with no other.
	Rack  string
	State BrokerState
	// Spared brokers get no replica for the sake of evenness, and any other only if no other broker can take it.
	Spared bool
	// Directories are the online log directories. If there are none, the broker's space counts as unlimited.
	Directories []Directory
}

// Directory is a log directory. Sizes are bytes.
type Directory struct {
	ID kafka.UUID
	// Capacity is the size of the volume. It must be positive.
	Capacity int64
	// Used is what the volume will hold when the running reassignments have ended, including other programs' files.
	// It excludes Discarded.
	Used int64
	// Discarded is the size of the records that are kept for the grace period, such as those of deleted topics. It
	// counts as free, because the broker deletes those records when the volume runs short of space.
	Discarded int64
	// Releasing is the part of Used that may belong to replicas that were removed, and whose files await deletion.
	Releasing int64
	// Closed directories get no new replicas.
	Closed bool
}

// Topic is a topic with its partitions.
type Topic struct {
	Name string
	// Factor is the replication factor that the partitions should get, or 0 if each keeps its own.
	Factor int
	// KeepSurplus leaves the partitions that have more replicas than Factor as they are.
	KeepSurplus bool
	// MinISR is min.insync.replicas, or 0 if it is not known.
	MinISR int
	// Excluded topics move only off draining brokers.
	Excluded   bool
	Partitions []Partition
}

// Partition is a partition with its load.
type Partition struct {
	ID int32
	// Replicas must not be empty. The first is the preferred leader.
	Replicas []int32
	// Directories is parallel to Replicas, or nil if the directories are not known.
	Directories []kafka.UUID
	ISR         []int32
	Leaderless  bool
	// Reassigning partitions do not move again. Replicas is then the target of the reassignment.
	Reassigning bool
	// Pinned partitions move only off brokers that are draining or gone, and out of directories above their limit.
	Pinned bool
	// Size is the bytes that a new replica has to copy.
	Size int64
	// WriteRate and ReadRate are the bytes per second of producers and of consumers.
	WriteRate, ReadRate int64
}

// Goals selects what a plan does, apart from emptying the brokers that are draining or gone and applying Topic.Factor.
type Goals struct {
	// RelieveDisks moves replicas out of directories that are above their limit.
	RelieveDisks bool
	// Even repairs rack placement, and evens out replicas, bytes and preferred leaders.
	Even bool
	// Traffic also evens out traffic. It has no effect without Even.
	Traffic bool
}

// Move changes the replicas of a partition, or only their order.
type Move struct {
	Topic     string
	Partition int32
	From, To  []int32
	// Directories is parallel to To. It has the zero ID where the directory is not known.
	Directories []kafka.UUID
	// Reason is the most urgent of the reasons for the move.
	Reason extension.MoveReason
	// Size is the bytes that each new replica has to copy.
	Size int64
}

// Added returns the brokers that get a new replica.
func (m *Move) Added() []int32 {
	return slices.DeleteFunc(slices.Clone(m.To), func(id int32) bool { return slices.Contains(m.From, id) })
}

// Result is a plan.
type Result struct {
	// Moves has at most one move for each partition, the most urgent first.
	Moves []Move
	// Blocked has the moves of terms 1 and 3 that are needed and impossible.
	Blocked []extension.BlockedMoves
}

// Plan returns the moves that bring the cluster to the goals. It does not modify c.
func Plan(c *Cluster, goals Goals) Result {
	m := newModel(c)
	m.untilUnchanged(func() {
		m.blocked = nil // only what is still blocked in the last pass is reported
		m.evacuate()
		m.applyFactors()
		if goals.RelieveDisks {
			m.relieveDisks()
		}
		if goals.Even {
			m.repairRacks()
			m.evenReplicas()
			m.evenBytes()
		}
		if goals.Even && goals.Traffic {
			m.evenWriteTraffic()
		}
	})
	m.restoreOrder()
	if goals.Even {
		m.countLeaders()
		m.untilUnchanged(func() {
			m.evenLeaders()
			if goals.Traffic {
				m.evenLeaderTraffic()
			}
		})
	}
	return Result{Moves: m.moves(), Blocked: m.blocked}
}

// untilUnchanged repeats pass until it changes nothing. A change for a later term can make room for an earlier one,
// which would otherwise be left to the next plan, and could then move a replica for the second time.
func (m *model) untilUnchanged(pass func()) {
	for {
		before := m.changes
		pass()
		if m.changes == before {
			return
		}
	}
}

// moves returns the difference between the cluster and the model.
func (m *model) moves() []Move {
	var moves []Move
	for _, p := range m.partitions {
		if slices.Equal(p.replicas, p.original) {
			continue
		}
		move := Move{Topic: p.topic.Name, Partition: p.ID, From: p.Replicas, Reason: p.reason, Size: p.Size}
		for _, r := range p.replicas {
			move.To = append(move.To, r.broker.ID)
			move.Directories = append(move.Directories, r.directoryID())
		}
		moves = append(moves, move)
	}
	slices.SortStableFunc(moves, func(a, b Move) int { return cmp.Compare(a.Reason.Rank(), b.Reason.Rank()) })
	return moves
}
