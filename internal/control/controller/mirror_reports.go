package controller

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Bounds on the state of a mirrored topic, which is one record.
const (
	maxMissedRanges  = 4      // of one partition; the latest are kept
	maxAbortedListed = 10_000 // of all partitions
	maxFailureDetail = 1000   // characters
)

// ReportMirror applies what a broker has found at the source of a link, and in the partitions that it leads. It ignores
// whatever was computed from an earlier state: the broker reports again if that still applies. The reply is an
// extension.MirrorChanged. The caller must have authorized the request.
func (c *Controller) ReportMirror(at At, report extension.MirrorReport) Result {
	o := &mirrorOp{op: c.begin(at)}
	// A broker that no longer runs the link may have read the source long ago.
	link, exists := o.img.MirrorLink(report.Link)
	if exists && link.Epoch == report.LinkEpoch && report.Broker == o.img.MirrorBroker() {
		for _, news := range report.Sources {
			if !o.batchIsFull() {
				o.applySourceNews(link, news)
			}
		}
		o.copyAccess(link, report)
		o.copyACLs(link, report.AddACLs, report.RemoveACLs)
		o.copyGroupSettings(link, report.GroupSettings)
	}
	// All partitions of a topic are applied together, because each change rewrites the state of the whole topic.
	for rest := report.Leaders; len(rest) > 0 && !o.batchIsFull(); {
		count := 1
		for count < len(rest) && rest[count].TopicID == rest[0].TopicID {
			count++
		}
		o.applyLeaderReports(report.Broker, rest[:count])
		rest = rest[count:]
	}
	return o.boundedResult(o.reply)
}

// batchIsFull reports whether the rest of a report must wait for the next one.
func (o *mirrorOp) batchIsFull() bool { return len(o.recs) >= MaxRecordsPerRequest }

// reject adds a part of a report that cannot be applied to the reply. It does nothing if err is nil.
func (o *mirrorOp) reject(kind, name string, err *Error) {
	if err != nil {
		o.reply.Problems = append(o.reply.Problems, extension.MirrorProblem{Kind: kind, Name: name, Detail: err.Message})
	}
}

func (o *mirrorOp) applySourceNews(link *metadata.MirrorLink, news extension.MirrorSourceNews) {
	state := o.img.MirroredTopic(news.ID)
	if news.StateEpoch == 0 {
		if link.State == extension.MirrorFollowing && (!link.Owns(state) || state.Failure.SourceIsGone()) {
			o.reject("topic", news.Topic, o.provideMirror(link, news))
		}
		return
	}
	topic, exists := o.img.TopicByID(news.ID)
	if !exists || !link.Owns(state) || state.StateEpoch != news.StateEpoch {
		return
	}
	switch {
	case !state.ReadOnly():
		o.recordSourceEnds(topic, state, news.SourceEnds)
	case news.Failure != nil:
		o.failMirror(topic, state, *news.Failure)
	default:
		before := o.compactionOf(topic)
		o.reject("settings", topic.Name, o.copySettings(topic, link, news.Settings))
		o.holdCompaction(topic, before, news.CompactionConfirmed)
		o.reject("topic", topic.Name, o.growMirror(topic, link, news))
		o.reject("topic", topic.Name, o.keepEpochsAbove(topic.ID, news.SourceEpoch))
	}
}

// provideMirror takes the next step towards a mirror of a topic that the source has created, restored or undeleted.
func (o *mirrorOp) provideMirror(link *metadata.MirrorLink, news extension.MirrorSourceNews) *Error {
	if namesake := o.img.MirrorNamed(link, news.Topic); namesake != nil && namesake.ID != news.ID && namesake.Failure.SourceIsGone() {
		topic, _ := o.img.TopicByID(namesake.ID)
		if err := o.setAsideSuperseded(topic); err != nil {
			return err
		}
	}
	state := o.img.MirroredTopic(news.ID)
	topic, exists := o.img.TopicByID(news.ID)
	deleted, isDeleted := o.img.DeletedTopics().Get(news.ID)
	switch {
	case !link.Owns(state):
	case exists && topic.Name == news.Topic:
		o.setState(topic, state.Entering(extension.MirrorFollowing), 0)
		o.note(events.MirrorResumed, extension.MirrorNote{Link: link.Name, Topic: topic.Name, Detail: "the source has the topic again"})
		return nil
	case exists:
		// The source has undeleted the topic under another name. The next report does the same here.
		return o.setAsideSuperseded(topic)
	case isDeleted && !deleted.Purged:
		return o.undelete(extension.Undelete{Name: deleted.Name, ID: news.ID, As: news.Topic})
	}
	return o.createMirror(link, news)
}

// setAsideSuperseded is deleteSuperseded for a mirror that no operator has given up. That mirror may have records which the source's
// restore has lost, so it must not be deleted for good.
func (o *mirrorOp) setAsideSuperseded(topic *metadata.Topic) *Error {
	if !o.couldBeUndeleted(topic) {
		return errorf(ErrPolicyViolation, "the source has replaced or renamed topic %s, and this cluster would keep no deleted copy of its "+
			"mirror; if you do not need the mirror's records, run `stele mirror follow %s`", topic.Name, o.img.MirroredTopic(topic.ID).Link)
	}
	return o.deleteSuperseded(topic)
}

// deleteSuperseded deletes a mirror whose source no longer has that topic under that name. It can be undeleted for a while.
func (o *mirrorOp) deleteSuperseded(topic *metadata.Topic) *Error {
	// A standby's protection is that of the primary, which had to lift it before it replaced the topic.
	if err := o.checkDeletable(topic); err != nil && !o.img.IsStandbyMirror(topic.ID) {
		return err
	}
	o.note(events.MirrorTopicChanged, extension.MirrorNote{
		Link: o.img.MirroredTopic(topic.ID).Link, Topic: topic.Name,
		Detail: fmt.Sprintf("the source has replaced or renamed the topic, so the mirror with the ID %s is deleted", topic.ID),
	})
	o.add(o.deletionRecord(topic))
	return nil
}

// createMirror creates a topic with the source's ID. Its state is in the same batch, so it is never writable.
func (o *mirrorOp) createMirror(link *metadata.MirrorLink, news extension.MirrorSourceNews) *Error {
	leaderEpoch, err := epochAbove(news.Topic, news.SourceEpoch)
	switch {
	case err != nil:
		return err
	case kafka.OwnedByCluster(news.Topic) || news.Topic == kafka.MetadataTopic:
		return errorf(ErrInvalidRequest, "the internal topic %s cannot be a mirror", news.Topic)
	case news.Partitions < 1 || news.Partitions > MaxRecordsPerRequest:
		return errorf(ErrInvalidPartitions, "topic %s cannot be created with %d partitions", news.Topic, news.Partitions)
	case o.img.Restorable(news.ID):
		// The brokers keep its logs, and would take them for those of the new topic.
		return errorf(ErrInvalidRequest, "a deleted topic here has the ID of the source's %s; purge it with "+
			"`stele topic purge`, and --erase-backup if this cluster has a backup", news.Topic)
	}
	request := kmsg.CreateTopicsRequestTopic{
		Topic: news.Topic, NumPartitions: news.Partitions, ReplicationFactor: o.mirrorReplicas(news.ReplicationFactor),
	}
	for _, name := range slices.Sorted(maps.Keys(news.Settings)) {
		request.Configs = append(request.Configs, kmsg.CreateTopicsRequestTopicConfig{
			Name: name, Value: news.Settings[name],
		})
	}
	identity := extension.RestoredTopic{ID: news.ID, LeaderEpoch: leaderEpoch}
	if _, err := o.createOne(&request, map[string]extension.RestoredTopic{news.Topic: identity}); err != nil {
		return err
	}
	state := &metadata.MirroredTopic{
		ID: news.ID, Link: link.Name, SourceClusterID: link.SourceClusterID, State: extension.MirrorFollowing,
		StateEpoch: 1,
	}
	o.add(state.Record())
	o.note(events.MirrorStarted, extension.MirrorNote{Link: link.Name, Topic: news.Topic})
	return nil
}

// mirrorReplicas returns the replication factor of a new mirror: the source's, as far as there are brokers for it, and
// at least default.replication.factor.
func (o *mirrorOp) mirrorReplicas(atSource int16) int16 {
	brokers := 0
	for _, b := range o.img.Brokers().All() {
		// A broker that is restarting counts. The creation is repeated, but too few replicas would stay.
		if b.Mode != extension.Draining && !b.AllCordoned() {
			brokers++
		}
	}
	return int16(max(min(int(atSource), brokers), o.defaultReplicationFactor()))
}

func (o *mirrorOp) copySettings(topic *metadata.Topic, link *metadata.MirrorLink, settings map[string]*string) *Error {
	if len(settings) == 0 {
		return nil
	}
	names := slices.Sorted(maps.Keys(settings))
	var changes []configChange
	for _, name := range names {
		changes = append(changes, configChange{name, settings[name]})
	}
	before := len(o.recs)
	err := o.applyConfigs(metadata.ConfigResource{Type: metadata.ResourceTopic, Name: topic.Name}, changes)
	if len(o.recs) > before {
		o.note(events.MirrorTopicChanged, extension.MirrorNote{
			Link: link.Name, Topic: topic.Name, Detail: "the source has changed " + strings.Join(names, ", "),
		})
	}
	return err
}

func (o *mirrorOp) growMirror(topic *metadata.Topic, link *metadata.MirrorLink, news extension.MirrorSourceNews) *Error {
	if int(news.Partitions) <= topic.NumPartitions() {
		return nil
	}
	leaderEpoch, err := epochAbove(topic.Name, news.SourceEpoch)
	if err != nil {
		return err
	}
	request := &kmsg.CreatePartitionsRequestTopic{Topic: topic.Name, Count: news.Partitions}
	if err := o.addPartitions(topic, request, leaderEpoch); err != nil {
		return err
	}
	o.note(events.MirrorTopicChanged, extension.MirrorNote{
		Link: link.Name, Topic: topic.Name, Detail: fmt.Sprintf("it has %d partitions now", news.Partitions),
	})
	return nil
}

// keepEpochsAbove raises the leader epoch of each partition of a mirror that sourceEpoch has come near.
func (o *mirrorOp) keepEpochsAbove(id kafka.UUID, sourceEpoch int32) *Error {
	leaderEpoch, err := epochAbove(id.String(), sourceEpoch)
	if err != nil {
		return err
	}
	topic, _ := o.img.TopicByID(id)
	var recs []metadata.Record
	for _, p := range topic.Partitions().All() {
		if p.SourceEpochNear(sourceEpoch) {
			recs = append(recs, inLeaderEpoch(id, p, leaderEpoch))
		}
	}
	o.add(recs...)
	return nil
}

// failMirror stops a topic that is being copied. A topic that has failed already changes only if its source is gone
// since.
func (o *mirrorOp) failMirror(topic *metadata.Topic, state *metadata.MirroredTopic, failure extension.MirrorFailure) {
	changed := state.Entering(extension.MirrorFailed)
	changed.Failure = failure
	changed.Failure.Detail = fmt.Sprintf("%.*s", maxFailureDetail, failure.Detail)
	newlyGone := state.State == extension.MirrorFailed && changed.Failure.SourceIsGone() &&
		failure.Cause != state.Failure.Cause
	if !state.Copying() && !newlyGone {
		return
	}
	o.setState(topic, changed, 0)
	if changed.Kept() {
		o.note(events.MirrorKept, extension.MirrorNote{Link: state.Link, Topic: topic.Name})
		return
	}
	note := extension.MirrorNote{
		Link: state.Link, Topic: topic.Name, Detail: string(failure.Cause) + ": " + changed.Failure.Detail,
	}
	if failure.Partition >= 0 {
		note.Partition = &failure.Partition
	}
	o.note(events.MirrorFailed, note)
}

// recordSourceEnds stores the end offsets that the source of a promoted topic has shown, by partition.
func (o *mirrorOp) recordSourceEnds(topic *metadata.Topic, state *metadata.MirroredTopic, ends []int64) {
	changed := *state
	partitions := slices.Clone(state.Promotion.Partitions)
	for id := len(partitions); id < len(ends); id++ {
		// The source got this partition too late for the mirror, so none of its records is here.
		partitions = append(partitions, extension.PromotedPartition{Partition: int32(id), End: 0, SourceEnd: -1})
	}
	anyHigher := false
	for id, end := range ends {
		if before := partitions[id]; end > before.SourceEnd {
			anyHigher = true
			partitions[id].SourceEnd = end
			o.noteRecordsLeft(topic, state, before, partitions[id])
		}
	}
	if anyHigher {
		changed.Promotion.Partitions = partitions
		o.add(changed.Record())
	}
}

// noteRecordsLeft notes when a promoted partition is first known to lack records of its source. A source whose
// producers still run would otherwise cause an event for every partition every few seconds.
func (o *mirrorOp) noteRecordsLeft(
	topic *metadata.Topic, state *metadata.MirroredTopic, before, after extension.PromotedPartition,
) {
	if before.Unmirrored() == 0 && after.Unmirrored() > 0 {
		o.note(events.MirrorRecordsLeft, extension.MirrorNote{
			Link: state.Link, Topic: topic.Name, Partition: &after.Partition, From: after.End, To: after.SourceEnd,
		})
	}
}

// applyLeaderReports applies what a broker reports about partitions of one topic.
func (o *mirrorOp) applyLeaderReports(broker int32, reports []extension.MirrorPartition) {
	topic, exists := o.img.TopicByID(reports[0].TopicID)
	if !exists || o.img.MirroredTopic(topic.ID) == nil {
		return
	}
	// A missed range stays true whatever has happened since. The rest is valid only from the leader, in the current
	// state.
	o.recordMissed(topic, reports)
	state := o.img.MirroredTopic(topic.ID)
	reports = slices.DeleteFunc(slices.Clone(reports), func(r extension.MirrorPartition) bool {
		p, exists := topic.Partition(r.Partition)
		return !exists || p.Leader != broker || r.StateEpoch != state.StateEpoch
	})
	if !state.ReadOnly() {
		o.recordMirroredEnds(topic, state, reports)
		return
	}
	sourceEpoch := int32(-1)
	for _, r := range reports {
		if r.Failure != nil {
			o.failMirror(topic, state, *r.Failure)
			return
		}
		sourceEpoch = max(sourceEpoch, r.SourceEpoch)
	}
	if state.MayTruncate() {
		o.recordRewound(topic, state, reports)
	}
	o.reject("topic", topic.Name, o.keepEpochsAbove(topic.ID, sourceEpoch))
}

func (o *mirrorOp) recordMissed(topic *metadata.Topic, reports []extension.MirrorPartition) {
	changed := *o.img.MirroredTopic(topic.ID)
	changed.Missed = slices.Clone(changed.Missed)
	notesBefore := len(o.reply.Notes)
	for _, r := range reports {
		for _, missed := range r.Missed {
			if changed.KnowsMissed(missed) {
				continue
			}
			changed.Missed = append(withRoomFor(changed.Missed, missed.Partition), missed)
			o.note(events.MirrorRecordsMissed, extension.MirrorNote{
				Link: changed.Link, Topic: topic.Name, Partition: &missed.Partition, From: missed.From, To: missed.To,
			})
		}
	}
	if len(o.reply.Notes) > notesBefore {
		o.add(changed.Record())
	}
}

// withRoomFor removes the oldest range of a partition if that has maxMissedRanges.
func withRoomFor(ranges []extension.MissedRange, partition int32) []extension.MissedRange {
	var positions []int
	for i, r := range ranges {
		if r.Partition == partition {
			positions = append(positions, i)
		}
	}
	if len(positions) < maxMissedRanges {
		return ranges
	}
	return slices.Delete(ranges, positions[0], positions[0]+1)
}

// recordRewound notes the partitions that have finished rewinding. After the last one, the topic follows,
// unless it is being promoted: that must wait for the other topics and for the groups.
func (o *mirrorOp) recordRewound(
	topic *metadata.Topic, state *metadata.MirroredTopic, reports []extension.MirrorPartition,
) {
	rewound := slices.Clone(state.Rewound)
	for _, r := range reports {
		if r.Rewound {
			rewound = append(rewound, r.Partition)
		}
	}
	slices.Sort(rewound)
	rewound = slices.Compact(rewound)
	if len(rewound) == topic.NumPartitions() && !state.Promoting() {
		o.setState(topic, state.Entering(extension.MirrorFollowing), 0)
		o.note(events.MirrorResumed, extension.MirrorNote{
			Link: state.Link, Topic: topic.Name, Detail: "all partitions are rewound",
		})
	} else if len(rewound) > len(state.Rewound) {
		// The other partitions may take long, and no replica that has missed the rewind may be elected meanwhile.
		for _, id := range rewound {
			if p, exists := topic.Partition(id); exists && mayElectUnrewound(state, p) {
				rec := metadata.NewPartitionChange(topic.ID, id)
				rec.EligibleLeaderReplicas, rec.LastKnownELR = []int32{}, []int32{}
				o.add(rec)
			}
		}
		changed := *state
		changed.Rewound = rewound
		o.add(changed.Record())
	}
}

// recordMirroredEnds stores where the mirrored records of promoted partitions end.
func (o *mirrorOp) recordMirroredEnds(
	topic *metadata.Topic, state *metadata.MirroredTopic, reports []extension.MirrorPartition,
) {
	partitions := slices.Clone(state.Promotion.Partitions)
	room := maxAbortedListed
	for _, p := range partitions {
		room -= len(p.Aborted)
	}
	anyNew := false
	for _, r := range reports {
		if !state.LacksEndOf(r) {
			continue
		}
		anyNew = true
		p := &partitions[r.Partition]
		before := *p
		p.End = r.Promoted.End
		if len(p.Aborted) == 0 {
			p.Aborted = r.Promoted.Aborted[:min(len(r.Promoted.Aborted), room)]
			room -= len(p.Aborted)
		}
		o.noteRecordsLeft(topic, state, before, *p)
	}
	if anyNew {
		changed := *state
		changed.Promotion.Partitions = partitions
		o.add(changed.Record())
	}
}
