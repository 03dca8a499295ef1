package tier

import (
	"maps"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
)

// Snapshot is the cluster's metadata, without brokers, replica assignments and delegation tokens.
type Snapshot struct {
	// Topics has all topics but that of the events. Their MetadataOffset is not set.
	Topics []TopicDefinition `json:"topics"`
	// Configs has the cluster-wide broker settings and the group settings.
	Configs     []ResourceConfig                      `json:"configs"`
	ACLs        []*metadata.AccessControlEntryRecord  `json:"acls"`
	Quotas      []*metadata.ClientQuotaRecord         `json:"quotas"`
	Credentials []*metadata.UserScramCredentialRecord `json:"credentials"`
}

// ResourceConfig is the dynamic configuration of a resource.
type ResourceConfig struct {
	Type   int8              `json:"type"`
	Name   string            `json:"name"`
	Values map[string]string `json:"values"`
}

// snapshotOf returns the part of img that a restore needs.
func snapshotOf(img *metadata.Image, o SnapshotOptions, backup bool) *Snapshot {
	s := &Snapshot{}
	if offsets, ok := img.Topic(kafka.GroupTopic); ok {
		s.OffsetParts = offsets.NumPartitions()
	}
	if shares, ok := img.Topic(kafka.ShareTopic); ok {
		s.ShareParts = shares.NumPartitions()
	}
	for name, topic := range img.Topics().All() {
		if kafka.OwnedByCluster(name) {
			continue // the restored cluster creates its own
		}
		t := TopicDefinition{
			ID: topic.ID, Name: name, Partitions: int32(topic.NumPartitions()), BackedUp: backup && img.BackupAllowed(name),
			Configs: img.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: name}),
		}
		if first, ok := topic.Partition(0); ok {
			// During a reassignment, Replicas has both the old and the new ones.
			t.ReplicationFactor = int16(len(first.Replicas) - len(first.RemovingReplicas))
		}
		s.Topics = append(s.Topics, t)
	}
	s.Configs = restorableConfigs(img, o)
	for _, acl := range img.ACLs().All() {
		s.ACLs = append(s.ACLs, acl)
	}
	for _, q := range img.ClientQuotas().All() {
		for key, value := range q.Values().All() {
			s.Quotas = append(s.Quotas, &metadata.ClientQuotaRecord{Entity: q.Entity, Key: key, Value: value})
		}
	}
	if o.Credentials {
		for _, credential := range img.ScramCredentials().All() {
			s.Credentials = append(s.Credentials, credential)
		}
	}
	return s
}

// restorableConfigs returns the cluster-wide broker settings and the group settings. A topic's are in its definition,
// and those of a single broker do not apply to the brokers of another cluster.
func restorableConfigs(img *metadata.Image, o SnapshotOptions) (configs []ResourceConfig) {
	for resource := range img.ConfigResources().All() {
		clusterWide := resource == metadata.ConfigResource{Type: metadata.ResourceBroker}
		if !clusterWide && resource.Type != metadata.ResourceGroup {
			continue
		}
		values := img.Config(resource)
		if clusterWide {
			maps.DeleteFunc(values, func(name, _ string) bool { return !o.savesBrokerSetting(name) })
		}
		if len(values) > 0 {
			configs = append(configs, ResourceConfig{resource.Type, resource.Name, values})
		}
	}
	return configs
}

// savesBrokerSetting reports whether a cluster-wide broker setting belongs in a snapshot.
func (o SnapshotOptions) savesBrokerSetting(name string) bool {
	definition, known := config.LookupBroker(name)
	mayBeSecret := !known || definition.Sensitive()
	return o.Credentials || !mayBeSecret
}
