package brokers

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// QuorumMember is a voter or observer of the metadata quorum. Lag is in offsets; LastFetch is in RFC 3339 format.
type QuorumMember struct {
	Node         int32  `json:"node"`
	Role         string `json:"role"`
	Address      string `json:"address,omitempty"` // set only if the controller was probed
	LogEndOffset int64  `json:"logEndOffset"`
	Lag          int64  `json:"lag"`
	LastFetch    string `json:"lastFetch,omitempty"`
}

// Cluster is an overview of brokers, quorum, partitions, disks and features. Unknown numbers are -1.
type Cluster struct {
	ClusterID     string         `json:"clusterId"`
	Brokers       []admin.Broker `json:"brokers"`
	QuorumLeader  int32          `json:"quorumLeader"`
	QuorumEpoch   int32          `json:"quorumEpoch"`
	HighWatermark int64          `json:"metadataHighWatermark"`
	Quorum        []QuorumMember `json:"quorum"`
	Topics        int            `json:"topics"`
	Partitions    int            `json:"partitions"`
	Leaderless    int            `json:"leaderlessPartitions"`
	UnderISR      int            `json:"underReplicatedPartitions"`
	LogDirs       []LogDir       `json:"logDirs"`
	Features      []Feature      `json:"features"`
	// QuorumDenied is set if the client may not describe the quorum. QuorumLeader is then -1, although there may be a leader.
	QuorumDenied bool `json:"quorumDenied,omitempty"`
	// LeaderlessNames has up to maxLeaderlessNames of the partitions without a leader, such as orders-3.
	LeaderlessNames []string `json:"leaderless,omitempty"`
	// Missing lists the parts that could not be queried, with the reasons.
	Missing []string `json:"missing"`
	// Warnings name the internal topics that have too few replicas, with the command that repairs each.
	Warnings []string `json:"warnings,omitempty"`
}

// LacksController reports whether the cluster was asked for its active controller, and has shown none.
func (v *Cluster) LacksController() bool { return v.QuorumLeader < 0 && !v.QuorumDenied }

const maxLeaderlessNames = 50

// Feature is a feature's finalized level (0 if none) and the range that the queried node supports. A level outside the
// range was finalized by Apache Kafka before a takeover.
type Feature struct {
	Name  string `json:"name"`
	Level int16  `json:"level"`
	Min   int16  `json:"min"`
	Max   int16  `json:"max"`
}

// DescribeCluster returns an overview. It fails only if brokers cannot be listed; other failures go to Missing.
func DescribeCluster(ctx context.Context, client *kgo.Client, access ControllerAccess) (Cluster, error) {
	view := Cluster{QuorumLeader: -1, QuorumEpoch: -1, HighWatermark: -1, Brokers: []admin.Broker{}, Quorum: []QuorumMember{}}
	response, err := admin.RequestCluster(ctx, client, admin.WithFenced)
	if err != nil {
		return view, admin.WrapError("describe the cluster", err)
	}
	view.ClusterID = response.ClusterID
	view.Brokers = admin.BrokersOf(response)
	view.describeParts(ctx, client, access)
	return view, nil
}

// describeParts queries features, topics, the quorum and log directories concurrently. Each query writes its own
// fields.
func (v *Cluster) describeParts(ctx context.Context, client *kgo.Client, access ControllerAccess) {
	var parts sync.WaitGroup
	var mu sync.Mutex
	part := func(describe func(ctx context.Context) []error) {
		parts.Go(func() {
			limited, cancel := context.WithTimeout(ctx, admin.QueryTimeout)
			defer cancel()
			for _, err := range describe(limited) {
				if err == nil {
					continue
				}
				mu.Lock()
				v.Missing = append(v.Missing, admin.DescribeTimeout(err).Error())
				mu.Unlock()
			}
		})
	}
	v.Missing, v.Features = []string{}, []Feature{}
	part(func(ctx context.Context) []error { return []error{readFeatures(ctx, client, v)} })
	part(func(ctx context.Context) []error { return []error{countTopics(ctx, client, v)} })
	parts.Wait() // otherwise they could queue behind a DescribeQuorum that hangs
	part(func(limited context.Context) []error {
		err := readQuorum(limited, client, v)
		if err != nil && !v.QuorumDenied {
			v.Quorum = probeControllers(ctx, client, access, v.ClusterID)
		}
		return []error{err}
	})
	part(func(ctx context.Context) (errs []error) {
		v.LogDirs, errs = VolumesOfEach(ctx, client, v.Brokers)
		return errs
	})
	parts.Wait()
	slices.Sort(v.Missing)
}

func countTopics(ctx context.Context, client *kgo.Client, view *Cluster) error {
	response, err := admin.RequestMetadata(ctx, admin.ViaBootstrap(client))
	if err != nil {
		view.Topics, view.Partitions, view.Leaderless, view.UnderISR = -1, -1, -1, -1
		return admin.WrapError("list topics", err)
	}
	topics := response.Topics
	brokers := len(response.Brokers)
	view.Topics = len(topics)
	adding := admin.AddingIn(ctx, client, topics)
	for _, topic := range topics {
		view.Partitions += len(topic.Partitions)
		name, replicas := admin.StringOrEmpty(topic.Topic), brokers
		for _, p := range topic.Partitions {
			replicas = min(replicas, len(p.Replicas))
			if p.Leader < 0 {
				view.Leaderless++
				if view.Leaderless <= maxLeaderlessNames {
					view.LeaderlessNames = append(view.LeaderlessNames, fmt.Sprintf("%s-%d", name, p.Partition))
				}
			}
			if len(admin.OutOfSync(p.Replicas, p.ISR, adding.Of(name, p.Partition))) > 0 {
				view.UnderISR++
			}
		}
		if repair := config.ReplicationRepair(config.Defaults(), name, replicas, brokers); repair != "" {
			view.Warnings = append(view.Warnings,
				fmt.Sprintf("%s has only %s on %d brokers; repair: %s", name, humanize.Plural(replicas, "replica"),
					brokers, repair))
		}
	}
	// The repair would pin the partitions, so that the balancer could never move them again.
	if len(view.Warnings) > 0 && balancerAddsReplicas(ctx, client) {
		view.Warnings = nil
	}
	return nil
}

// balancerAddsReplicas reports whether the balancer is raising the replication factor of an internal topic, or is about to.
func balancerAddsReplicas(ctx context.Context, client *kgo.Client) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second) // the overview must not wait for a controller that is down
	defer cancel()
	status, err := DescribeBalancer(ctx, client)
	if err != nil || status.Paused {
		return false
	}
	addsReplicas := func(m extension.BalancerMove) bool { return m.Reason == extension.MoveForReplication }
	return status.Planned[extension.MoveForReplication] > 0 || slices.ContainsFunc(status.Moves, addsReplicas)
}

func readQuorum(ctx context.Context, client *kgo.Client, view *Cluster) error {
	quorum, err := RequestQuorum(ctx, admin.ViaBootstrap(client))
	if err != nil {
		view.QuorumDenied = admin.IsDenied(err)
		return err
	}
	view.QuorumLeader, view.QuorumEpoch, view.HighWatermark = quorum.LeaderID, quorum.LeaderEpoch, quorum.HighWatermark
	for _, voter := range quorum.CurrentVoters {
		view.addQuorum("voter", voter)
	}
	for _, observer := range quorum.Observers {
		view.addQuorum("observer", observer)
	}
	return nil
}

// quorumError converts the partition error code of a DescribeQuorum response.
func quorumError(code int16) error {
	switch err := kerr.ErrorForCode(code); err {
	case nil:
		return nil
	case kerr.NotLeaderForPartition:
		return errors.New("describe the quorum: no controller is active; a majority of the voters must be running")
	default:
		return admin.WrapError("describe the quorum", err)
	}
}

func readFeatures(ctx context.Context, client *kgo.Client, view *Cluster) error {
	response, err := admin.RequestVersions(ctx, admin.ViaBootstrap(client))
	if err != nil {
		return admin.WrapError("describe the features", err)
	}
	features := map[string]Feature{}
	for _, f := range response.SupportedFeatures {
		features[f.Name] = Feature{Name: f.Name, Min: f.MinVersion, Max: f.MaxVersion}
	}
	for _, f := range response.FinalizedFeatures {
		one := features[f.Name]
		one.Name, one.Level = f.Name, f.MaxVersionLevel
		features[f.Name] = one
	}
	for _, name := range slices.Sorted(maps.Keys(features)) {
		view.Features = append(view.Features, features[name])
	}
	return nil
}

func (v *Cluster) addQuorum(role string, r kmsg.DescribeQuorumResponseTopicPartitionReplicaState) {
	if role == "voter" && r.ReplicaID == v.QuorumLeader {
		role = "leader"
	}
	member := QuorumMember{Node: r.ReplicaID, Role: role, LogEndOffset: r.LogEndOffset, Lag: -1}
	if r.LogEndOffset >= 0 && v.HighWatermark >= 0 {
		member.Lag = max(v.HighWatermark-r.LogEndOffset, 0)
	}
	if r.LastFetchTimestamp >= 0 {
		member.LastFetch = humanize.Timestamp(r.LastFetchTimestamp)
	}
	v.Quorum = append(v.Quorum, member)
}

// DescribeFeatures returns the supported and finalized features, sorted by name (KIP-584).
func DescribeFeatures(ctx context.Context, client *kgo.Client) ([]Feature, error) {
	view := Cluster{Features: []Feature{}}
	err := readFeatures(ctx, client, &view)
	return view.Features, err
}

// UpdateFeatures applies all feature updates of req, or none (KIP-584).
func UpdateFeatures(ctx context.Context, client *kgo.Client, req *kmsg.UpdateFeaturesRequest) error {
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return admin.WrapError("update features", err)
	}
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil || req.ValidateOnly {
		return admin.WrapError("update features", err, admin.StringOrEmpty(resp.ErrorMessage))
	}
	admin.AwaitApplied(ctx, client, func(ctx context.Context, _ int32, broker kmsg.Requestor) (bool, error) {
		return showsLevels(ctx, broker, req.FeatureUpdates)
	})
	return nil
}

// showsLevels reports whether a broker has applied the updates.
func showsLevels(ctx context.Context, broker kmsg.Requestor, updates []kmsg.UpdateFeaturesRequestFeatureUpdate) (bool, error) {
	versions, err := admin.RequestVersions(ctx, broker)
	if err != nil {
		return false, err
	}
	levels := map[string]int16{} // a feature at level 0 is not listed
	for _, f := range versions.FinalizedFeatures {
		levels[f.Name] = f.MaxVersionLevel
	}
	isPending := func(u kmsg.UpdateFeaturesRequestFeatureUpdate) bool { return levels[u.Feature] != u.MaxVersionLevel }
	return !slices.ContainsFunc(updates, isPending), nil
}
