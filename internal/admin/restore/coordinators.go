package restore

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
)

// checkCoordinators rejects a cluster that has too few brokers for the topics that hold the offsets. The restore would
// otherwise fail only at its end, after it has fenced the old cluster, and the remedy needs a restart of the nodes.
func (r *Restore) checkCoordinators(ctx context.Context, existing kadm.TopicDetails, brokers []admin.TierBroker) error {
	offsets, _ := r.restoredOffsets()
	var settings []string
	if !existing.Has(kafka.GroupTopic) && len(offsets) > 0 {
		settings = append(settings, config.OffsetsTopicReplicationFactor.Name())
	}
	if !existing.Has(kafka.ShareTopic) && slices.ContainsFunc(offsets, func(o tier.CommittedOffset) bool { return o.Share }) {
		settings = append(settings, config.ShareCoordinatorStateTopicReplicationFactor.Name())
	}
	if len(settings) == 0 || len(brokers) == 0 {
		return nil
	}
	registered, err := admin.BrokerLoads(ctx, r.client) // a stopped broker can be given replicas too
	if err != nil {
		return err
	}
	// A client that may not read the settings learns of the problem when the offsets are committed.
	resources, _ := kadm.NewClient(r.client).DescribeBrokerConfigs(ctx, brokers[0].Broker)
	for _, resource := range resources {
		for _, c := range resource.Configs {
			replicas, _ := strconv.Atoi(c.MaybeValue())
			singleNodeDefault := len(registered) == 1 && c.Source == kmsg.ConfigSourceDefaultConfig // which stands for 1
			if slices.Contains(settings, c.Key) && replicas > len(registered) && !singleNodeDefault {
				return fmt.Errorf("the offsets cannot be restored, because the cluster has %s=%d but only %s; start more "+
					"brokers, or lower that setting on all nodes", c.Key, replicas, humanize.Plural(len(registered), "broker"))
			}
		}
	}
	return nil
}
