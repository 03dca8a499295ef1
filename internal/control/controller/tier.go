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
	source, restoring := before[metadata.RestoreSetting]
	switch requested, set := after[metadata.RestoreSetting]; {
	case restoring && !set:
		// A non-incremental AlterConfigs omits the setting, and a leader would then begin with a part of the records.
		return fmt.Errorf("topic %s is being restored; change its settings with IncrementalAlterConfigs, or run "+
			"`stele backup restore` again to finish the restore", topic)
	case set && (!restoring || requested != source):
		return fmt.Errorf("%s can only be set by `stele backup restore`", metadata.RestoreSetting)
	}
	return layers.ValidateTiering(before, after)
}
