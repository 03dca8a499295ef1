package metadata

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// The state of mirroring is in private records; see privateTypes and docs/design/mirroring.md.

const (
	// MirrorEpochGap is how far the controller puts the leader epoch of a mirrored partition above the source's.
	MirrorEpochGap = 100_000
	// MirrorEpochMargin is the distance at which the source has come near, and the controller restores MirrorEpochGap.
	MirrorEpochMargin = MirrorEpochGap / 2
)

// MirrorLink says which cluster to mirror, and what of it. It is immutable, and is a private record.
type MirrorLink struct {
	Name string
	// State is following, paused or promoted. Only a following link looks for new topics. What happens to a topic that
	// is mirrored already depends only on the topic's own state.
	State extension.MirrorState
	extension.MirrorSettings
	// SourceClusterID was learned when the link was created. Another cluster at the same address must not be used.
	SourceClusterID string
	// Properties configure the connections to the source.
	Properties MirrorProperties
	// Epoch increases whenever the settings or the properties change. Connections of an earlier one must be closed.
	Epoch int32
	// Attempt identifies the only command that may still promote or demote; see extension.MirrorNewAttempt.
	Attempt int64 `kafka:"tag=20"`
}

// MirrorProperties are client properties, sorted by name. They have credentials, so they print and marshal as a
// placeholder.
type MirrorProperties []MirrorProperty

// MirrorProperty is one client property.
type MirrorProperty struct{ Name, Value string }

// Map returns the properties by name, in clear.
func (p MirrorProperties) Map() map[string]string {
	values := make(map[string]string, len(p))
	for _, property := range p {
		values[property.Name] = property.Value
	}
	return values
}

// Format implements fmt.Formatter.
func (MirrorProperties) Format(to fmt.State, _ rune) { _, _ = to.Write([]byte("[hidden]")) }

// MarshalJSON implements json.Marshaler.
func (MirrorProperties) MarshalJSON() ([]byte, error) { return []byte(`"[hidden]"`), nil }

// MirrorPattern compiles the pattern of a link's topics or groups. It matches whole names, and all if it is empty.
func MirrorPattern(pattern string) (*regexp.Regexp, error) {
	if pattern == "" {
		pattern = "(?s).*"
	}
	// Alone first, so that a pattern such as "a)|(b" cannot leave the group around it.
	if _, err := regexp.Compile(pattern); err != nil {
		return nil, err
	}
	return regexp.Compile("^(?:" + pattern + ")$")
}

// MirrorTopicFilter returns a function that reports whether a link with this pattern for topics selects a name. It fails
// like MirrorPattern. The caller must leave out the source's internal topics.
func MirrorTopicFilter(pattern string) (selects func(topic string) bool, _ error) {
	if pattern == "" {
		// Managed services keep their own topics under such names, without marking them as internal.
		return func(topic string) bool { return !strings.HasPrefix(topic, "__") }, nil
	}
	compiled, err := MirrorPattern(pattern)
	if err != nil {
		return nil, err
	}
	return compiled.MatchString, nil
}

// Owns reports whether a topic belongs to the link, and not to an earlier one of this name to another cluster. t may be
// nil.
func (l *MirrorLink) Owns(t *MirroredTopic) bool {
	return t != nil && t.Link == l.Name && t.SourceClusterID == l.SourceClusterID
}

// PropertiesFor returns the link's properties for a definition that has none of its own. It fails if bootstrap has a new
// address: whoever may change the link could otherwise have the stored password sent to a server of theirs.
func (l *MirrorLink) PropertiesFor(bootstrap []string) (MirrorProperties, error) {
	for _, address := range bootstrap {
		if len(l.Properties) > 0 && !slices.Contains(l.Bootstrap, address) {
			return nil, fmt.Errorf("the stored credentials of the link %s are not sent to the new address %s; give "+
				"them again with --source-config", l.Name, address)
		}
	}
	return l.Properties, nil
}

// Record returns the record that adds or replaces the link.
func (l *MirrorLink) Record() *NoOpRecord {
	return privateRecord(l)
}

// RemoveRecord returns the record that removes the link.
func (l *MirrorLink) RemoveRecord() *NoOpRecord {
	return privateRecord(&removedMirrorLink{l.Name})
}

// removedMirrorLink is the private record that removes a MirrorLink.
type removedMirrorLink struct{ Name string }

// MirroredTopic is the state of a topic that is or was mirrored. It is immutable, and is a private record.
//
// It outlives its link, so that a promotion stays known. It also outlives the topic while the link exists or the topic
// can be undeleted: the link must not create the topic again, and an undeleted mirror must not accept writes.
type MirroredTopic struct {
	// ID is the topic's ID, here and at the source.
	ID              kafka.UUID
	Link            string
	SourceClusterID string
	State           extension.MirrorState
	// StateEpoch increases with every change of State. A request for a change names the one that it was computed from.
	StateEpoch int32
	// Failure is zero unless the state is MirrorFailed.
	Failure extension.MirrorFailure
	// Rewound lists the partitions that have finished in the state MirrorRewinding or MirrorPromoting, sorted.
	Rewound []int32
	// Missed has the latest ranges that the source removed before they were copied, oldest first.
	Missed []extension.MissedRange
	// Promotion is zero unless the state is MirrorPromoted.
	Promotion extension.MirrorPromotion
	// Target is the restore point of a forced promotion, from when it is chosen and while the topic is promoted.
	Target extension.PointTarget `kafka:"tag=30"`
	// HistoryEpoch is the StateEpoch since which the topic has followed one history of its source. A restore point from
	// before that, such as one from before the last failover, must not be used.
	HistoryEpoch int32 `kafka:"tag=31"`
	// ReversedAt is when the topic last turned from a writable one into a mirror, in Unix ms, or 0. Offsets that were
	// committed here before may refer to records that were discarded.
	ReversedAt int64
	// SharedEnds has, by partition, the offset from which that reversal has discarded records, or -1 if it is unknown.
	SharedEnds []int64
	// CompactionHeldSince is when the link copied settings with which compaction removes more than before, in Unix ms.
	// The mirror is not compacted until that is reset to 0; see MirrorCompactionHold.
	CompactionHeldSince int64 `kafka:"tag=10"`
}

// ReadOnly reports whether the topic rejects writes of clients. It is false for nil, which is a topic that is no
// mirror.
func (t *MirroredTopic) ReadOnly() bool { return t != nil && t.State != extension.MirrorPromoted }

// Copying reports whether the topic's leaders fetch from the source. It is false for nil.
func (t *MirroredTopic) Copying() bool {
	return t != nil && (t.State == extension.MirrorFollowing || t.State == extension.MirrorRewinding)
}

// Promoting reports whether the topic is in the state MirrorPromoting. It is false for nil.
func (t *MirroredTopic) Promoting() bool { return t != nil && t.State == extension.MirrorPromoting }

// MayTruncate reports whether the topic's leaders may truncate their own logs. It is false for nil.
func (t *MirroredTopic) MayTruncate() bool {
	return t.Promoting() || (t != nil && t.State == extension.MirrorRewinding)
}

// IsAtTarget reports whether the topic is promoting, and all its partitions are truncated to Target.
func (t *MirroredTopic) IsAtTarget() bool {
	return t.Promoting() && t.Target.Point != "" && len(t.Rewound) == len(t.Target.Ends)
}

// Record returns the record that adds or replaces the state.
func (t *MirroredTopic) Record() *NoOpRecord {
	return privateRecord(t)
}

// ForgetRecord returns the record that removes the state.
func (t *MirroredTopic) ForgetRecord() *NoOpRecord {
	return privateRecord(&forgottenMirror{t.ID})
}

// forgottenMirror is the private record that removes a MirroredTopic.
type forgottenMirror struct{ ID kafka.UUID }

// Entering returns a copy that has entered the state next, without what belongs to the previous one.
func (t *MirroredTopic) Entering(next extension.MirrorState) *MirroredTopic {
	changed := &MirroredTopic{
		ID: t.ID, Link: t.Link, SourceClusterID: t.SourceClusterID, State: next, StateEpoch: t.StateEpoch + 1,
		ReversedAt: t.ReversedAt, SharedEnds: t.SharedEnds,
	}
	changed.HistoryEpoch = t.HistoryEpoch
	if next == extension.MirrorRewinding || t.State == extension.MirrorPromoted {
		changed.HistoryEpoch = changed.StateEpoch
	}
	if changed.ReadOnly() {
		changed.CompactionHeldSince = t.CompactionHeldSince
	}
	// After a rewind, the offsets of the missed ranges may stand for other records.
	if next != extension.MirrorRewinding {
		changed.Missed = t.Missed
	}
	return changed
}

// Describe returns the state as clients see it. topic must be the one with this ID.
func (t *MirroredTopic) Describe(topic *Topic) extension.MirrorTopic {
	described := extension.MirrorTopic{
		Topic: topic.Name, ID: t.ID, Partitions: int32(topic.NumPartitions()), Link: t.Link,
		SourceClusterID: t.SourceClusterID, State: t.State, StateEpoch: t.StateEpoch, Missed: t.Missed,
		WasReversed: t.ReversedAt != 0,
	}
	switch t.State {
	case extension.MirrorFailed:
		described.Failure = &t.Failure
	case extension.MirrorPromoting:
		described.AtPoint = t.IsAtTarget()
	case extension.MirrorPromoted:
		described.Promotion = &t.Promotion
	}
	return described
}

// KnowsMissed reports whether Missed has a range, or a later one of its partition, for which it may have been dropped.
func (t *MirroredTopic) KnowsMissed(missed extension.MissedRange) bool {
	return slices.ContainsFunc(t.Missed, func(known extension.MissedRange) bool {
		return known.Partition == missed.Partition && known.To >= missed.To
	})
}

// MirroredEnd returns the first offset of a promoted topic's partition that was not mirrored, which is -1 until its
// leader has reported it. It returns false if the partition had no promotion, and for nil.
func (t *MirroredTopic) MirroredEnd(partition int32) (end int64, promoted bool) {
	if t == nil || partition < 0 || int(partition) >= len(t.Promotion.Partitions) {
		return -1, false
	}
	return t.Promotion.Partitions[partition].End, true
}

// LacksEndOf reports whether a leader knows an end of the mirrored records that should replace the one in Promotion.
func (t *MirroredTopic) LacksEndOf(leader extension.MirrorPartition) bool {
	known, promoted := t.MirroredEnd(leader.Partition)
	if !promoted || leader.Promoted == nil || leader.Promoted.End < 0 {
		return false
	}
	// An unclean election can lower the end. A higher one means only that retention has removed the start of the epoch.
	return known < 0 || leader.Promoted.End < known
}

// SourceEpochNear reports whether the leader epoch of a mirrored partition must jump to stay above the source's.
func (p *Partition) SourceEpochNear(sourceEpoch int32) bool {
	return sourceEpoch >= 0 && p.LeaderEpoch-sourceEpoch < MirrorEpochMargin
}

// FollowsSource reports whether a mirrored topic has its source's value of a setting. The others concern this cluster's
// brokers, store and operators: placement, replication, tiering and protection. ofStandby is set for the mirror of a standby's link.
func FollowsSource(setting string, ofStandby bool) bool {
	switch setting {
	case "deletion.protection.enable":
		return ofStandby // otherwise a failover would leave every topic unprotected, even that of the schemas
	case "balancer.enable", "min.insync.replicas",
		"unclean.leader.election.enable", "leader.replication.throttled.replicas",
		"follower.replication.throttled.replicas":
		return false
	}
	def, known := config.TopicDef(setting)
	concernsTiering := strings.HasPrefix(setting, "remote.") || strings.HasPrefix(setting, "local.")
	return known && !def.Internal && !concernsTiering
}

// ACLRecord returns the link's copy of an ACL of its source. The ID follows from the content, so that Copied needs no
// state.
func (l *MirrorLink) ACLRecord(acl extension.MirrorACL) *AccessControlEntryRecord {
	rec := NewACLRecord(acl)
	rec.ID = l.aclID(*rec)
	return rec
}

// Copied reports whether the link has created an ACL, and so may remove it.
func (l *MirrorLink) Copied(acl *AccessControlEntryRecord) bool { return acl.ID == l.aclID(*acl) }

func (l *MirrorLink) aclID(acl AccessControlEntryRecord) kafka.UUID {
	acl.ID, acl.Unknown = kafka.ZeroUUID, nil
	hash := sha256.Sum256(schema.Append([]byte(l.Name+" "+l.SourceClusterID+" "), &acl, 0))
	return kafka.UUID(hash[:16])
}

// ProducerIDMove records that the cluster has moved its allocation of producer IDs away from those of other clusters.
// It is a private record.
type ProducerIDMove struct {
	// From is the first ID that was not allocated before the move, and To the first one after it. To is 0 without a
	// move.
	From, To int64
}

// Record returns the record of the move.
func (m ProducerIDMove) Record() *NoOpRecord {
	return privateRecord(&m)
}

// mirrors is the part of an Image that concerns mirroring.
type mirrors struct {
	links  Map[string, *MirrorLink]
	topics Map[kafka.UUID, *MirroredTopic]
	move   ProducerIDMove
	// handovers is ordered by the time of the latest step.
	handovers []Handover
}

func newMirrors() mirrors {
	return mirrors{
		links:  newOrderedMap[string, *MirrorLink](),
		topics: newMap[kafka.UUID, *MirroredTopic](kafka.UUID.Compare),
	}
}

// MirrorLinks returns all links by name.
func (i *Image) MirrorLinks() Map[string, *MirrorLink] { return i.mirrors.links }

// MirrorLink returns a link by name.
func (i *Image) MirrorLink(name string) (*MirrorLink, bool) { return i.mirrors.links.Get(name) }

// IsStandbyMirror reports whether a topic is a read-only mirror of a standby's link.
func (i *Image) IsStandbyMirror(topic kafka.UUID) bool {
	mirrored := i.MirroredTopic(topic)
	if !mirrored.ReadOnly() {
		return false
	}
	link, exists := i.MirrorLinkOf(mirrored)
	return exists && link.Standby
}

// MirrorLinkOf returns the link of a topic. It returns false if the link was deleted, even if a link to another cluster
// has its name now.
func (i *Image) MirrorLinkOf(t *MirroredTopic) (*MirrorLink, bool) {
	link, exists := i.mirrors.links.Get(t.Link)
	if !exists || !link.Owns(t) {
		return nil, false
	}
	return link, true
}

// TopicsOf yields the existing topics that a link mirrors or has promoted, in the order of their IDs.
func (i *Image) TopicsOf(link *MirrorLink) iter.Seq2[*Topic, *MirroredTopic] {
	return func(yield func(*Topic, *MirroredTopic) bool) {
		for id, state := range i.mirrors.topics.All() {
			topic, exists := i.TopicByID(id)
			if exists && link.Owns(state) && !yield(topic, state) {
				return
			}
		}
	}
}

// MirroredTopics returns the state of all topics that are or were mirrored, by ID. It can include deleted topics.
func (i *Image) MirroredTopics() Map[kafka.UUID, *MirroredTopic] { return i.mirrors.topics }

// MirroredTopic returns the state of a topic that is or was mirrored, and nil for any other.
func (i *Image) MirroredTopic(id kafka.UUID) *MirroredTopic {
	t, _ := i.mirrors.topics.Get(id)
	return t
}

// SameMirrors reports whether no record between the two images has changed a link or a mirrored topic. It takes
// constant time, and is false for equal content that was built separately, unless that is empty.
func (i *Image) SameMirrors(other *Image) bool {
	return i.mirrors.links.root == other.mirrors.links.root && i.mirrors.topics.root == other.mirrors.topics.root
}

// MirrorBroker returns the broker that runs the links: the unfenced one with the lowest ID, or -1.
func (i *Image) MirrorBroker() int32 {
	for id, broker := range i.brokers.All() {
		if !broker.Fenced {
			return id
		}
	}
	return -1
}

// ProducerIDMove returns the move that the cluster's first link has caused, or the zero value.
func (i *Image) ProducerIDMove() ProducerIDMove { return i.mirrors.move }

// IssuedProducerID reports whether this cluster may have given the ID to a producer.
func (i *Image) IssuedProducerID(id int64) bool {
	move := i.mirrors.move
	skipped := id >= move.From && id < move.To
	return id >= 0 && id < i.NextProducerID() && !skipped
}

func (d *Delta) setMirrorLink(l *MirrorLink) {
	if previous, exists := d.next.MirrorLink(l.Name); exists && previous.RetentionMs != l.RetentionMs {
		for topic := range d.next.TopicsOf(l) {
			d.Configs[ConfigResource{ResourceTopic, topic.Name}] = true
		}
	}
	d.next.mirrors.links = d.next.mirrors.links.Set(l.Name, l)
}

func (d *Delta) removeMirrorLink(l *removedMirrorLink) {
	d.next.mirrors.links = d.next.mirrors.links.Delete(l.Name)
}

func (d *Delta) setMirroredTopic(t *MirroredTopic) {
	previous := d.next.MirroredTopic(t.ID)
	changesCleanup := previous.ReadOnly() != t.ReadOnly() || previous.Kept() != t.Kept() ||
		previous.HoldsCompaction() != t.HoldsCompaction()
	if topic, exists := d.next.TopicByID(t.ID); exists && changesCleanup {
		// No setting changes, but the brokers must configure the topic's logs again.
		d.Configs[ConfigResource{ResourceTopic, topic.Name}] = true
	}
	d.next.mirrors.topics = d.next.mirrors.topics.Set(t.ID, t)
}

func (d *Delta) forgetMirror(t *forgottenMirror) {
	d.next.mirrors.topics = d.next.mirrors.topics.Delete(t.ID)
}

func (d *Delta) setProducerIDMove(move *ProducerIDMove) { d.next.mirrors.move = *move }

func (i *Image) mirrorRecords(add func(Record)) {
	for _, link := range i.mirrors.links.All() {
		add(link.Record())
	}
	for _, t := range i.mirrors.topics.All() {
		add(t.Record())
	}
	if len(i.mirrors.handovers) > 0 {
		add(HandoversRecord(i.mirrors.handovers))
	}
	if i.mirrors.move.To != 0 {
		add(i.mirrors.move.Record())
	}
}
