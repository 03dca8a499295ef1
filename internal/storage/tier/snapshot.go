package tier

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A cluster snapshot has what a restore needs besides the records:
//
//	<cluster id>/cluster/snapshots/<name>/metadata        written by the unfenced broker with the lowest ID
//	<cluster id>/cluster/snapshots/<name>/offsets/<n>     written by the leader of partition n of __consumer_offsets
//
// Each document is replaced when its content changes. A cluster that has lost all its disks restarts with the same
// cluster ID and incarnation, and must not replace the snapshot that it is about to be restored from. So the name has
// the incarnation and a topic ID, which that cluster cannot share; see snapshotOrigin.
const (
	snapshotsPrefix = "snapshots/"
	metadataName    = "/metadata"
	offsetsPrefix   = "/offsets/"
)

// Snapshot is the cluster's metadata, without brokers, replica assignments and delegation tokens.
type Snapshot struct {
	// Name identifies the snapshot in the store. Time is when its content last changed, in Unix ms.
	Name string `json:"-"`
	Time int64  `json:"-"`

	Incarnation int64 `json:"incarnation"`
	// Topics omits the internal topics. Only the names, IDs, sizes and configs are set.
	Topics []TopicDefinition `json:"topics"`
	// Configs has the cluster-wide broker settings and the group settings.
	Configs     []ResourceConfig                      `json:"configs"`
	ACLs        []*metadata.AccessControlEntryRecord  `json:"acls"`
	Quotas      []*metadata.ClientQuotaRecord         `json:"quotas"`
	Credentials []*metadata.UserScramCredentialRecord `json:"credentials"`
	// OffsetParts is the number of offsets documents. It is 0 in the snapshots of earlier releases, which omit empty
	// ones.
	OffsetParts int `json:"offsetParts,omitempty"`
}

// ResourceConfig is the dynamic configuration of a resource.
type ResourceConfig struct {
	Type   int8              `json:"type"`
	Name   string            `json:"name"`
	Values map[string]string `json:"values"`
}

// CommittedOffset is a group's position in a partition. TopicID is zero and LeaderEpoch is -1 if unknown.
type CommittedOffset struct {
	Group       string     `json:"group"`
	Topic       string     `json:"topic"`
	TopicID     kafka.UUID `json:"topicId"`
	Partition   int32      `json:"partition"`
	Offset      int64      `json:"offset"`
	LeaderEpoch int32      `json:"leaderEpoch"`
	Metadata    string     `json:"metadata,omitempty"`
}

// snapshotPart is one document of a snapshot.
type snapshotPart struct {
	// Order is the metadata offset or leader epoch of the writer. A writer with a lower one is out of date.
	Order   int64           `json:"order"`
	Time    int64           `json:"time"`
	Content json.RawMessage `json:"content"`
}

// SnapshotOptions configure the cluster snapshots of a broker.
type SnapshotOptions struct {
	BrokerID int32
	Interval time.Duration
	// Credentials includes SCRAM credentials and sensitive settings.
	Credentials bool
	// Offsets returns the committed offsets in a partition of __consumer_offsets, in a stable order. It fails unless
	// this broker has loaded the partition.
	Offsets func(ctx context.Context, partition int32) ([]CommittedOffset, error)
}

// snapshotter is the state of the goroutine that writes snapshots.
type snapshotter struct {
	m *Manager
	o SnapshotOptions
	// saved has a digest of each offsets document that is known to be stored, so that an idle group costs no request.
	// It is cleared at auditedAt, so that a document that has gone missing is written again.
	saved     map[int32][sha256.Size]byte
	auditedAt time.Time
}

// StartSnapshots writes this broker's part of the cluster snapshot periodically, while the cluster has a tiered topic.
// Call it once.
func (m *Manager) StartSnapshots(o SnapshotOptions) {
	s := &snapshotter{m: m, o: o, saved: map[int32][sha256.Size]byte{}}
	m.spawn(s.run)
}

// errNoSnapshot postpones a snapshot without counting as a failure.
var errNoSnapshot = errors.New("the cluster has no tiered topic, or a group coordinator is loading")

func (s *snapshotter) run() {
	m := s.m
	task := task{m: m}
	for pause := time.Duration(0); sleep(m.ctx, pause) == nil; {
		err := s.round(m.ctx)
		if errors.Is(err, errNoSnapshot) || interrupted(err) {
			// This is neither a snapshot nor a failure. The cause may pass long before the next snapshot would be due.
			pause = min(s.o.Interval, max(m.o.Interval, time.Second))
			continue
		}
		m.mu.Lock()
		m.snapshotErr = err
		if err == nil {
			m.snapshotAt = m.o.Now()
		}
		m.mu.Unlock()
		pause = task.finished(err, events.Entry{})
		if err == nil {
			pause = s.o.Interval
		}
	}
}

func (s *snapshotter) round(ctx context.Context) error {
	img := s.m.image.Load()
	if img == nil {
		return errNoSnapshot
	}
	origin, ok := snapshotOrigin(img)
	if !ok {
		return errNoSnapshot
	}
	if err := s.m.writable(ctx); err != nil {
		return err
	}
	if time.Since(s.auditedAt) >= s.m.o.OrphanInterval {
		// A document that has gone missing is written again, even if its groups are idle.
		clear(s.saved)
		s.auditedAt = time.Now()
	}
	incarnation := s.m.o.Settings(img).Incarnation
	prefix := s.m.bucket.ClusterKey(fmt.Sprintf("%s%d-%s", snapshotsPrefix, incarnation, origin))
	// The offsets go first: a snapshot is found by its metadata.
	postponed := s.saveOffsets(ctx, img, prefix)
	if postponed != nil && !errors.Is(postponed, errNoSnapshot) {
		return postponed
	}
	if !s.writesMetadata(img) {
		return postponed
	}
	snapshot := snapshotOf(img, s.o)
	snapshot.Incarnation = incarnation
	content, err := json.Marshal(snapshot)
	if err == nil {
		err = s.save(ctx, prefix+metadataName, img.Offset(), content)
	}
	return cmp.Or(err, postponed)
}

// writesMetadata reports whether this broker is the unfenced one with the lowest ID.
func (s *snapshotter) writesMetadata(img *metadata.Image) bool {
	for id, broker := range img.Brokers().All() {
		if !broker.Fenced {
			return id == s.o.BrokerID
		}
	}
	return false
}

// snapshotOrigin returns a topic ID that identifies the cluster's metadata log, or false if no topic is tiered. It
// is that of __consumer_offsets, which practically never changes, or else that of a tiered topic.
func snapshotOrigin(img *metadata.Image) (kafka.UUID, bool) {
	for name, topic := range img.Topics().All() {
		if img.Tiered(name) {
			if offsets, ok := img.Topic(kafka.GroupTopic); ok {
				return offsets.ID, true
			}
			return topic.ID, true
		}
	}
	return kafka.ZeroUUID, false
}

// saveOffsets stores the offsets of the partitions of __consumer_offsets that this broker leads. It returns
// errNoSnapshot if it had to leave one out.
func (s *snapshotter) saveOffsets(ctx context.Context, img *metadata.Image, prefix string) (postponed error) {
	topic, ok := img.Topic(kafka.GroupTopic)
	if !ok {
		return nil
	}
	for n := range int32(topic.NumPartitions()) {
		p, _ := topic.Partition(n)
		if p.Leader != s.o.BrokerID {
			continue
		}
		offsets, err := s.o.Offsets(ctx, n)
		if err != nil {
			// The coordinator is still loading this partition, which must not hold up the others.
			postponed = errNoSnapshot
			continue
		}
		content, _ := json.Marshal(offsets) // cannot fail
		key := fmt.Sprint(prefix, offsetsPrefix, n)
		digest := sha256.Sum256(fmt.Appendf(nil, "%s %d %x", key, p.LeaderEpoch, sha256.Sum256(content)))
		if s.saved[n] == digest {
			continue
		}
		delete(s.saved, n) // a write that fails may still take effect
		if err := s.save(ctx, key, int64(p.LeaderEpoch), content); err != nil {
			return err
		}
		s.saved[n] = digest
	}
	return postponed
}

// save replaces a document unless it is intact, and has the same content or a later writer.
func (s *snapshotter) save(ctx context.Context, key string, order int64, content []byte) error {
	for {
		var stored snapshotPart
		version, err := s.m.bucket.Read(ctx, key, &stored)
		if err != nil && !damaged(err) {
			return err
		}
		upToDate := stored.Order > order || bytes.Equal(stored.Content, content)
		if err == nil && upToDate {
			return nil
		}
		_, err = s.m.bucket.Write(ctx, key, snapshotPart{order, s.m.o.Now().UnixMilli(), content}, version)
		if !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// snapshotOf returns the part of img that a restore needs.
func snapshotOf(img *metadata.Image, o SnapshotOptions) *Snapshot {
	s := &Snapshot{}
	if offsets, ok := img.Topic(kafka.GroupTopic); ok {
		s.OffsetParts = offsets.NumPartitions()
	}
	for name, topic := range img.Topics().All() {
		internal := name == kafka.GroupTopic || name == kafka.TransactionTopic || name == kafka.ShareTopic ||
			name == kafka.EventTopic
		if internal {
			continue // the restored cluster creates its own
		}
		t := TopicDefinition{
			ID: topic.ID, Name: name, Partitions: int32(topic.NumPartitions()),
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
	if name == metadata.IncarnationSetting || name == metadata.RetentionPauseSetting {
		return false // a restore sets both itself, and the old values would undo that
	}
	definition, known := config.LookupBroker(name)
	mayBeSecret := !known || definition.Sensitive()
	return o.Credentials || !mayBeSecret
}

// keys lists the objects below prefix, sorted.
func (b Bucket) keys(ctx context.Context, prefix string) (keys []string, err error) {
	err = b.Store.List(ctx, prefix, func(o Object) error {
		if !strings.HasSuffix(o.Key, tmpSuffix) {
			keys = append(keys, o.Key)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", prefix, err)
	}
	slices.Sort(keys)
	return keys, nil
}

// readPart decodes the content of a snapshot's document into v, and returns its time.
func (b Bucket) readPart(ctx context.Context, key string, v any) (int64, error) {
	var part snapshotPart
	if _, err := b.Read(ctx, key, &part); err != nil {
		return 0, err
	}
	if err := json.Unmarshal(part.Content, v); err != nil {
		return 0, fmt.Errorf("read %s: %w: %w", key, ErrCorrupt, err)
	}
	return part.Time, nil
}

// Snapshots returns the stored snapshots, newest first. It returns ErrCorrupt, with the readable ones, if the metadata
// of one is corrupt.
func (b Bucket) Snapshots(ctx context.Context) (all []*Snapshot, damage error) {
	prefix := b.ClusterKey(snapshotsPrefix)
	keys, err := b.keys(ctx, prefix)
	if err != nil {
		return nil, err
	}
	for _, key := range keys {
		name, ok := strings.CutSuffix(strings.TrimPrefix(key, prefix), metadataName)
		if !ok {
			continue // an offsets document
		}
		s := &Snapshot{Name: name}
		s.Time, err = b.readPart(ctx, key, s)
		if err == nil {
			all = append(all, s)
		} else if damaged(err) {
			damage = errors.Join(damage, err)
		} else {
			return nil, err
		}
	}
	slices.SortFunc(all, func(a, b *Snapshot) int {
		return cmp.Or(cmp.Compare(b.Incarnation, a.Incarnation), cmp.Compare(b.Time, a.Time))
	})
	return all, damage
}

// CommittedOffsets returns the committed offsets of a snapshot. Those of one group are adjacent. If documents are
// missing or corrupt, it returns ErrCorrupt with the offsets of the others.
func (b Bucket) CommittedOffsets(ctx context.Context, s *Snapshot) (all []CommittedOffset, err error) {
	prefix := b.ClusterKey(snapshotsPrefix + s.Name + offsetsPrefix)
	keys, err := b.keys(ctx, prefix)
	if err != nil {
		return nil, err
	}
	var unreadable []string
	// Without this count, a lost document would look like a partition without groups.
	for n := range s.OffsetParts {
		if key := fmt.Sprint(prefix, n); !slices.Contains(keys, key) {
			unreadable = append(unreadable, key)
		}
	}
	for _, key := range keys {
		var offsets []CommittedOffset
		if _, err := b.readPart(ctx, key, &offsets); damaged(err) {
			unreadable = append(unreadable, key)
		} else if err != nil {
			return nil, err
		}
		all = append(all, offsets...)
	}
	if len(unreadable) > 0 {
		return all, fmt.Errorf("%w: snapshot %s lacks the committed offsets of some groups: %d of its "+
			"documents, such as %s, are missing or corrupt", ErrCorrupt, s.Name, len(unreadable), unreadable[0])
	}
	return all, nil
}
