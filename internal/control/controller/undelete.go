package controller

import (
	"cmp"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file keeps deleted topics in the metadata for the grace period, and brings them back. The controller does not know
// which brokers still have the records. An undeleted partition therefore starts without a leader, and the logs that the
// replicas report decide the election. See docs/design/storage.md.

const (
	// maxDeletedTopics bounds the deleted topics in the metadata.
	maxDeletedTopics = 1000
	// deletedTopicsFraction bounds their memory to that fraction of controller.topics.max.bytes, as a divisor.
	deletedTopicsFraction = 16
)

// checkDeletable rejects the deletion of a protected topic.
func (o *op) checkDeletable(topic *metadata.Topic) *Error {
	// A standby has the primary's setting, which nobody can change here. If the primary has lifted the protection and deleted the topic
	// between two rounds of the link, the mirror would stay protected for ever.
	if o.img.IsStandbyMirror(topic.ID) && o.img.MirroredTopic(topic.ID).Failure.SourceIsGone() {
		return nil
	}
	overrides := o.c.img.Config(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic.Name})
	if len(overrides) > 0 && o.c.layers(o.img).Topic(overrides).Bool(config.TopicDeletionProtectionEnable) {
		return errorf(ErrPolicyViolation,
			"topic %s is protected against deletion; set its deletion.protection.enable to false first", topic.Name)
	}
	return nil
}

// couldBeUndeleted reports whether a topic could be undeleted, if it were deleted now.
func (o *op) couldBeUndeleted(topic *metadata.Topic) bool {
	// The brokers create their own topics again at once, and their coordinators could not go back to the old state.
	isInternal := kafka.OwnedByCluster(topic.Name)
	// An undelete is one batch, and a deleted topic is one record of a snapshot.
	tooLarge := topic.NumPartitions() > MaxRecordsPerRequest
	// Without the ELR, a partition cannot have an empty ISR, and so cannot wait for its replicas' reports.
	return !isInternal && !tooLarge && o.img.ELREnabled() && o.grace().ms != 0
}

// deletionRecord returns the record that deletes a topic, and lets it be undeleted if that is possible.
func (o *op) deletionRecord(topic *metadata.Topic) *metadata.RemoveTopicRecord {
	if !o.couldBeUndeleted(topic) {
		return &metadata.RemoveTopicRecord{TopicID: topic.ID}
	}
	deletion := metadata.Deletion{Time: o.c.opt.Clocks.Stamp(o.now).UnixMilli(), Offset: o.next + int64(len(o.recs)), By: o.owner}
	return deletion.Record(topic.ID)
}

// agreedNow is the time of most brokers, by which the brokers also end the grace period.
func (o *op) agreedNow() time.Time { return o.c.opt.Clocks.Agree(o.now) }

// grace holds log.discarded.retention.ms and metadata.ClusterState.PurgeBefore.
type grace struct{ ms, purgeBefore int64 }

func (o *op) grace() grace {
	if o.gracePeriod == nil {
		settings := o.c.layers(o.img).EffectiveBroker()
		o.gracePeriod = &grace{settings.Long(config.LogDiscardedRetentionMs), o.img.ClusterState().PurgeBefore}
	}
	return *o.gracePeriod
}

func (g grace) ended(t *metadata.DeletedTopic, now time.Time) bool {
	return t.Deletion.Time < g.purgeBefore || now.UnixMilli() >= saturate.Add(t.Deletion.Time, g.ms)
}

// forgetDeletedTopics removes the deleted topics whose grace period has ended, and those that exceed the bounds.
func (o *op) forgetDeletedTopics() {
	if o.img.DeletedTopics().Len() == 0 {
		return
	}
	var expired, kept []*metadata.DeletedTopic
	for _, t := range o.img.DeletedTopics().All() {
		if t.ReservedUntil > 0 && t.ReservedUntil <= o.now.UnixMilli() {
			// The undelete was abandoned, and the brokers must again be able to give up the records for space.
			o.add(t.ReserveRecord(0))
		}
		if o.grace().ended(t, o.agreedNow()) {
			expired = append(expired, t)
		} else {
			kept = append(kept, t)
		}
	}
	maxBytes := o.c.memoryLimits(o.img).topics / deletedTopicsFraction
	for _, t := range slices.Concat(expired, beyondBounds(kept, maxBytes)) {
		o.add(t.ForgetRecord())
	}
}

// beyondBounds returns the topics to forget so that the rest are at most maxDeletedTopics, and take at most maxBytes. It
// takes the oldest topic of whoever has deleted the most, so that one tenant's churn leaves the others' topics alone.
func beyondBounds(topics []*metadata.DeletedTopic, maxBytes int64) (excess []*metadata.DeletedTopic) {
	type share struct {
		topics []*metadata.DeletedTopic // oldest first
		bytes  int64
	}
	slices.SortFunc(topics, func(a, b *metadata.DeletedTopic) int { return cmp.Compare(a.Deletion.Offset, b.Deletion.Offset) })
	byOwner := map[fair.Owner]*share{}
	var shares []*share // in a repeatable order
	var bytes int64
	for _, t := range topics {
		s := byOwner[t.Deletion.By]
		if s == nil {
			s = &share{}
			byOwner[t.Deletion.By] = s
			shares = append(shares, s)
		}
		s.topics = append(s.topics, t)
		s.bytes += deletedTopicBytes(t)
		bytes += deletedTopicBytes(t)
	}
	for bytes > maxBytes || len(topics)-len(excess) > maxDeletedTopics {
		largest := slices.MaxFunc(shares, func(a, b *share) int {
			if bytes > maxBytes {
				return cmp.Compare(a.bytes, b.bytes)
			}
			return cmp.Compare(len(a.topics), len(b.topics))
		})
		oldest := largest.topics[0]
		largest.topics = largest.topics[1:]
		largest.bytes -= deletedTopicBytes(oldest)
		bytes -= deletedTopicBytes(oldest)
		excess = append(excess, oldest)
	}
	return excess
}

// deletedTopicBytes estimates the memory of a deleted topic.
func deletedTopicBytes(t *metadata.DeletedTopic) int64 {
	n := len(t.Name) + (1+len(t.Partitions))*entryBytes
	for _, setting := range t.Settings {
		n += len(setting.Name) + len(setting.Value)
	}
	return imageCopies * int64(n)
}

// findDeleted returns the deleted topic with this name and ID. The caller's client was authorized by the name, so an ID
// of another topic counts as unknown.
func (o *op) findDeleted(name string, id kafka.UUID) (*metadata.DeletedTopic, *Error) {
	t, ok := o.img.DeletedTopics().Get(id)
	if !ok || t.Name != name || o.grace().ended(t, o.agreedNow()) {
		return nil, errorf(ErrUnknownTopicID, "no deleted topic %s with the id %s is within its grace period", name, id)
	}
	return t, nil
}

// PurgeTopic ends the grace period of a deleted topic. The reply is a DeleteTopicsReply with one topic. Repeating the
// request succeeds. The caller must have authorized it.
func (c *Controller) PurgeTopic(at At, name string, id kafka.UUID) Result {
	o := c.begin(at)
	t, err := o.findDeleted(name, id)
	if err == nil && !t.Purged {
		o.add(t.PurgeRecord())
	}
	return o.atomicResult(DeleteTopicsReply{Topics: []DeletedTopic{{Name: name, TopicID: id, Err: err}}})
}

// UndeleteTopic brings a deleted topic back with its ID, settings and replicas. Its partitions are in a higher leader epoch,
// and have no leader yet. The reply is a CreateTopicsReply with one topic. The caller must have authorized the request.
func (c *Controller) UndeleteTopic(at At, req extension.Undelete) Result {
	o := c.begin(at)
	var err *Error
	if req.ReserveOnly {
		err = o.reserveName(req)
	} else {
		err = o.undelete(req)
	}
	return o.boundedResult(CreateTopicsReply{Topics: []CreatedTopic{{Name: req.Name, TopicID: req.ID, Err: err}}})
}

// reserveName fails if the undelete would, because the client is about to delete the topic that has the name.
func (o *op) reserveName(req extension.Undelete) *Error {
	t, err := o.findUndeletable(extension.Undelete{Name: req.Name, ID: req.ID})
	if err != nil {
		return err
	}
	if err := o.checkName(req.As); err != nil {
		return err
	}
	if interim, exists := o.img.Topic(req.Name); exists {
		if interim.NumPartitions() > MaxRecordsPerRequest || o.img.MirroredTopic(interim.ID) != nil {
			return errorf(ErrInvalidRequest, "topic %s is a mirror or has too many partitions, so it cannot be renamed", req.Name)
		}
		if err := o.checkDeletable(interim); err != nil {
			return err
		}
	}
	if err := o.charge(len(t.Partitions)); err != nil {
		return err
	}
	o.add(t.ReserveRecord(o.now.Add(extension.NameReservation).UnixMilli()))
	return nil
}

// checkNotReserved rejects a new topic with the name of a topic that is about to be undeleted.
func (o *op) checkNotReserved(name string) *Error {
	if o.reservedNames == nil {
		// Build the table once per request, which may create thousands of topics.
		o.reservedNames = map[string]bool{}
		for _, t := range o.img.DeletedTopics().All() {
			if t.ReservedUntil > o.now.UnixMilli() {
				o.reservedNames[t.Name] = true
			}
		}
	}
	if o.reservedNames[name] {
		return errorf(ErrTopicAlreadyExists, "topic %s is being undeleted, which takes at most %v", name, extension.NameReservation)
	}
	return nil
}

// undelete adds the records of an undeleted topic. After an error it has added none.
func (o *op) undelete(req extension.Undelete) *Error {
	name, id := cmp.Or(req.As, req.Name), req.ID
	if existing, exists := o.img.Topic(name); exists {
		return errorf(ErrTopicAlreadyExists, "topic %s exists, with the id %s", name, existing.ID)
	}
	t, err := o.findUndeletable(req)
	if err != nil {
		return err
	}
	if err := o.checkName(name); err != nil {
		return err
	}
	if err := o.charge(len(t.Partitions)); err != nil {
		return err
	}
	recs := []metadata.Record{&metadata.TopicRecord{Name: name, TopicID: id, Unknown: metadata.OwnerTags(o.owner)}}
	for _, setting := range t.Settings {
		recs = append(recs, &metadata.ConfigRecord{
			ResourceType: metadata.ResourceTopic, ResourceName: name, Name: setting.Name, Value: new(setting.Value),
			Unknown: metadata.OwnerTags(o.owner),
		})
	}
	if t.Restore.Active() {
		recs = append(recs, t.Restore.Record(name))
	}
	gapEnds := req.GapEnds
	if o.img.MirroredTopic(id).ReadOnly() {
		gapEnds = nil // a mirror must keep the offsets of its source
	}
	for _, was := range t.Partitions {
		recs = append(recs, o.undeletedPartition(was, t.Deletion, gapEnds))
	}
	o.add(recs...)
	return nil
}

// findUndeletable is findDeleted for a topic that is to come back.
func (o *op) findUndeletable(req extension.Undelete) (*metadata.DeletedTopic, *Error) {
	t, err := o.findDeleted(req.Name, req.ID)
	switch mirror := o.img.MirroredTopic(req.ID); {
	case err != nil:
		return nil, err
	case len(t.Partitions) == 0:
		return nil, errorf(ErrUnknownTopicID, "the deleted topic %s with the id %s has been purged", t.Name, t.ID)
	case !o.img.ELREnabled():
		return nil, errorf(ErrInvalidRequest, "a topic can be undeleted only while the feature %s is enabled", metadata.FeatureELR)
	case kafka.OwnedByCluster(req.As), req.As == kafka.MetadataTopic:
		// A coordinator would load the client's records as its state.
		return nil, errorf(ErrInvalidTopic, "%s is the name of an internal topic; choose another name", req.As)
	case req.As != "" && mirror != nil && !mirror.Failure.SourceIsGone():
		return nil, errorf(ErrInvalidRequest, "topic %s was mirrored, so it must keep the name that it has at its source", t.Name)
	}
	return t, nil
}

// undeletedPartition returns the record of a partition that was in the state was when its topic was deleted. gapEnds is
// as in extension.Undelete.
func (o *op) undeletedPartition(
	was metadata.PartitionRecord, deletion metadata.Deletion, gapEnds []int64,
) *metadata.PartitionRecord {
	rec := was
	rec.Leader = metadata.NoLeader
	rec.LeaderEpoch++
	rec.PartitionEpoch++
	// Any replica may have lost its copy since the deletion, so none is eligible until it has reported.
	rec.ISR = []int32{}
	rec.EligibleLeaderReplicas = nil
	rec.LastKnownELR = was.Complete()
	state := &metadata.Undelete{LeaderEpoch: rec.LeaderEpoch, Pending: true}
	for _, id := range slices.Concat(was.ISR, was.EligibleLeaderReplicas) {
		// A broker's epoch is the offset of its registration. Not even a clean shutdown flushes the logs of deleted topics.
		if b, registered := o.img.Broker(id); registered && b.Epoch < deletion.Offset {
			state.IntactEpochs = append(state.IntactEpochs, b.Epoch)
		}
	}
	gap := was.Gap()
	if requested := requestedGap(gapEnds, int(was.PartitionID), rec.LeaderEpoch); requested.End > gap.End {
		gap = requested
	}
	rec.Unknown = slices.Concat(was.Placement().Tags(), gap.Tags(), state.Tags())
	return &rec
}

// chooseUndeleted is chooseLastKnown for the first leader of an undeleted partition.
func (b *partitionChange) chooseUndeleted(logs []election.Log) (leader int32, clean bool) {
	leader, clean = b.chooseIntact(logs), true
	if leader == metadata.NoLeader {
		leader, clean = b.chooseLastKnown(logs)
	}
	// chooseLastKnown needs no report from an only replica or a Kafka broker. Here either may have deleted its copy.
	hasLog := func(l election.Log) bool { return l.Broker == leader && l.State == election.HasLog }
	if !slices.ContainsFunc(logs, hasLog) {
		return metadata.NoLeader, true
	}
	for _, l := range logs {
		if l.State == election.NoLog {
			// This replica is about to create an empty log, on which no later election may rely.
			b.targetLast = without(b.targetLast, l.Broker)
		}
	}
	return leader, clean
}

// chooseIntact selects among the replicas that cannot have lost records, so that the election need not wait for brokers
// that are down. It returns NoLeader if none of them has reported a log.
func (b *partitionChange) chooseIntact(logs []election.Log) int32 {
	var intact []election.Log
	for _, l := range logs {
		broker, registered := b.o.img.Broker(l.Broker)
		if !registered || !b.mayLead(l.Broker) || !slices.Contains(b.p.Undelete.IntactEpochs, broker.Epoch) {
			continue
		}
		if l.State == election.NotReported {
			// Its report is a heartbeat away. Otherwise the fastest broker would lead all partitions of the topic.
			return metadata.NoLeader
		}
		intact = append(intact, l)
	}
	best, _, found := election.MostComplete(intact)
	if !found || best.LacksCommitted(logs) {
		return metadata.NoLeader
	}
	return best.Broker
}
