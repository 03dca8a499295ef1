package metadata

import (
	"fmt"
	"iter"
	"slices"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Image is the immutable cluster metadata at one offset of the metadata log. It is built from persistent maps, so a
// Delta derives the next image in O(log n) per record, and rolling back means keeping the old pointer.
type Image struct {
	offset      int64
	epoch       int32
	features    Map[string, int16]
	brokers     Map[int32, *BrokerRegistration]
	controllers Map[int32, *ControllerRegistration]
	topics      Map[string, *Topic]
	topicNames  Map[kafka.UUID, string]
	// replicaCounts is derived from topics, and omits the brokers without replicas.
	replicaCounts Map[int32, ReplicaCounts]
	// deletedTopics has no ID that topicNames has.
	deletedTopics Map[kafka.UUID, *DeletedTopic]
	configs       Map[ConfigResource, Map[string, string]]
	// applications is derived from configs.
	applications extension.Applications
	// configOwners has only keys of configs.
	configOwners Map[ConfigResource, fair.Owner]
	quotas       Map[string, *ClientQuota]
	quotaLimits  Map[quota.Entity, quota.Limits] // quotas again, in the form that requests look up
	// nextProducerID is -1 until the first block is allocated.
	nextProducerID int64
	acls           Map[kafka.UUID, *AccessControlEntryRecord]
	aclIndex       ACLIndex
	scram          Map[ScramKey, *UserScramCredentialRecord]
	tokens         Map[string, *DelegationTokenRecord]
	mirrors        mirrors
	// clusterState is nil until a record sets it. restores has only keys of topics.
	clusterState   *ClusterState
	restores       Map[string, RestoreSource]
	removedBrokers Map[int32, []kafka.UUID]
	// marksPlacements is set by a tagged field of a FeatureLevelRecord; see MarksPlacements.
	marksPlacements bool
	// before is the image at BeginTransaction while a metadata transaction is open, nil otherwise.
	before *Image
}

// EmptyImage returns the image of an empty metadata log.
func EmptyImage() *Image {
	return &Image{
		offset:         -1,
		epoch:          -1,
		features:       newOrderedMap[string, int16](),
		brokers:        newOrderedMap[int32, *BrokerRegistration](),
		controllers:    newOrderedMap[int32, *ControllerRegistration](),
		topics:         newOrderedMap[string, *Topic](),
		topicNames:     newMap[kafka.UUID, string](kafka.UUID.Compare),
		replicaCounts:  newOrderedMap[int32, ReplicaCounts](),
		deletedTopics:  newMap[kafka.UUID, *DeletedTopic](kafka.UUID.Compare),
		configs:        newMap[ConfigResource, Map[string, string]](ConfigResource.compare),
		configOwners:   newMap[ConfigResource, fair.Owner](ConfigResource.compare),
		quotas:         newOrderedMap[string, *ClientQuota](),
		quotaLimits:    newMap[quota.Entity, quota.Limits](compareQuotaEntities),
		nextProducerID: -1,
		acls:           newMap[kafka.UUID, *AccessControlEntryRecord](kafka.UUID.Compare),
		scram:          newMap[ScramKey, *UserScramCredentialRecord](ScramKey.compare),
		tokens:         newOrderedMap[string, *DelegationTokenRecord](),
		mirrors:        newMirrors(),
		restores:       newOrderedMap[string, RestoreSource](),
		removedBrokers: newOrderedMap[int32, []kafka.UUID](),
	}
}

// Offset returns the last metadata log offset in the image, or -1.
func (i *Image) Offset() int64 { return i.offset }

// Epoch returns the leader epoch of Offset, or -1.
func (i *Image) Epoch() int32 { return i.epoch }

// InTransaction reports whether a metadata transaction is open.
func (i *Image) InTransaction() bool { return i.before != nil }

// Stable returns the image without the changes of an open transaction.
func (i *Image) Stable() *Image {
	if i.before != nil {
		return i.before
	}
	return i
}

// SameTopology reports whether no record between the two images has changed a topic, a partition or a broker. It takes
// constant time, and is false for equal content that was built separately.
func (i *Image) SameTopology(other *Image) bool {
	return i.topics.root == other.topics.root && i.brokers.root == other.brokers.root
}

// MetadataVersion returns the finalized metadata.version, or 0.
func (i *Image) MetadataVersion() Level {
	n, _ := i.features.Get(FeatureMetadataVersion)
	return Level(n)
}

// Feature returns the finalized level of a feature, or 0.
func (i *Image) Feature(name string) int16 {
	n, _ := i.features.Get(name)
	return n
}

// Features returns the finalized feature levels, including metadata.version.
func (i *Image) Features() Map[string, int16] { return i.features }

// ELREnabled reports whether eligible leader replicas (KIP-966) are enabled.
func (i *Image) ELREnabled() bool { return i.Feature(FeatureELR) > 0 }

// NextProducerID returns the first unallocated producer ID.
func (i *Image) NextProducerID() int64 { return max(i.nextProducerID, 0) }

// Records yields the records that recreate the stable image, in snapshot order. Encode them at
// MetadataVersion().RecordVersion.
func (i *Image) Records() iter.Seq[Record] {
	i = i.Stable()
	parts := []func(add func(Record)){
		i.featureRecords, i.brokerRecords, i.controllerRecords, i.topicRecords, i.configRecords,
		i.quotaRecords, i.producerIDRecords, i.securityRecords, i.deletedTopicRecords,
		i.mirrorRecords, i.stateRecords,
	}
	return func(yield func(Record) bool) {
		wantsMore := true
		add := func(rec Record) {
			if wantsMore {
				wantsMore = yield(rec)
			}
		}
		for _, part := range parts {
			part(add)
		}
	}
}

func (i *Image) featureRecords(add func(Record)) {
	if l, ok := i.features.Get(FeatureMetadataVersion); ok {
		rec := &FeatureLevelRecord{Name: FeatureMetadataVersion, FeatureLevel: l}
		if i.marksPlacements {
			rec.Unknown = MarksPlacementsTags()
		}
		add(rec)
	}
	for name, level := range i.features.All() {
		if name != FeatureMetadataVersion {
			add(&FeatureLevelRecord{Name: name, FeatureLevel: level})
		}
	}
}

func (i *Image) producerIDRecords(add func(Record)) {
	if i.nextProducerID >= 0 {
		add(&ProducerIDsRecord{BrokerID: -1, BrokerEpoch: -1, NextProducerID: i.nextProducerID})
	}
}

// SnapshotError reports a record that could not be encoded for a snapshot.
type SnapshotError struct {
	Record string
	Err    error
}

func (e *SnapshotError) Error() string { return fmt.Sprintf("snapshot: %s: %v", e.Record, e.Err) }
func (e *SnapshotError) Unwrap() error { return e.Err }

// Encoded returns Records encoded at the image's metadata.version. Equal states have equal encodings.
func (i *Image) Encoded() ([][]byte, error) {
	level := i.Stable().MetadataVersion()
	var out [][]byte
	for rec := range i.Records() {
		value, err := AppendRecord(nil, rec, level.RecordVersion(rec))
		if err != nil {
			return nil, &SnapshotError{RecordName(rec), err}
		}
		out = append(out, value)
	}
	return slices.Clip(out), nil
}
