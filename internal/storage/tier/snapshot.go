package tier

import (
	"maps"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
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
	// FirstCredentials are those of initial.scram.credentials. A cluster that starts with empty disks has them again, even if they
	// were revoked long ago.
	FirstCredentials []*metadata.UserScramCredentialRecord `json:"firstCredentials,omitempty"`
	// Revoked is metadata.ClusterState.Revoked.
	Revoked []extension.RevokedPassword `json:"revoked,omitempty"`
}

// ResourceConfig is the dynamic configuration of a resource.
type ResourceConfig struct {
	Type   int8              `json:"type"`
	Name   string            `json:"name"`
	Values map[string]string `json:"values"`
}

// StoresAnyTopic reports whether a topic of img is backed up or tiered.
func (m *Manager) StoresAnyTopic(img *metadata.Image) bool {
	backsUp := m.Settings().BackupInterval > 0
	for name := range img.Topics().All() {
		if img.Tiered(name) || (backsUp && img.BackupAllowed(name)) {
			return true
		}
	}
	return false
}

// NewPoint returns a restore point with the metadata of img, but without an ID, times and positions. With credentials, it
// has the SCRAM credentials and the sensitive settings.
func (m *Manager) NewPoint(img *metadata.Image, credentials bool) *Point {
	settings := m.o.Settings(img)
	point := &Point{Metadata: snapshotOf(img, settings, credentials)}
	point.Incarnation = settings.Incarnation
	point.MetadataEpoch, point.MetadataEnd = img.Epoch(), img.Offset()+1
	point.WithoutBackup = settings.BackupInterval == 0
	for _, topic := range point.Metadata.Topics {
		if topic.HasRecords() && !kafka.OwnedByCluster(topic.Name) {
			point.Topics++
		}
		if topic.BackedUp && topic.BackupRetentionMs > settings.BackupRetention.Milliseconds() {
			point.TopicRetentionMs = max(point.TopicRetentionMs, topic.BackupRetentionMs)
		}
	}
	return point
}

// NeedsPosition reports whether the point should have a position for each partition of one of its topics.
func (p *Point) NeedsPosition(topic TopicDefinition) bool {
	return topic.BackedUp || (p.WithoutBackup && kafka.OwnedByCluster(topic.Name))
}

// snapshotOf returns the part of img that a restore needs.
func snapshotOf(img *metadata.Image, settings Settings, credentials bool) (s Snapshot) {
	for name, topic := range img.Topics().All() {
		if name != kafka.EventTopic { // the restored cluster creates its own
			s.Topics = append(s.Topics, settings.definitionOf(img, topic))
		}
	}
	s.Configs = restorableConfigs(img, credentials)
	for _, acl := range img.ACLs().All() {
		s.ACLs = append(s.ACLs, acl)
	}
	for _, q := range img.ClientQuotas().All() {
		for key, value := range q.Values().All() {
			s.Quotas = append(s.Quotas, &metadata.ClientQuotaRecord{Entity: q.Entity, Key: key, Value: value})
		}
	}
	if credentials {
		s.Revoked = img.ClusterState().Revoked
		for _, credential := range img.ScramCredentials().All() {
			s.Credentials = append(s.Credentials, credential)
		}
	}
	return s
}

// restorableConfigs returns the cluster-wide broker settings and the group settings. A topic's are in its definition,
// and those of a single broker do not apply to the brokers of another cluster.
func restorableConfigs(img *metadata.Image, credentials bool) (configs []ResourceConfig) {
	for resource := range img.ConfigResources().All() {
		clusterWide := resource == metadata.ConfigResource{Type: metadata.ResourceBroker}
		if !clusterWide && resource.Type != metadata.ResourceGroup {
			continue
		}
		values := img.Config(resource)
		if clusterWide && !credentials {
			maps.DeleteFunc(values, func(name, _ string) bool { return mayBeSecret(name) })
		}
		if len(values) > 0 {
			configs = append(configs, ResourceConfig{resource.Type, resource.Name, values})
		}
	}
	return configs
}

func mayBeSecret(brokerSetting string) bool {
	definition, known := config.LookupBroker(brokerSetting)
	return !known || definition.Sensitive()
}
