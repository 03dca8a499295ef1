package controller

import (
	"fmt"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// checkBackupInterval rejects a backup interval that could not apply to the whole cluster.
func (o *op) checkBackupInterval(resource metadata.ConfigResource, changes []configChange) error {
	for _, change := range changes {
		if change.name != config.RemoteLogBackupIntervalMs.Name() || change.value == nil {
			continue
		}
		if resource.Name != "" {
			return fmt.Errorf("%s applies to the whole cluster; set it for all brokers", change.name)
		}
		layers := config.Layers{Static: o.c.opt.Static, Cluster: map[string]string{change.name: *change.value}}
		return config.CheckStoreUsers(layers.EffectiveBroker())
	}
	return nil
}

// checkTiering validates the tiered storage settings of a topic. before is nil for a new topic.
func (o *op) checkTiering(topic string, before, after map[string]string) error {
	layers := o.c.layers(o.img)
	if kafka.OwnedByCluster(topic) && layers.Topic(after).Bool(config.TopicRemoteStorageEnable) {
		return fmt.Errorf("remote.storage.enable is not supported for the internal topic %s", topic)
	}
	return layers.ValidateTiering(before, after)
}
