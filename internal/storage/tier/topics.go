package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// storedDefinition is the definition of a topic that this broker last saw in the store.
type storedDefinition struct {
	lock slots // serializes the topic's partitions, so that only one writes
	TopicDefinition
}

// sameAs ignores the metadata offset. The replication factor varies during a reassignment, so it is ignored too.
func (t *TopicDefinition) sameAs(o *TopicDefinition) bool {
	return t.Name == o.Name && t.Partitions == o.Partitions && t.Incarnation == o.Incarnation &&
		t.Defaults == o.Defaults && t.BackedUp == o.BackedUp && t.BackupRetentionMs == o.BackupRetentionMs &&
		maps.Equal(t.Configs, o.Configs)
}

// defineTopic stores the current definition of a topic, unless the store has the same or a newer one.
func (m *Manager) defineTopic(ctx context.Context, id kafka.UUID) error {
	m.mu.Lock()
	img := m.image.Load()
	topic, ok := img.TopicByID(id)
	stored := m.definitions[id]
	if ok && stored == nil {
		stored = &storedDefinition{lock: make(slots, 1)}
		m.definitions[id] = stored
	}
	m.mu.Unlock()
	if !ok {
		return ErrRoleChanged // the topic was deleted, and its replicas are about to stop
	}
	if err := stored.lock.acquire(ctx); err != nil {
		return err
	}
	defer stored.lock.release()
	want := m.Settings().definitionOf(img, topic)
	want.MetadataOffset = img.Offset()
	if stored.sameAs(&want) {
		return nil // every round of every partition comes here, and must not cost a request
	}
	if err := m.bucket.storeDefinition(ctx, want); err != nil {
		return err
	}
	stored.TopicDefinition = want
	return nil
}

// definitionOf returns the definition of a topic in img, without the metadata offset.
func (s Settings) definitionOf(img *metadata.Image, topic *metadata.Topic) TopicDefinition {
	t := TopicDefinition{
		ID: topic.ID, Name: topic.Name, Partitions: int32(topic.NumPartitions()), Incarnation: s.Incarnation,
		Configs:           img.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic.Name}),
		Defaults:          s.Retention,
		BackedUp:          s.BackupInterval > 0 && img.BackupAllowed(topic.Name),
		BackupRetentionMs: s.BackupRetentionOf(img, topic.Name).Milliseconds(),
	}
	if first, ok := topic.Partition(0); ok {
		// During a reassignment, Replicas has both the old and the new ones.
		t.ReplicationFactor = int16(len(first.Replicas) - len(first.RemovingReplicas))
	}
	return t
}

// BackupRetentionOf returns the effective remote.log.backup.retention.ms of a topic in img, or 0 if backup is off.
func (s Settings) BackupRetentionOf(img *metadata.Image, topic string) time.Duration {
	if s.BackupInterval == 0 {
		return 0
	}
	resource := metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic}
	override, _ := img.ConfigValue(resource, "remote.log.backup.retention.ms")
	if ms, err := strconv.ParseInt(strings.TrimSpace(override), 10, 64); err == nil {
		return saturate.Millis(ms)
	}
	return s.BackupRetention
}

// storeDefinition writes want, unless the store has an intact definition that is the same or newer.
func (b Bucket) storeDefinition(ctx context.Context, want TopicDefinition) error {
	key := b.ClusterKey(topicsPrefix + want.ID.String())
	for {
		var have TopicDefinition
		version, err := b.Read(ctx, key, &have)
		if err != nil && !damaged(err) {
			return err
		}
		// The leaders of all partitions write the definition. One whose metadata lags must not undo a change.
		older := cmp.Or(cmp.Compare(have.Incarnation, want.Incarnation),
			cmp.Compare(have.MetadataOffset, want.MetadataOffset)) < 0
		outdated := older && !have.sameAs(&want)
		if err == nil && !outdated {
			return nil
		}
		// A restore creates a large topic in steps. If it is interrupted, the next one must still find all partitions.
		want.Partitions = max(want.Partitions, have.Partitions)
		if _, err := b.Write(ctx, key, want, version); !errors.Is(err, ErrConflict) {
			return err
		}
	}
}

// forgetDefinition makes the next defineTopic read the store.
func (m *Manager) forgetDefinition(id kafka.UUID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.definitions, id)
}

// A topic's objects are deleted only after a broker has seen the topic disappear from its metadata. Absence from the
// metadata is not enough: a cluster that lost all its disks has no topics, and must leave the store intact. The broker
// writes a marker, and the objects stay for the backup's retention from then on, or without backup for the grace period.

// topicDeleted queues the deletion of a topic's objects. Every broker does, so that any one can finish it.
func (m *Manager) topicDeleted(id kafka.UUID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.definitions, id)
	m.deletions[id] = false
	m.wakeDeletions()
}

func (m *Manager) wakeDeletions() { signal(m.deleted) }

// deletedFile returns the file that remembers a deleted topic across a restart while the store is down.
func (m *Manager) deletedFile(id kafka.UUID) string {
	return filepath.Join(m.o.Dir, id.String()+extension.FileDeletedTopicSuffix)
}

// deleteTopics deletes the objects of deleted topics until Close.
func (m *Manager) deleteTopics() {
	entries, _ := m.o.FS.ReadDir(m.o.Dir) // usually missing
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), extension.FileDeletedTopicSuffix); ok {
			if id, err := kafka.ParseUUID(name); err == nil {
				m.topicDeleted(id)
			}
		}
	}
	defer m.rememberDeletions() // for a topic that is deleted just before Close
	task := task{m: m}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-m.ctx.Done():
			return
		case <-m.deleted:
		case <-timer.C:
		}
		wait, err := m.purgeDeleted(m.rememberDeletions())
		if pause := task.finished(err, events.Entry{}); err != nil {
			timer.Reset(pause)
		} else {
			timer.Reset(wait)
		}
	}
}

// rememberDeletions returns the queued deletions and records the new ones on disk. That is best effort: at worst the
// objects stay in the store.
func (m *Manager) rememberDeletions() map[kafka.UUID]bool {
	m.mu.Lock()
	queued := maps.Clone(m.deletions)
	for id := range m.deletions {
		m.deletions[id] = true
	}
	m.mu.Unlock()
	for id, recorded := range queued {
		if !recorded && m.o.FS.MkdirAll(m.o.Dir, 0o755) == nil {
			_ = vfs.WriteFileAtomic(m.o.FS, m.deletedFile(id), nil)
		}
	}
	return queued
}

// purgeDeleted marks the queued topics as deleted in the store, then removes the objects of every marked topic whose
// grace period has ended. It returns how long to wait before the next call.
func (m *Manager) purgeDeleted(queued map[kafka.UUID]bool) (wait time.Duration, err error) {
	ctx := m.ctx
	if !m.o.Active() {
		// The metadata may be out of date, and it decides whether a marked topic exists.
		return 0, errInactive
	}
	if m.WhyApplicationsWait(m.image.Load()) != "" {
		// The markers are those of the lost cluster, and the operator may be about to restore a topic that it has deleted.
		return 0, errInactive
	}
	for id := range queued {
		if err := m.markDeleted(ctx, id); err != nil {
			return 0, err
		}
		if err := m.o.FS.Remove(m.deletedFile(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			// The marker is stored, so the file only makes the next start repeat this.
			m.o.Logger.Warn("failed to remove the record of a deleted topic", "topicId", id, "error", err)
		}
		m.mu.Lock()
		delete(m.deletions, id)
		m.mu.Unlock()
	}
	marked, err := m.bucket.topicIDs(ctx, deletedPrefix)
	if err != nil {
		return 0, err
	}
	wait = m.o.OrphanInterval
	var kept []log.Discarded
	for _, id := range marked {
		waiting, due, failure := m.applyMarker(ctx, id)
		err = errors.Join(err, failure) // one topic must not hold up the others
		if waiting == nil {
			continue
		}
		now := m.o.Now().UnixMilli()
		restorable := m.image.Load().Restorable(id)
		if !restorable { // otherwise the next call comes when the controller has forgotten the topic
			wait = min(wait, saturate.Millis(max(due-now, 1)))
		}
		onlyInHistory := !restorable && failure == nil && now >= m.graceEnd(id, waiting)
		if onlyInHistory {
			continue // `stele discarded purge` does not remove it, so it is not listed there
		}
		kept = append(kept, log.Discarded{
			Topic: waiting.Name, Partition: -1, Bytes: -1, Time: waiting.Time, Cause: "the topic was deleted",
			Requested: true, Dir: m.bucket.TopicPrefix(id),
		})
	}
	m.mu.Lock()
	m.kept = kept
	m.mu.Unlock()
	return wait, err
}

// applyMarker removes the objects of a marked topic if that is due. Until they are gone, it returns the marker, and
// when to call it again (Unix ms).
func (m *Manager) applyMarker(ctx context.Context, id kafka.UUID) (_ *deletionMarker, due int64, _ error) {
	key, marker := m.bucket.ClusterKey(deletedPrefix+id.String()), &deletionMarker{}
	version, err := m.bucket.Read(ctx, key, marker)
	if errors.Is(err, ErrCorrupt) { // the time of the deletion is lost, so the grace period starts again
		marker = m.newMarker(id.String())
		if err = m.writable(ctx); err == nil {
			_, err = m.bucket.Write(ctx, key, marker, version)
		}
	}
	if errors.Is(err, ErrNotFound) {
		return nil, 0, nil // another broker has finished
	} else if err != nil {
		return nil, 0, err
	}
	img := m.image.Load()
	if _, exists := img.TopicByID(id); exists {
		return nil, 0, m.dropForeignMarker(ctx, key, marker, img)
	}
	if due, err = m.purgeTime(ctx, id, marker); err != nil {
		return marker, due, err
	}
	// Only the controller ends the time in which a topic can be undeleted, so that no undelete can race with the purge.
	isKept := img.Restorable(id) || m.o.Now().UnixMilli() < due
	if isKept {
		return marker, due, nil
	}
	if err = m.mayDelete(ctx); err == nil {
		err = m.bucket.deleteTopic(ctx, id)
	}
	if err != nil {
		return marker, due, err
	}
	m.o.Logger.Info("deleted the remote objects of a deleted topic", "topicId", id)
	return nil, 0, nil
}

// graceEnd returns when the grace period of a deleted topic ends, in Unix ms. A purge ends the grace period, but not the backup's
// retention: an operator who needs disk space must not lose the backup as well.
func (m *Manager) graceEnd(id kafka.UUID, marker *deletionMarker) int64 {
	if m.image.Load().Purged(id) {
		return 0
	}
	return m.Settings().Grace.End(marker.Time)
}

// purgeTime returns the earliest time at which the objects of a deleted topic may be removed, in Unix ms.
func (m *Manager) purgeTime(ctx context.Context, id kafka.UUID, marker *deletionMarker) (int64, error) {
	settings, now := m.Settings(), m.o.Now().UnixMilli()
	var topic TopicDefinition
	if _, err := m.bucket.Read(ctx, m.bucket.ClusterKey(topicsPrefix+id.String()), &topic); damaged(err) {
		// The topic's own settings are lost, so those of the cluster apply.
		topic = TopicDefinition{Name: marker.Name, BackedUp: settings.BackupInterval > 0}
		topic.BackupRetentionMs = settings.BackupRetentionOf(metadata.EmptyImage(), marker.Name).Milliseconds()
	} else if err != nil {
		return 0, err
	}
	// A topic that has opted out of backup may still have a history from before.
	due := saturate.Add(marker.Time, topic.BackupRetentionMs)
	ofCoordinator := kafka.OwnedByCluster(topic.Name)
	if !topic.BackedUp && !ofCoordinator && topic.BackupRetentionMs == 0 {
		return m.graceEnd(id, marker), nil
	}
	if now < due {
		return due, nil
	}
	nextCheck := now + cmp.Or(settings.BackupInterval, m.o.OrphanInterval).Milliseconds()
	if m.historyFrozen(id) {
		return nextCheck, nil
	}
	point, complete, err := m.protectedPoints(ctx, topic.Name)
	if err != nil || point == nil {
		return due, err
	}
	_, inPoint := point.Positions[id]
	_, inComplete := complete.Positions[id]
	mayBeInLaterPoint := ofCoordinator && point.Time < marker.Time
	if inPoint || inComplete || mayBeInLaterPoint {
		return nextCheck, nil
	}
	return due, nil
}

// dropForeignMarker removes the marker of a topic that exists in img, unless img may only be lagging. A copy of this
// cluster wrote it, or this cluster before it was restored from a backup. A restore would otherwise leave the topic
// out.
func (m *Manager) dropForeignMarker(
	ctx context.Context, key string, marker *deletionMarker, img *metadata.Image,
) error {
	ofEarlierStoreEpoch := marker.Incarnation < m.Settings().Incarnation
	caughtUp := marker.MetadataOffset <= img.Offset()
	if !ofEarlierStoreEpoch && !caughtUp {
		return nil
	}
	if err := m.writable(ctx); err != nil {
		return err
	}
	return m.bucket.deleteKeys(ctx, []string{key})
}

func (m *Manager) newMarker(name string) *deletionMarker {
	return &deletionMarker{
		Incarnation: m.Settings().Incarnation, MetadataOffset: m.image.Load().Offset(), Time: m.o.Now().UnixMilli(),
		Name: name,
	}
}

// markDeleted writes a topic's deletion marker if the topic has anything in the store.
func (m *Manager) markDeleted(ctx context.Context, id kafka.UUID) error {
	if _, restored := m.image.Load().TopicByID(id); restored {
		return nil // a restore has created the topic again, with its old ID
	}
	definition := TopicDefinition{Name: id.String()}
	_, err := m.bucket.Read(ctx, m.bucket.ClusterKey(topicsPrefix+id.String()), &definition)
	if damaged(err) {
		// Another broker may have finished before this one's last upload arrived.
		var hasObjects bool
		hasObjects, err = m.bucket.hasObjects(ctx, m.bucket.TopicPrefix(id))
		if err == nil && !hasObjects {
			return nil // there is nothing to delete, as for every topic that was never tiered
		}
	}
	if err != nil {
		return fmt.Errorf("look up deleted topic %s: %w", id, err)
	}
	if err := m.writable(ctx); err != nil {
		return err
	}
	return m.bucket.createMarker(ctx, id, m.newMarker(definition.Name))
}

// MarkDeleted makes the brokers treat a topic as deleted at a time. It is for a topic that the cluster of the given
// store epoch has never had, so that no broker sees it disappear.
func (b Bucket) MarkDeleted(ctx context.Context, t TopicDefinition, storeEpoch int64, at time.Time) error {
	return b.createMarker(ctx, t.ID, &deletionMarker{Incarnation: storeEpoch, Time: at.UnixMilli(), Name: t.Name})
}

func (b Bucket) createMarker(ctx context.Context, id kafka.UUID, marker *deletionMarker) error {
	_, err := b.Write(ctx, b.ClusterKey(deletedPrefix+id.String()), marker, Absent)
	if errors.Is(err, ErrConflict) {
		return nil // another broker was first
	}
	return err
}

// hasObjects reports whether any object is below prefix. It ends the listing at the first.
func (b Bucket) hasObjects(ctx context.Context, prefix string) (bool, error) {
	found := errors.New("found")
	err := b.Store.List(ctx, prefix, func(Object) error { return found })
	if errors.Is(err, found) {
		return true, nil
	}
	return false, err
}
