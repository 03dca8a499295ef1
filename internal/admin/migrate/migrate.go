// Package migrate plans the live migration of a cluster between Apache Kafka and Stele, in either direction.
//
// Start at [Assess]. It collects a snapshot of the running cluster and passes it to two pure functions, which find the
// blockers and list the remaining steps. Nothing is stored between calls, and nothing in the cluster is changed.
//
// Brokers of either software work under controllers of either, but the two kinds of controller cannot vote together.
// The quorum therefore shrinks to one voter, changes software with that node, and grows again.
// docs/how-to/migrate.md is the runbook.
package migrate

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
)

// Software is what a node runs.
type Software string

// The values of Software.
const (
	Kafka   Software = "kafka"
	Stele   Software = "stele"
	Unknown Software = "unknown" // the node does not respond
)

// Name returns the product's name for messages.
func (s Software) Name() string {
	if s == Kafka {
		return "Kafka"
	}
	return "Stele"
}

func (s Software) other() Software {
	if s == Kafka {
		return Stele
	}
	return Kafka
}

// Node is a broker, a controller or both.
type Node struct {
	ID       int32    `json:"node"`
	Software Software `json:"software"`
	Broker   bool     `json:"broker"`
	// Controller is host:port of the controller listener, or "" without that role.
	Controller string `json:"controller,omitempty"`
	Voter      bool   `json:"voter"`
	Leader     bool   `json:"leader"`
}

// Problem is a blocker or a warning.
type Problem struct {
	// Check is a stable identifier, such as "tiered-topic".
	Check   string `json:"check"`
	Summary string `json:"summary"`
	Advice  string `json:"advice"`
}

// Action is the kind of a step.
type Action string

// The values of Action.
const (
	UpgradeQuorum Action = "upgrade-quorum" // make a static quorum dynamic
	BackUp        Action = "back-up"        // archive the metadata log on Step.Node
	RemoveVoter   Action = "remove-voter"
	Switch        Action = "switch" // stop Step.Node and start it with Step.Software
	Start         Action = "start"  // start Step.Node, which is down, with Step.Software
	AddVoter      Action = "add-voter"
)

// Task is one command or restart.
type Task struct {
	Action   Action   `json:"action"`
	Node     int32    `json:"node"` // -1 for UpgradeQuorum
	Software Software `json:"software,omitempty"`
	Summary  string   `json:"summary"`
	// Command runs on Node for BackUp, Switch and Start, and otherwise on any host that reaches the cluster.
	Command string `json:"command"`
}

// Step is a sequence of tasks, after which the cluster must be assessed again.
type Step struct {
	Tasks []Task `json:"tasks"`
	Risk  string `json:"risk,omitempty"`
}

// Report is the state of a migration. It is complete if Steps and Blockers are empty.
type Report struct {
	ClusterID string    `json:"clusterId"`
	To        Software  `json:"to"`
	Nodes     []Node    `json:"nodes"`
	Blockers  []Problem `json:"blockers"`
	Warnings  []Problem `json:"warnings"`
	// Waiting lists temporary reasons not to take the next step, such as replicas that are catching up.
	Waiting []string `json:"waiting"`
	Steps   []Step   `json:"steps"` // those that remain, in order
	// Safe is set if there are no blockers and nothing to wait for. A node that is down can be started regardless.
	Safe bool `json:"safe"`
}

// Options configures Assess.
type Options struct {
	To Software
	// AllowUnavailable turns partitions that cannot tolerate a restart from blockers into warnings.
	AllowUnavailable bool
	// Decommissioned lists controllers that are still registered but gone for good. Any other is waited for.
	Decommissioned []int32
	// Timeout limits each of the two passes over the cluster.
	Timeout time.Duration
}

// A SyncCheck says what keeps a cluster from having all voters, brokers and replicas in sync, or returns nothing.
type SyncCheck func(ctx context.Context, client *kgo.Client, timeout time.Duration) (obstacles []string, err error)

// Assess describes the migration of the cluster to o.To. It fails only if no bootstrap server responds. It needs
// DESCRIBE and DESCRIBE_CONFIGS on the cluster and all topics, and access to the controller listeners.
func Assess(ctx context.Context, client *kgo.Client, access brokers.ControllerAccess, inSync SyncCheck, o Options) (Report, error) {
	s, err := collect(ctx, client, access, o)
	if err != nil {
		return Report{}, err
	}
	r := s.report(o)
	if len(r.Waiting) > 0 {
		return r, nil
	}
	// Once everything is in sync, the blockers cover what else a restart can make unavailable.
	obstacles, err := inSync(ctx, client, o.Timeout)
	if err != nil {
		return Report{}, err
	}
	r.Waiting = append(r.Waiting, obstacles...)
	r.Safe = r.Safe && len(r.Waiting) == 0
	return r, nil
}

// report applies the rules, except for the health of replicas and voters.
func (s *snapshot) report(o Options) Report {
	r := Report{
		ClusterID: s.clusterID, To: o.To, Nodes: s.nodes, Waiting: append([]string{}, s.missing...),
		Steps: append([]Step{}, s.steps(o.To)...), Blockers: []Problem{}, Warnings: []Problem{},
	}
	for _, n := range s.nodes {
		if n.Software == Unknown {
			r.Waiting = append(r.Waiting, fmt.Sprintf("node %d does not respond", n.ID))
		}
	}
	if s.leader() == nil { // without steps, the migration would look complete
		r.Waiting = append(r.Waiting, "no voter is the active controller")
	}
	if len(r.Steps) > 0 || s.leader() == nil {
		s.check(o, &r)
	}
	r.Safe = len(r.Blockers) == 0 && len(r.Waiting) == 0
	return r
}
