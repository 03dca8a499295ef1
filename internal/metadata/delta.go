package metadata

import (
	"fmt"
	"maps"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Delta replays records on top of an Image to produce the next one. It is not safe for concurrent use.
//
// Records of an open metadata transaction (KIP-868) are applied immediately but must not be published; see
// InTransaction and Image.Stable.
type Delta struct {
	base *Image
	next Image
	Changes
	// atBegin is a copy of Changes from the start of the open transaction.
	atBegin Changes
}

// Changes lists the resources that a Delta's records touched, even if their final state is unchanged.
type Changes struct {
	// Topics is keyed by topic ID. A topic created and deleted within the delta is listed as removed.
	Topics map[kafka.UUID]*TopicChange
	// Brokers and Controllers are keyed by node ID and include unregistered nodes.
	Brokers     map[int32]bool
	Controllers map[int32]bool
	Configs     map[ConfigResource]bool
	Quotas      map[string]bool
	Scram       bool
	// DeletedTopics is set if Image.DeletedTopics has changed.
	DeletedTopics bool
}

// TopicChange describes a Delta's changes to one topic.
type TopicChange struct {
	Name string
	// Removed is set if the delta deleted the topic. A topic that was deleted and then undeleted does not count as
	// removed.
	Removed bool
	// Partitions lists the created or changed partitions.
	Partitions map[int32]bool
}

func newChanges() Changes {
	return Changes{
		Topics: map[kafka.UUID]*TopicChange{}, Brokers: map[int32]bool{}, Controllers: map[int32]bool{},
		Configs: map[ConfigResource]bool{}, Quotas: map[string]bool{},
	}
}

func (c Changes) clone() Changes {
	topics := make(map[kafka.UUID]*TopicChange, len(c.Topics))
	for id, t := range c.Topics {
		copied := *t
		copied.Partitions = maps.Clone(t.Partitions)
		topics[id] = &copied
	}
	c.Topics = topics
	c.Brokers, c.Controllers = maps.Clone(c.Brokers), maps.Clone(c.Controllers)
	c.Configs, c.Quotas = maps.Clone(c.Configs), maps.Clone(c.Quotas)
	return c
}

func (c Changes) topic(id kafka.UUID, name string) *TopicChange {
	t := c.Topics[id]
	if t == nil {
		t = &TopicChange{Name: name, Partitions: map[int32]bool{}}
		c.Topics[id] = t
	}
	return t
}

// NewDelta returns an empty delta on top of base.
func NewDelta(base *Image) *Delta {
	return &Delta{base: base, next: *base, Changes: newChanges(), atBegin: newChanges()}
}

// Base returns the image passed to NewDelta.
func (d *Delta) Base() *Image { return d.base }

// InTransaction reports whether a metadata transaction is open.
func (d *Delta) InTransaction() bool { return d.next.before != nil }

// ReplayError reports a record that is inconsistent with the current state. It is fatal for a controller.
type ReplayError struct {
	Offset int64
	Record string
	Reason string
}

func (e *ReplayError) Error() string {
	return fmt.Sprintf("%s at offset %d: %s", e.Record, e.Offset, e.Reason)
}

// Apply returns the new image. offset and epoch are those of the last consumed record, including control records. The
// delta must not be used afterwards.
func (d *Delta) Apply(offset int64, epoch int32) *Image {
	d.next.offset, d.next.epoch = offset, epoch
	if d.next.before != nil {
		before := *d.next.before
		before.offset, before.epoch = offset, epoch
		d.next.before = &before
	}
	// Return a copy. A pointer into the delta would retain its base image, and through it every earlier image.
	img := d.next
	return &img
}

// Replay applies the record at offset. After a *ReplayError the delta must be discarded.
func (d *Delta) Replay(rec Record, offset int64) error {
	i := &d.next
	fail := func(format string, args ...any) error {
		return &ReplayError{offset, RecordName(rec), fmt.Sprintf(format, args...)}
	}
	switch r := rec.(type) {
	case *RegisterBrokerRecord:
		d.Brokers[r.BrokerID] = true
		i.brokers = i.brokers.Set(r.BrokerID, newBrokerRegistration(r, offset))
	case *UnregisterBrokerRecord:
		if err := d.changeBroker(r.BrokerID, r.BrokerEpoch, func(*BrokerRegistration) {}); err != "" {
			return fail("%s", err)
		}
		i.brokers = i.brokers.Delete(r.BrokerID)
	case *FenceBrokerRecord:
		if err := d.changeBroker(r.ID, r.Epoch, func(b *BrokerRegistration) { b.Fenced = true }); err != "" {
			return fail("%s", err)
		}
	case *UnfenceBrokerRecord:
		if err := d.changeBroker(r.ID, r.Epoch, func(b *BrokerRegistration) { b.Fenced = false }); err != "" {
			return fail("%s", err)
		}
	case *BrokerRegistrationChangeRecord:
		if err := d.changeBroker(r.BrokerID, r.BrokerEpoch, func(b *BrokerRegistration) { b.change(r) }); err != "" {
			return fail("%s", err)
		}
	case *RegisterControllerRecord:
		d.Controllers[r.ControllerID] = true
		i.controllers = i.controllers.Set(r.ControllerID, newControllerRegistration(r))
	case *UnregisterControllerRecord:
		if _, ok := i.controllers.Get(r.ControllerID); !ok {
			return fail("controller %d is not registered", r.ControllerID)
		}
		d.Controllers[r.ControllerID] = true
		i.controllers = i.controllers.Delete(r.ControllerID)
	case *TopicRecord, *PartitionRecord, *PartitionChangeRecord, *RemoveTopicRecord, *ClearELRRecord:
		if err := d.replayTopics(rec); err != "" {
			return fail("%s", err)
		}
	case *ConfigRecord:
		d.replayConfig(r)
	case *FeatureLevelRecord:
		if r.Name == FeatureMetadataVersion && !Level(r.FeatureLevel).Supported() {
			return fail("level %d of %s is not supported, only %d to %d", r.FeatureLevel, r.Name, LevelMin, LevelLatest)
		}
		if r.Name == extension.FormatLevelName {
			if err := extension.FormatLevel(r.FeatureLevel).Check(); err != nil {
				return fail("%v", err)
			}
		}
		_, isMarked := r.Unknown.Lookup(extension.TagMarksPlacements.Number)
		i.marksPlacements = i.marksPlacements || isMarked
		if r.FeatureLevel == 0 {
			i.features = i.features.Delete(r.Name)
		} else {
			i.features = i.features.Set(r.Name, r.FeatureLevel)
		}
	case *ClientQuotaRecord:
		d.replayQuota(r)
	case *ProducerIDsRecord:
		if r.NextProducerID <= i.nextProducerID {
			return fail("next producer id %d is not above %d", r.NextProducerID, i.nextProducerID)
		}
		i.nextProducerID = r.NextProducerID
	case *AccessControlEntryRecord, *RemoveAccessControlEntryRecord, *UserScramCredentialRecord,
		*RemoveUserScramCredentialRecord, *DelegationTokenRecord, *RemoveDelegationTokenRecord:
		if err := d.replaySecurity(rec); err != "" {
			return fail("%s", err)
		}
	case *BeginTransactionRecord:
		if i.before != nil {
			return fail("a transaction is open already")
		}
		before := *i
		i.before, d.atBegin = &before, d.Changes.clone()
	case *EndTransactionRecord:
		if i.before == nil {
			return fail("no transaction is open")
		}
		i.before = nil
	case *AbortTransactionRecord:
		if i.before == nil {
			return fail("no transaction is open")
		}
		d.next, d.Changes = *i.before, d.atBegin
	case *NoOpRecord:
		row, value, err := r.private()
		if err != nil {
			return fail("%v", err)
		}
		if value != nil {
			row.replay(d, value)
		}
	case *ZkMigrationStateRecord:
	default:
		return fail("unhandled record type")
	}
	return nil
}

// changeBroker applies change to a copy of a registration. It returns a reason if the broker is unknown or has another
// epoch.
func (d *Delta) changeBroker(id int32, epoch int64, change func(*BrokerRegistration)) string {
	b, ok := d.next.brokers.Get(id)
	if !ok {
		return fmt.Sprintf("broker %d is not registered", id)
	}
	if b.Epoch != epoch {
		return fmt.Sprintf("broker %d has epoch %d, not %d", id, b.Epoch, epoch)
	}
	changed := *b
	change(&changed)
	d.Brokers[id] = true
	d.next.brokers = d.next.brokers.Set(id, &changed)
	return ""
}

// Current returns an immutable image of the records replayed so far. It keeps the base image's offset.
func (d *Delta) Current() *Image {
	current := d.next
	return &current
}
