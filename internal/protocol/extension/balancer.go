package extension

import "slices"

// BrokerMode is what an operator has decided for a broker. It outlasts the broker's restarts, and ends when the broker is
// unregistered.
type BrokerMode string

// The modes of a broker.
const (
	// InService is the mode of a broker for which nothing was decided.
	InService BrokerMode = ""
	// Maintenance keeps the broker's replicas in place, and their leadership elsewhere, so that it can be stopped.
	Maintenance BrokerMode = "maintenance"
	// Draining moves all replicas off the broker and gives it no new ones, so that it can be removed.
	Draining BrokerMode = "draining"
)

// BalancerMode is the value of balancer.mode.
type BalancerMode string

// The modes of the balancer.
const (
	// BalancerOff moves only the replicas of brokers that an operator is removing.
	BalancerOff BalancerMode = "off"
	// BalancerOn also repairs placement, and evens out replicas, leaders and bytes.
	BalancerOn BalancerMode = "on"
	// BalancerContinuous also evens out traffic.
	BalancerContinuous BalancerMode = "continuous"
)

// MoveReason says why the balancer moves a replica or changes a preferred leader.
type MoveReason string

// The reasons for a move, the most urgent first.
const (
	MoveForDrain       MoveReason = "broker-draining"
	MoveForDeadBroker  MoveReason = "broker-gone"
	MoveForDisk        MoveReason = "disk-filling"
	MoveForReplication MoveReason = "internal-topic-replication"
	MoveForRacks       MoveReason = "rack-placement"
	MoveForReplicas    MoveReason = "replica-balance"
	MoveForLeaders     MoveReason = "leader-balance"
	MoveForBytes       MoveReason = "bytes-balance"
	MoveForTraffic     MoveReason = "traffic-balance"
	// MoveByRequest is a reassignment that an operator or a tool has started.
	MoveByRequest MoveReason = "requested"
)

// MoveReasons has all reasons, the most urgent first.
var MoveReasons = []MoveReason{
	MoveForDrain, MoveForDeadBroker, MoveForDisk, MoveForReplication, MoveForRacks, MoveForReplicas, MoveForLeaders,
	MoveForBytes, MoveForTraffic, MoveByRequest,
}

// Rank returns the position of r in MoveReasons, or -1.
func (r MoveReason) Rank() int { return slices.Index(MoveReasons, r) }

// BalancerStatus is the active controller's account of what moves and what cannot. It requires DESCRIBE on the cluster.
type BalancerStatus struct {
	Mode   BalancerMode `json:"mode"`
	Paused bool         `json:"paused"`
	// Waiting is a sentence that says why no move starts now, such as missing reports or too many brokers down. It is
	// empty if moves can start.
	Waiting string `json:"waiting,omitempty"`
	// Rate is the most that a broker receives for the balancer's moves, in bytes per second.
	Rate    int64            `json:"rate"`
	Brokers []BalancedBroker `json:"brokers"`
	// Moves lists the first of the running moves, and Running counts them all.
	Moves   []BalancerMove `json:"moves"`
	Running int            `json:"running"`
	// Planned counts, for each reason, the moves that the latest plan has after the running ones.
	Planned map[MoveReason]int `json:"planned,omitempty"`
	// BytesLeft is what the running and the planned moves have yet to copy. SecondsLeft is -1 if it is not known.
	BytesLeft   int64          `json:"bytesLeft"`
	SecondsLeft int64          `json:"secondsLeft"`
	Blocked     []BlockedMoves `json:"blocked"`
	// Pinned counts the partitions that the balancer leaves where an operator or a tool has assigned them.
	Pinned int `json:"pinned"`
}

// BalancedBroker is what a registered broker holds. Sizes are bytes, and -1 if the broker has not reported them.
type BalancedBroker struct {
	ID       int32      `json:"id"`
	Rack     string     `json:"rack,omitempty"`
	Mode     BrokerMode `json:"mode,omitempty"`
	Fenced   bool       `json:"fenced"`
	Replicas int        `json:"replicas"`
	Leaders  int        `json:"leaders"`
	Bytes    int64      `json:"bytes"`
	Capacity int64      `json:"capacity"`
	Free     int64      `json:"free"`
	Demotion Demotion   `json:"demotion,omitzero"`
	// Discarded is the size of the records that are kept for the grace period. The balancer adds it to Free.
	Discarded int64 `json:"discarded,omitempty"`
	// Shortfall is a sentence that says why the broker has clearly fewer replicas than the others, and will get no more.
	// It is empty for any other broker.
	Shortfall string `json:"shortfall,omitempty"`
}

// BalancerMove is a running reassignment. Sizes are bytes, and -1 if they are not known.
type BalancerMove struct {
	Topic     string     `json:"topic"`
	Partition int32      `json:"partition"`
	Adding    []int32    `json:"adding"`
	Removing  []int32    `json:"removing"`
	Reason    MoveReason `json:"reason"`
	Size      int64      `json:"size"`
	BytesLeft int64      `json:"bytesLeft"`
}

// BlockedMoves are moves that are needed for the same reason, and cannot start or finish because of the same obstacle.
type BlockedMoves struct {
	Reason MoveReason `json:"reason"`
	// Broker is the broker that the replicas should leave, or -1.
	Broker int32 `json:"broker"`
	// Obstacle is a sentence that says what prevents the moves, and what an operator can do.
	Obstacle   string `json:"obstacle"`
	Partitions int    `json:"partitions"`
	// Topics names the first of the partitions' topics.
	Topics []string `json:"topics"`
}
