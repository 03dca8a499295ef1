package controller

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// checkStoreIncarnation rejects cluster-wide settings that lower or omit the incarnation, as a non-incremental
// AlterConfigs may. The store would then fence the cluster.
func (o *op) checkStoreIncarnation(after map[string]string) error {
	name := config.RemoteLogStorageIncarnation
	before := o.img.Config(metadata.ConfigResource{Type: metadata.ResourceBroker})
	current := config.Layers{Cluster: before}.EffectiveBroker().Long(name)
	if next := (config.Layers{Cluster: after}).EffectiveBroker().Long(name); next < current {
		return fmt.Errorf("%s=%d was set by a restore and cannot be lowered or removed", name, current)
	}
	return nil
}

// checkTiering validates the tiered storage settings of a topic. before is nil for a new topic.
func (o *op) checkTiering(topic string, before, after map[string]string) error {
	layers := o.c.layers(o.img)
	switch topic {
	case kafka.GroupTopic, kafka.TransactionTopic, kafka.ShareTopic, kafka.EventTopic:
		// Only client topics are tiered. A restore does not bring back the records of these.
		if layers.Topic(after).Bool(config.TopicRemoteStorageEnable) {
			return fmt.Errorf("remote.storage.enable is not supported for the internal topic %s", topic)
		}
	}
	return layers.ValidateTiering(before, after)
}
