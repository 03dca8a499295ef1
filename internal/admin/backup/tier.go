package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// TierStatus is the state of tiered storage in a cluster.
type TierStatus struct {
	// Brokers is empty unless the client has DESCRIBE on the cluster.
	Brokers    []TierBroker              `json:"brokers"`
	Partitions []extension.TierPartition `json:"partitions"`
	// Problems has the conflicts and the damage that any replica has found.
	Problems []extension.TierProblem `json:"problems,omitempty"`
	// ApplicationsWait is why a broker does not serve applications yet, as a clause, or empty.
	ApplicationsWait string `json:"applicationsWait,omitempty"`
	// Missing lists why the result is incomplete.
	Missing []error `json:"-"`

	ClusterID string `json:"-"`
}

// TierBroker is one broker's part of a TierStatus.
type TierBroker struct {
	Broker int32 `json:"broker"`
	extension.TierBroker
}

// DescribeTier asks every broker about the partitions that it leads and that are tiered, backed up or being restored,
// of the given topics or of all. It fails only if no broker responds.
func DescribeTier(ctx context.Context, client *kgo.Client, topics ...string) (TierStatus, error) {
	status := TierStatus{Brokers: []TierBroker{}, Partitions: []extension.TierPartition{}}
	views, err := admin.CallBrokers(ctx, client, "describe tiered storage on", call.TierStatus, topics)
	status.ClusterID, status.Missing = views.ClusterID, views.Missing
	if err = cmp.Or(err, views.AllFailed()); err != nil {
		return status, err
	}
	for i, view := range views.Values {
		if view.Broker != nil {
			status.Brokers = append(status.Brokers, TierBroker{views.Brokers[i], *view.Broker})
		}
		status.Partitions = append(status.Partitions, view.Partitions...)
		status.ApplicationsWait = cmp.Or(status.ApplicationsWait, view.ApplicationsWait)
		status.Problems = append(status.Problems, view.Problems...)
	}
	slices.SortFunc(status.Brokers, func(a, b TierBroker) int { return cmp.Compare(a.Broker, b.Broker) })
	slices.SortFunc(status.Partitions, func(a, b extension.TierPartition) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return status, nil
}

// RestoreEstimate returns how long a restore of the described topics would take on brokers like these. The brokers work at the same
// time, so that is the estimate of the slowest broker. It is nil if no broker has an estimate.
func (s TierStatus) RestoreEstimate() (slowest *extension.RestoreEstimate) {
	for _, b := range s.Brokers {
		if b.Restore != nil && (slowest == nil || b.Restore.Ms > slowest.Ms) {
			slowest = b.Restore
		}
	}
	return slowest
}

// CheckComplete adds to Missing if a broker is fenced, a named topic is unknown or not in the store, or one of its
// partitions was not reported.
func (s *TierStatus) CheckComplete(ctx context.Context, client *kgo.Client, topics []string) {
	if err := admin.CheckNoneFenced(ctx, client); err != nil {
		s.Missing = append(s.Missing, err)
	}
	if len(topics) == 0 {
		return
	}
	details, err := kadm.NewClient(client).ListTopics(ctx, topics...)
	reported := map[string]int{}
	for _, p := range s.Partitions {
		reported[p.Topic]++
	}
	for _, topic := range topics {
		if err := cmp.Or(err, details[topic].Err); err != nil {
			s.Missing = append(s.Missing, admin.WrapError("describe topic "+topic, err))
		} else if reported[topic] < len(details[topic].Partitions) {
			s.Missing = append(s.Missing, fmt.Errorf("%s is not tiered (remote.storage.enable) and not backed up "+
				"(remote.log.backup.interval.ms, remote.log.backup.enable), or has a partition without a leader", topic))
		}
	}
}

// TieredPartitions returns DescribeTier's partitions by name. It omits those that cannot be queried.
func TieredPartitions(
	ctx context.Context, client *kgo.Client, topics ...string,
) map[kafka.TopicPartition]*extension.TierPartition {
	status, _ := DescribeTier(ctx, client, topics...)
	found := map[kafka.TopicPartition]*extension.TierPartition{}
	for i, p := range status.Partitions {
		found[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = &status.Partitions[i]
	}
	return found
}

// DownloadingPartitions returns those partitions of a topic whose leaders reject requests, because they are downloading
// the backup. The caller has already waited for any leader that hangs, so this waits only briefly.
func DownloadingPartitions(
	ctx context.Context, client *kgo.Client, topic string,
) map[kafka.TopicPartition]*extension.TierPartition {
	ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	found := TieredPartitions(ctx, client, topic)
	maps.DeleteFunc(found, func(_ kafka.TopicPartition, p *extension.TierPartition) bool { return !p.Downloading })
	return found
}

// ErrNoStore matches the error of StoreSettings for a cluster without a remote store.
var ErrNoStore = errors.New("no bucket for a backup (remote.log.storage.url)")

// StoreSettings returns the cluster ID, and a broker's settings that locate the remote store as name=value.
func StoreSettings(ctx context.Context, client *kgo.Client) (clusterID string, settings []string, err error) {
	adm := kadm.NewClient(client)
	cluster, err := adm.BrokerMetadata(ctx)
	if err == nil && len(cluster.Brokers) == 0 {
		err = kerr.BrokerNotAvailable
	}
	if err != nil {
		return "", nil, admin.WrapError("describe the cluster", err)
	}
	id := cluster.Brokers[0].NodeID
	resources, err := adm.DescribeBrokerConfigs(ctx, id)
	for _, resource := range resources {
		err = cmp.Or(err, resource.Err)
		for _, c := range resource.Configs {
			if c.MaybeValue() != "" && config.IsStoreSetting(c.Key) {
				settings = append(settings, c.Key+"="+c.MaybeValue())
			}
		}
	}
	if err != nil {
		return "", nil, admin.WrapError(fmt.Sprint("read the settings of broker ", id), err)
	}
	if !slices.ContainsFunc(settings, func(s string) bool { return strings.HasPrefix(s, "remote.log.storage.url=") }) {
		return "", nil, fmt.Errorf("broker %d has %w", id, ErrNoStore)
	}
	return cluster.Cluster, settings, nil
}
