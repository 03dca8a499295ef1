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
//	<cluster id>/cluster/snapshots/<name>/shares/<n>      written by the leader of partition n of __share_group_state
//	<cluster id>/cluster/snapshots/<name>/progress/<id>   written by each broker while backup is on; see progress
//
// Each document is replaced when its content changes. A cluster that has lost all its disks restarts with the same
// cluster ID and incarnation, and must not replace the snapshot that it is about to be restored from. So the name has
// the incarnation and a topic ID, which that cluster cannot share; see snapshotOrigin.
const (
	snapshotsPrefix = "snapshots/"
	metadataName    = "/metadata"
	offsetsPrefix   = "/offsets/"
	sharesPrefix    = "/shares/"
	progressPrefix  = "/progress/"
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
	// OffsetParts is the number of offsets documents.
	OffsetParts int `json:"offsetParts,omitempty"`
	// ShareParts is the number of documents with the start offsets of share groups.
	ShareParts int `json:"shareParts,omitempty"`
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
	// Share is set for the start offset of a share group (KIP-932).
	Share bool `json:"share,omitempty"`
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
	Offsets OffsetReader
	// ShareOffsets does the same for the start offsets in a partition of __share_group_state.
	ShareOffsets OffsetReader
}

// OffsetReader returns the offsets in a partition of a coordinator's topic.
type OffsetReader func(ctx context.Context, partition int32) ([]CommittedOffset, error)

// snapshotter is the state of the goroutine that writes snapshots.
type snapshotter struct {
	m *Manager
	o SnapshotOptions
	// saved has a digest of each offsets document that is known to be stored, so that an idle group costs no request.
	// It is cleared at auditedAt, so that a document that has gone missing is written again.
	saved     map[string][sha256.Size]byte
	auditedAt time.Time
	losses    int // as in ownership
	// confirmed is the Manager's metadataTime at the start of the current round. checked has it for each document that
	// the round has brought up to date. Both are in Unix ms.
	confirmed int64
	checked   map[string]int64
}

// StartSnapshots writes this broker's part of the cluster snapshot periodically, while a topic is tiered or backed up.
// It also reports breaches of the backup's recovery point. Call it once.
func (m *Manager) StartSnapshots(o SnapshotOptions) {
	if m.o.ReadOnly {
		return
	}
	s := &snapshotter{m: m, o: o, saved: map[string][sha256.Size]byte{}}
	m.spawn(s.run)
	m.spawn(m.watchBackup)
}

// errNoSnapshot postpones a snapshot without counting as a failure.
var errNoSnapshot = errors.New("no topic is tiered or backed up, or a coordinator is loading")

func (s *snapshotter) run() {
	m := s.m
	task := task{m: m}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-m.ctx.Done():
			return
		case <-m.reconfigured:
		case <-timer.C:
		}
		began := m.o.Now()
		err := s.round(m.ctx)
		if errors.Is(err, errNoSnapshot) || interrupted(err) {
			// This is neither a snapshot nor a failure. The cause may pass long before the next snapshot would be due.
			timer.Reset(min(s.interval()/2, max(m.o.Interval, time.Second)))
			continue
		}
		m.mu.Lock()
		m.snapshotErr = err
		if err == nil {
			m.snapshots.point, m.snapshots.observed = began, began
		}
		m.mu.Unlock()
		pause := task.finished(err, events.Entry{})
		if err == nil {
			pause = s.interval()
		}
		timer.Reset(pause)
	}
}

// interval returns the time between snapshots. That of a backup leaves time for a retry.
func (s *snapshotter) interval() time.Duration {
	if backup := s.m.Settings().BackupInterval; backup > 0 {
		return min(s.o.Interval, backup/2)
	}
	return s.o.Interval
}

// expect notes whether backup needs a snapshot, so that only one that is needed can be overdue.
func (s *snapshotter) expect(needed bool) {
	s.m.mu.Lock()
	defer s.m.mu.Unlock()
	if !needed {
		s.m.snapshots.since = time.Time{}
	} else if s.m.snapshots.since.IsZero() {
		s.m.snapshots.since = s.m.o.Now()
	}
}

func (s *snapshotter) round(ctx context.Context) error {
	// After this time, the metadata may have changed, and another coordinator may have accepted commits.
	s.confirmed = s.m.metadataTime().UnixMilli()
	img := s.m.image.Load()
	settings := s.m.o.Settings(img)
	backup := settings.BackupInterval > 0
	origin, ok := snapshotOrigin(img, backup)
	s.expect(ok && backup)
	if !ok {
		return errNoSnapshot
	}
	if err := s.m.writable(ctx); err != nil {
		return err
	}
	if losses := s.m.admission.current().losses; losses != s.losses || time.Since(s.auditedAt) >= s.m.o.OrphanInterval {
		s.losses = losses
		// A document that has gone missing is written again, even if its groups are idle.
		clear(s.saved)
		s.auditedAt = time.Now()
	}
	s.checked = map[string]int64{}
	prefix := s.m.bucket.ClusterKey(fmt.Sprintf("%s%d-%s", snapshotsPrefix, settings.Incarnation, origin))
	// The offsets go first: a snapshot is found by its metadata.
	var postponed error
	for _, kind := range [...]offsetKind{
		{kafka.GroupTopic, offsetsPrefix, s.o.Offsets}, {kafka.ShareTopic, sharesPrefix, s.o.ShareOffsets},
	} {
		if err := s.saveOffsets(ctx, img, prefix, kind); errors.Is(err, errNoSnapshot) {
			postponed = err
		} else if err != nil {
			return err
		}
	}
	if s.writesMetadata(img) {
		snapshot := snapshotOf(img, s.o, backup)
		snapshot.Incarnation = settings.Incarnation
		content, err := json.Marshal(snapshot)
		if err == nil {
			err = s.save(ctx, prefix+metadataName, img.Offset(), content)
		}
		if err != nil {
			return err
		}
		s.checked[metadataName] = s.confirmed
	}
	if !backup {
		return postponed
	}
	return cmp.Or(s.saveProgress(ctx, img, prefix), postponed)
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

// snapshotOrigin returns a topic ID that identifies the cluster's metadata log, or false if no topic is tiered or
// backed up. It is that of __consumer_offsets, which practically never changes, or else that of such a topic.
func snapshotOrigin(img *metadata.Image, backup bool) (kafka.UUID, bool) {
	for name, topic := range img.Topics().All() {
		if img.Tiered(name) || (backup && img.BackupAllowed(name)) {
			if offsets, ok := img.Topic(kafka.GroupTopic); ok {
				return offsets.ID, true
			}
			return topic.ID, true
		}
	}
	return kafka.ZeroUUID, false
}

// offsetKind is a coordinator's topic, and the documents that have its offsets.
type offsetKind struct {
	topic, prefix string
	read          OffsetReader
}

// saveOffsets stores the offsets of the partitions of a coordinator's topic that this broker leads. It returns
// errNoSnapshot if it had to leave one out.
func (s *snapshotter) saveOffsets(
	ctx context.Context, img *metadata.Image, prefix string, kind offsetKind,
) (postponed error) {
	topic, ok := img.Topic(kind.topic)
	if !ok {
		return nil
	}
	for n := range int32(topic.NumPartitions()) {
		p, _ := topic.Partition(n)
		if p.Leader != s.o.BrokerID {
			continue
		}
		offsets, err := kind.read(ctx, n)
		if err != nil {
			// The coordinator is still loading this partition, which must not hold up the others.
			postponed = errNoSnapshot
			continue
		}
		content, _ := json.Marshal(offsets) // cannot fail
		name := fmt.Sprint(kind.prefix, n)
		key := prefix + name
		digest := sha256.Sum256(fmt.Appendf(nil, "%s %d %x", key, p.LeaderEpoch, sha256.Sum256(content)))
		if s.saved[name] != digest {
			delete(s.saved, name) // a write that fails may still take effect
			if err := s.save(ctx, key, int64(p.LeaderEpoch), content); err != nil {
				return err
			}
			s.saved[name] = digest
		}
		s.checked[name] = s.confirmed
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
			continue // another document of the snapshot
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

// offsetDocuments returns the names of the documents with offsets that the snapshot must have.
func (s *Snapshot) offsetDocuments() (names []string) {
	for n := range s.OffsetParts {
		names = append(names, fmt.Sprint(offsetsPrefix, n))
	}
	for n := range s.ShareParts {
		names = append(names, fmt.Sprint(sharesPrefix, n))
	}
	return names
}

// CommittedOffsets returns the committed offsets of a snapshot, and the start offsets of its share groups. If documents
// are missing or corrupt, it returns ErrCorrupt with the offsets of the others.
func (b Bucket) CommittedOffsets(ctx context.Context, s *Snapshot) (all []CommittedOffset, err error) {
	prefix := b.ClusterKey(snapshotsPrefix + s.Name)
	keys, err := b.keys(ctx, prefix+"/")
	if err != nil {
		return nil, err
	}
	keys = slices.DeleteFunc(keys, func(key string) bool {
		return !strings.HasPrefix(key, prefix+offsetsPrefix) && !strings.HasPrefix(key, prefix+sharesPrefix)
	})
	var unreadable []string
	// Without this count, a lost document would look like a partition without groups.
	for _, name := range s.offsetDocuments() {
		if !slices.Contains(keys, prefix+name) {
			unreadable = append(unreadable, prefix+name)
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
