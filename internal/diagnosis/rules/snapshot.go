package rules

import (
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security/acl"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Snapshot is the input of the rules. Data that could not be collected is absent, and has an entry in Unchecked.
// A Snapshot can be saved with encoding/json and read back, which rounds lags down to whole seconds.
type Snapshot struct {
	Options   Options
	Now       time.Time
	ClusterID string
	Brokers   []admin.Probe
	// Running has the brokers that failed their probe, but were then seen to work.
	Running    map[int32]bool
	Partitions []PartitionState // sorted
	Configs    map[string]map[string]string
	// BrokerSettings has the explicit settings of the brokers that reveal them.
	BrokerSettings map[int32][]brokers.Setting
	// ClusterACLs has the ACLs that allow something on the cluster. They are read only for Options.Production.
	ClusterACLs []acl.Entry

	Quorum        *kmsg.DescribeQuorumResponseTopicPartition
	QuorumFailure *admin.ContactFailure                      // nil if the request was denied
	EarlierQuorum *kmsg.DescribeQuorumResponseTopicPartition // of a previous pass in the same epoch; may be nil
	Adding        ByPartition[[]int32]                       // replicas that reassignments are adding
	Balancer      *brokers.Balancer                          // nil if the controller has none, or did not respond

	Dirs    map[int32][]brokers.LogDir
	Tier    map[int32]extension.TierStatus
	Mirrors mirror.Mirrors
	Hanging []transactions.OpenTransaction
	Groups  []groups.GroupLag
	// ExpiringBelow has, for partitions where a lag in time is not exact, the first offset that retention.ms spares.
	ExpiringBelow ByPartition[int64]
	// FirstRecord has the offset of the first record of those partitions, or -1 if they have none.
	FirstRecord ByPartition[int64]
	// ExaminedGroups has the groups that show a sign of trouble.
	ExaminedGroups []*Group
	// UnusedGroups has the lagging groups without members for which Group.IsUnused holds. StoppedFor has the time since
	// each other group without a running consumer was last active.
	UnusedGroups map[string]bool
	StoppedFor   map[string]time.Duration `json:",omitempty"`
	Declared     applications.Declared    `json:",omitzero"`
	// GroupEvents has the events that concern groups, oldest first.
	GroupEvents []*events.Event
	// GroupsReadAt is when the coordinators responded. They give the times of commits as ages. Counted from Now, a commit
	// just after a reset would seem to precede the reset, which would then not be attributed to the group.
	GroupsReadAt time.Time

	// SlowWrites has, for brokers whose replication is slow, the longest write to the disk that was seen in progress.
	SlowWrites map[int32]time.Duration

	DenialCauses map[string]DenialCause // by principal
	// Connections has the connected clients of each broker, if one of them is running out of connections.
	Connections map[int32][]activity.Connections
	// Stranded has the clients that keep asking where a broker is. HeardBy has, by host, the brokers that have had a request
	// from it in the last minute. Both are read only if a client seems not to reach a broker.
	Stranded []activity.Stranded
	HeardBy  map[string][]int32

	Recent []*events.Event // oldest first; see admin.Direct.RecentEvents
	// HasAllRecentEvents is set if every responsive broker has sent its events, so that a missing one means something.
	HasAllRecentEvents bool

	// Acknowledged is extension.NodeStatus.Acknowledged, if the brokers keep and reveal it.
	Acknowledged          []string
	KeepsAcknowledgements bool
	// Watch has the open incidents and the receivers of notifications, or is nil if the brokers do not reveal them.
	Watch *extension.WatchStatus `json:",omitempty"`

	Unchecked []Unchecked
}

// PartitionState is what Metadata reports about one partition. Leader is -1 if there is none.
type PartitionState struct {
	ID                     kafka.TopicPartition
	Leader                 int32
	Replicas, ISR, Offline []int32
}

// setting returns a numeric topic setting, or -1 if it is unknown.
func (s *Snapshot) setting(topic, name string) int64 {
	return admin.ParseOr(s.Configs[topic][name], -1)
}

// LastFetch returns when a node last fetched from the quorum's leader, in Unix ms on the leader's clock, or -1.
func LastFetch(q *kmsg.DescribeQuorumResponseTopicPartition, node int32) int64 {
	last := int64(-1)
	for _, r := range slices.Concat(q.CurrentVoters, q.Observers) {
		if r.ReplicaID == node {
			last = max(last, r.LastFetchTimestamp)
		}
	}
	return last
}

// OmittedGroups is the subject of the [Unchecked] for the groups that coordinators have not listed for the watcher.
const OmittedGroups = "the groups with the longest IDs"

// Unchecked is a part of the cluster whose state is unknown.
type Unchecked struct {
	Subject string `json:"subject"`
	Reason  string `json:"reason"`
	// Unsupported is set if the brokers have no API for it, as with Apache Kafka.
	Unsupported bool `json:"unsupported,omitempty"`
}

// Options selects the checks. The zero value runs all general checks.
type Options struct {
	// Timeout limits one pass; 0 means snapshot.DefaultTimeout. A broker has half of it to respond.
	Timeout time.Duration
	// Patient extends Timeout if even the fastest bootstrap server responds slowly.
	Patient bool
	// InSync checks only that all voters, brokers and replicas are running and in sync.
	InSync bool
	// CanStop checks only that stopping this node would leave the quorum and all partitions as available as they are.
	CanStop *int32
	// Brokers is the least number of running brokers.
	Brokers int
	// Production also requires that the cluster has no risks; see Report.Risks.
	Production bool `json:",omitempty"`
}

// IsGate reports whether an operator is about to act on the result.
func (o Options) IsGate() bool { return o.InSync || o.CanStop != nil }

// brokersWithStatus returns the brokers that have described themselves. A broker of Apache Kafka does not.
func (s *Snapshot) brokersWithStatus() []admin.Probe {
	return slices.DeleteFunc(slices.Clone(s.Brokers), func(b admin.Probe) bool { return b.Status == nil })
}

// brokersWithClients returns the brokers that have also reported what their clients experience.
func (s *Snapshot) brokersWithClients() []admin.Probe {
	return slices.DeleteFunc(s.brokersWithStatus(), func(b admin.Probe) bool { return b.Status.Clients == nil })
}

func partitionID(topic string, partition int32) kafka.TopicPartition {
	return kafka.TopicPartition{Topic: topic, Partition: partition}
}

// ByPartition is a map that JSON stores as a list, because the key of a JSON object cannot be a struct.
type ByPartition[V any] map[kafka.TopicPartition]V

type partitionEntry[V any] struct {
	Partition kafka.TopicPartition
	Value     V
}

// MarshalJSON implements json.Marshaler.
func (m ByPartition[V]) MarshalJSON() ([]byte, error) {
	var entries []partitionEntry[V]
	for _, at := range slices.SortedFunc(maps.Keys(m), kafka.TopicPartition.Compare) {
		entries = append(entries, partitionEntry[V]{at, m[at]})
	}
	return json.Marshal(entries)
}

// UnmarshalJSON implements json.Unmarshaler.
func (m *ByPartition[V]) UnmarshalJSON(data []byte) error {
	var entries []partitionEntry[V]
	err := json.Unmarshal(data, &entries)
	*m = ByPartition[V]{}
	for _, entry := range entries {
		(*m)[entry.Partition] = entry.Value
	}
	return err
}
