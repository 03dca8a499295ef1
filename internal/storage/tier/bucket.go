package tier

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/document"
)

// ErrCorrupt matches the errors for an object that fails its checksum or is malformed.
var ErrCorrupt = document.ErrCorrupt

// Bucket reads and writes one cluster's objects in a Store:
//
//	<cluster id>/<topic id>/<partition>/manifest
//	<cluster id>/<topic id>/<partition>/<start offset>-<leader epoch>-<random>.segment or .page
//	<cluster id>/<topic id>/<partition>/<start offset>-<leader epoch>-<random>-<time>.saved
//	<cluster id>/cluster/owner
//	<cluster id>/cluster/heartbeat
//	<cluster id>/cluster/checks/<broker id>
//	<cluster id>/cluster/topics/<topic id>
//	<cluster id>/cluster/deleted/<topic id>
//
// Errors name the key. Reads of a missing object return ErrNotFound.
type Bucket struct {
	Store     Store
	ClusterID string
}

const (
	manifestName  = "manifest"
	segmentSuffix = ".segment"
	pageSuffix    = ".page"
	// replacedSuffix marks the saved manifest of a Discarded.
	replacedSuffix = ".replaced"

	ownerName     = "owner"
	topicsPrefix  = "topics/"
	deletedPrefix = "deleted/"
)

// ClusterKey returns the key of an object that belongs to no partition.
func (b Bucket) ClusterKey(name string) string { return b.ClusterID + "/cluster/" + name }

// TopicPrefix returns the prefix of all objects of a topic's partitions.
func (b Bucket) TopicPrefix(topic kafka.UUID) string { return b.ClusterID + "/" + topic.String() + "/" }

// Key returns the key of a partition's object, such as Entry.Object. With an empty name it is the partition's prefix.
func (b Bucket) Key(p kafka.TopicIDPartition, name string) string {
	return fmt.Sprintf("%s%d/%s", b.TopicPrefix(p.TopicID), p.Partition, name)
}

// objectName returns a name that was never used before.
func objectName(start int64, leaderEpoch int32, suffix string) string {
	return fmt.Sprintf("%020d-%d-%s%s", start, leaderEpoch, randomName(), suffix)
}

// randomName returns 64 random bits in hexadecimal.
func randomName() string {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// parseObjectName returns the arguments of objectName.
func parseObjectName(name string) (start int64, leaderEpoch int32, ok bool) {
	_, err := fmt.Sscanf(name, "%d-%d-", &start, &leaderEpoch)
	return start, leaderEpoch, err == nil
}

// Read decodes the document at key into v and returns its version. It also returns the version of a document that is
// corrupt, so that Write can replace it.
func (b Bucket) Read(ctx context.Context, key string, v any) (Version, error) {
	data, version, err := b.Store.Get(ctx, key)
	if err == nil {
		err = document.Decode(data, v)
	}
	if err != nil {
		return version, fmt.Errorf("read %s: %w", key, err)
	}
	return version, nil
}

// Write stores v as the document at key if its version is expected, and otherwise fails with ErrConflict.
func (b Bucket) Write(ctx context.Context, key string, v any, expected Version) (Version, error) {
	data := document.Encode(v)
	if len(data) > MaxDocumentBytes {
		// Store.Get would refuse to read it back.
		return Absent, fmt.Errorf("write %s: %d bytes exceed the limit of %d", key, len(data), MaxDocumentBytes)
	}
	version, err := b.Store.PutIf(ctx, key, data, expected)
	if err != nil {
		return Absent, fmt.Errorf("write %s: %w", key, err)
	}
	return version, nil
}

// Manifest reads a partition's manifest. The version is as in Read.
func (b Bucket) Manifest(ctx context.Context, p kafka.TopicIDPartition) (*Manifest, Version, error) {
	return b.manifestNamed(ctx, p, manifestName)
}

// manifestNamed reads the live manifest or a saved one.
func (b Bucket) manifestNamed(ctx context.Context, p kafka.TopicIDPartition, name string) (*Manifest, Version, error) {
	m, key := &Manifest{}, b.Key(p, name)
	version, err := b.Read(ctx, key, m)
	if err != nil {
		return nil, version, err
	}
	if err := m.check(); err != nil {
		return nil, version, fmt.Errorf("read %s: %w: %w", key, ErrCorrupt, err)
	}
	return m, version, nil
}

// Page returns the entries of one of a manifest's pages, without those that have expired.
func (b Bucket) Page(ctx context.Context, p kafka.TopicIDPartition, page Entry) ([]Entry, error) {
	var entries []Entry
	key := b.Key(p, page.Object)
	if _, err := b.Read(ctx, key, &entries); err != nil {
		return nil, err
	}
	entries = entriesFrom(entries, page.Start)
	spansPage := len(entries) > 0 && entries[0].Start <= page.Start && entries[len(entries)-1].End == page.End
	if !spansPage || checkContiguous(entries) != nil {
		// Readers index the entries by offset, and rely on finding one for each offset of the page.
		return nil, fmt.Errorf("read %s: %w: does not cover offsets %d to %d", key, ErrCorrupt, page.Start, page.End)
	}
	return entries, nil
}

// Entries returns all entries of m, oldest first. It reads every page.
func (b Bucket) Entries(ctx context.Context, p kafka.TopicIDPartition, m *Manifest) ([]Entry, error) {
	var all []Entry
	read := func(ctx context.Context, page Entry) ([]Entry, error) { return b.Page(ctx, p, page) }
	err := inOrder(ctx, m.Pages, requestsAhead, read, func(_ Entry, entries []Entry) error {
		all = append(all, entries...)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return append(all, m.Entries...), nil
}

// Trailer reads the trailer of an entry that is not Lost.
func (b Bucket) Trailer(ctx context.Context, p kafka.TopicIDPartition, e Entry) (*Trailer, error) {
	if e.isPlaceholder() {
		return nil, fmt.Errorf("no object has offsets %d to %d (%w)", e.Start, e.End-1, ErrNotFound)
	}
	var t *Trailer
	var data bytes.Buffer
	key := b.Key(p, e.Object)
	err := b.copyRange(ctx, &data, key, e.Size, e.TrailerSize)
	if err == nil {
		t, err = decodeTrailer(e, data.Bytes())
	}
	if err != nil {
		return nil, fmt.Errorf("read the trailer of %s: %w", key, err)
	}
	return t, nil
}

func decodeTrailer(e Entry, data []byte) (*Trailer, error) {
	t := &Trailer{}
	if err := document.Decode(data, t); err != nil {
		return nil, err
	}
	// The entry of an object that was found by listing has no offsets yet.
	hasOffsets := e.End > 0
	coversEntry := t.Start <= e.Start && e.End <= t.End
	if hasOffsets && !coversEntry {
		// The trailer is intact, but another object was copied to this key.
		return nil, fmt.Errorf("%w: it has offsets %d to %d", ErrCorrupt, t.Start, t.End-1)
	}
	return t, nil
}

// Chunk copies the batches of one chunk to w. It returns ErrCorrupt, after writing, if they fail the checksum.
func (b Bucket) Chunk(ctx context.Context, p kafka.TopicIDPartition, e Entry, c Chunk, w io.Writer) error {
	key, sum := b.Key(p, e.Object), newChecksum()
	err := b.copyRange(ctx, io.MultiWriter(w, sum), key, c.Position, c.Size)
	if err == nil {
		err = c.verify(sum.Sum32())
	}
	if err != nil {
		return fmt.Errorf("read offsets %d to %d of %s: %w", c.Start, c.End-1, key, err)
	}
	return nil
}

func (b Bucket) copyRange(ctx context.Context, w io.Writer, key string, position, length int64) error {
	r, err := b.Store.GetRange(ctx, key, position, length)
	if err != nil {
		return err
	}
	defer r.Close()
	var buffer []byte
	if _, readsDirectly := w.(io.ReaderFrom); !readsDirectly {
		const maxBuffer = 128 << 10
		buffer = make([]byte, max(1, min(length, maxBuffer))) // CopyBuffer panics on an empty one
	}
	n, err := io.CopyBuffer(w, io.LimitReader(r, length), buffer)
	if err == nil && n < length {
		// The store has ended the response without an error, so the object is shorter than it was uploaded.
		return fmt.Errorf("%w: got %d of %d bytes", ErrCorrupt, n, length)
	}
	return err
}

// deleteKeys deletes any number of objects.
func (b Bucket) deleteKeys(ctx context.Context, keys []string) error {
	for batch := range slices.Chunk(keys, MaxDeleteKeys) {
		if err := b.Store.Delete(ctx, batch); err != nil {
			return fmt.Errorf("delete %d objects from %s on: %w", len(batch), batch[0], err)
		}
	}
	return nil
}

// TopicDefinition describes a topic for a restore. It is stored before the topic's first manifest.
type TopicDefinition struct {
	ID                kafka.UUID        `json:"id"`
	Name              string            `json:"name"`
	Partitions        int32             `json:"partitions"`
	ReplicationFactor int16             `json:"replicationFactor"`
	Configs           map[string]string `json:"configs"` // the topic's overrides
	// Defaults is the retention that applied unless Configs overrides it.
	Defaults Retention `json:"defaults,omitzero"`
	// Incarnation and MetadataOffset order the versions of a definition.
	Incarnation    int64 `json:"incarnation"`
	MetadataOffset int64 `json:"metadataOffset"`
	// BackedUp is set if backup was on for the topic. It stays set if backup is turned off for the whole cluster.
	BackedUp bool `json:"backedUp,omitempty"`
	// BackupRetentionMs is the effective remote.log.backup.retention.ms. It is 0 in a cluster without backup.
	BackupRetentionMs int64 `json:"backupRetentionMs,omitempty"`
	// FromSnapshot is set by Bucket.Topics if the stored definition is missing or corrupt.
	FromSnapshot bool `json:"-"`
	// DeletedAt is set by Bucket.DeletedTopics: when the deletion was noted in the store (Unix ms), or 0 if that is lost.
	DeletedAt int64 `json:"-"`
}

// Tiered reports whether the topic has remote.storage.enable=true.
func (t TopicDefinition) Tiered() bool {
	return strings.EqualFold(strings.TrimSpace(t.Configs["remote.storage.enable"]), "true")
}

// HasRecords reports whether the store has the topic's records, because it is tiered or backed up.
func (t TopicDefinition) HasRecords() bool { return t.Tiered() || t.BackedUp }

// Retention holds retention.ms and retention.bytes. A negative value is no limit.
type Retention struct {
	Ms    int64 `json:"ms"`
	Bytes int64 `json:"bytes"`
}

// deletionMarker is the document that commits the deletion of a topic's objects.
type deletionMarker struct {
	Incarnation int64 `json:"incarnation"`
	// MetadataOffset is that of an image without the topic. Time is when the grace period began, in Unix ms.
	MetadataOffset int64  `json:"metadataOffset,omitempty"`
	Time           int64  `json:"time,omitempty"`
	Name           string `json:"name,omitempty"`
}

// Topics returns the stored definitions, without topics that are being deleted. Two may have the same name. If the
// definition of a topic with a manifest is missing or corrupt, the latest restore point stands in.
func (b Bucket) Topics(ctx context.Context) ([]TopicDefinition, error) {
	ids, err := b.topicIDs(ctx, topicsPrefix)
	if err != nil {
		return nil, err
	}
	deleted, err := b.topicIDs(ctx, deletedPrefix)
	if err != nil {
		return nil, err
	}
	var all []TopicDefinition
	known := map[kafka.UUID]bool{} // topics that are deleted or have a definition, and need no substitute
	corrupt := map[kafka.UUID]error{}
	for _, id := range deleted {
		known[id] = true
	}
	for _, id := range ids {
		if known[id] {
			continue
		}
		var t TopicDefinition
		switch _, err := b.Read(ctx, b.ClusterKey(topicsPrefix+id.String()), &t); {
		case err == nil:
			all = append(all, t)
			known[id] = true
		case errors.Is(err, ErrCorrupt):
			corrupt[id] = err // an error only if the latest point lacks the topic too
		case !errors.Is(err, ErrNotFound):
			return nil, err
		}
	}
	substitutes, err := b.topicsFromLatestPoint(ctx, known)
	for _, t := range substitutes {
		delete(corrupt, t.ID)
	}
	for _, failure := range corrupt {
		err = errors.Join(err, failure)
	}
	return append(all, substitutes...), err
}

// DeletedTopics returns the readable definitions of the deleted topics whose objects are still kept.
func (b Bucket) DeletedTopics(ctx context.Context) (all []TopicDefinition, err error) {
	ids, err := b.topicIDs(ctx, deletedPrefix)
	for _, id := range ids {
		var marker deletionMarker
		if _, err := b.Read(ctx, b.ClusterKey(deletedPrefix+id.String()), &marker); err != nil && !damaged(err) {
			return nil, err
		}
		t := TopicDefinition{DeletedAt: marker.Time}
		if _, err := b.Read(ctx, b.ClusterKey(topicsPrefix+id.String()), &t); err == nil {
			all = append(all, t)
		} else if !damaged(err) {
			return nil, err
		}
	}
	return all, err
}

// topicsFromLatestPoint returns the topics with records in the latest restore point that are not known, but have a
// manifest. The others were deleted.
func (b Bucket) topicsFromLatestPoint(ctx context.Context, known map[kafka.UUID]bool) (found []TopicDefinition, err error) {
	points, err := b.Points(ctx)
	if err != nil || len(points) == 0 {
		return nil, err
	}
	point, err := b.pointAsTaken(ctx, points[len(points)-1].ID)
	if damaged(err) {
		return nil, nil // the topics that have a definition can be restored without a point
	} else if err != nil {
		return nil, err
	}
	for _, t := range point.Metadata.Topics {
		if known[t.ID] || !t.HasRecords() {
			continue
		}
		_, _, err := b.Manifest(ctx, kafka.TopicIDPartition{TopicID: t.ID})
		if errors.Is(err, ErrNotFound) {
			// The point may be older than the topic's deletion, so only a manifest shows that it has records.
			continue
		}
		// A damaged manifest still shows that, and can be rebuilt.
		if err != nil && !damaged(err) {
			return nil, err
		}
		t.FromSnapshot = true
		found = append(found, t)
	}
	return found, nil
}

// topicIDs lists the topics that have an object under a cluster prefix, sorted.
func (b Bucket) topicIDs(ctx context.Context, prefix string) (ids []kafka.UUID, err error) {
	prefix = b.ClusterKey(prefix)
	err = b.Store.List(ctx, prefix, func(o Object) error {
		// Other names are skipped, such as the temporary files of a directory store.
		if id, err := kafka.ParseUUID(strings.TrimPrefix(o.Key, prefix)); err == nil {
			ids = append(ids, id)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", prefix, err)
	}
	slices.SortFunc(ids, kafka.UUID.Compare)
	return ids, nil
}

// ErrUnconditional is returned by Probe for a store that cannot lock out a deposed leader.
var ErrUnconditional = errors.New("the store ignores the conditions of writes (If-Match and If-None-Match), which " +
	"tiered storage needs to lock out old leaders; use a store that supports them")

// Probe checks with a temporary object that the store can be written, read and deleted from, and that it rejects
// conditional writes that must fail.
func (b Bucket) Probe(ctx context.Context) (err error) {
	key := b.ClusterKey("probes/" + randomName())
	first, err := b.Write(ctx, key, 1, Absent)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.deleteKeys(ctx, []string{key})) }()
	mustConflict := func(expected Version) error {
		switch _, err := b.Write(ctx, key, 0, expected); {
		case err == nil:
			return ErrUnconditional
		case !errors.Is(err, ErrConflict):
			return err
		}
		return nil
	}
	// Two leaders that both create a manifest must not both succeed.
	if err := mustConflict(Absent); err != nil {
		return err
	}
	second, err := b.Write(ctx, key, 2, first)
	if err != nil {
		return err
	}
	// Nor may a deposed leader replace the manifest of its successor.
	if err := mustConflict(first); err != nil {
		return err
	}
	var content int
	version, err := b.Read(ctx, key, &content)
	sawLatest := content == 2 && version == second
	if err == nil && !sawLatest {
		return fmt.Errorf("read %s: the store did not return the latest write; it must be strongly consistent", key)
	}
	return err
}
