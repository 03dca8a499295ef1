package group

import (
	"cmp"
	"encoding/binary"
	"hash/fnv"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A ShareHeartbeatReply is the result of ShareGroupHeartbeat.
type ShareHeartbeatReply struct {
	ConsumerHeartbeatReply
	// Initialize lists partitions that the caller must initialize at the share coordinators, and then report with
	// ShareGroups.Initialized. A later heartbeat lists those that it does not report.
	Initialize ShareWork
	// Added holds the partitions of Initialize that were added to a topic which the group already consumes. They start
	// at offset 0: with share.auto.offset.reset=latest, records written before their first fetch would be skipped.
	Added map[kafka.TopicIDPartition]bool
	// Verify lists initialized partitions. The caller must initialize those whose state has been lost.
	Verify []kafka.TopicIDPartition
}

// Failed implements Response.
func (*ShareHeartbeatReply) Failed(err error) Response {
	return &ShareHeartbeatReply{ConsumerHeartbeatReply: ConsumerHeartbeatReply{Err: err}}
}

// MaxShareMemberID is the longest id of a share group member, in bytes, as in Kafka.
const MaxShareMemberID = 36

// ValidateShareHeartbeat runs the checks that do not need a loaded shard. It returns *InvalidRequestError.
func ValidateShareHeartbeat(req *kmsg.ShareGroupHeartbeatRequest) error {
	h := heartbeatHeader{group: req.GroupID, member: req.MemberID, rackID: req.RackID}
	subscription := ShareMemberValue{RackID: req.RackID, Topics: req.SubscribedTopicNames}
	return cmp.Or(
		h.checkMemberID(),
		h.checkGroupID(),
		invalidIf(tooLongForKafka(h.group) || len(h.member) > MaxShareMemberID, "GroupId or MemberId is too long."),
		h.checkOptionalIDs(),
		invalidIf(req.MemberEpoch == joinEpoch && len(subscription.Topics) == 0,
			"SubscribedTopicNames must be set in first request."),
		invalidIf(req.MemberEpoch < leaveEpoch, "MemberEpoch is invalid."), // there are no static members
		invalidIf(!subscription.fits(), "RackId or a topic name is too long."),
	)
}

// Heartbeat handles a member's join, heartbeat or leave. req must be valid.
func (sg ShareGroups) Heartbeat(
	now time.Time, to ReplyTo, client RequestContext, req *kmsg.ShareGroupHeartbeatRequest,
) Effects {
	var fx Effects
	reply := &ShareHeartbeatReply{}
	b := shareHeartbeat{ShareGroups: sg, now: now, client: client, req: req, fx: &fx, reply: reply}
	reply.Err = b.admit()
	if reply.Err == nil {
		reply.MemberID, reply.Epoch = req.MemberID, req.MemberEpoch
		if req.MemberEpoch == leaveEpoch {
			sg.removeMember(now, req.GroupID, req.MemberID, leaveRequested(nil), &fx)
		} else {
			b.run()
		}
		if id, member := req.GroupID, req.MemberID; b.known == nil || req.MemberEpoch == leaveEpoch {
			// No memory is charged for a session, so that of a member that has left or has failed to join is not kept
			// until it expires.
			sg.s.onFinish(&fx, func(_ WriteID, now time.Time, _ error, _ *Effects) {
				if !sg.hasOrMayRegain(id, member) {
					sg.endSession(now, id, member)
				}
			})
		}
	}
	fx.ReplyAfterCommit(to, reply)
	return fx
}

// A shareHeartbeat holds one heartbeat being processed.
type shareHeartbeat struct {
	ShareGroups
	now    time.Time
	client RequestContext
	req    *kmsg.ShareGroupHeartbeatRequest
	fx     *Effects
	reply  *ShareHeartbeatReply

	g       *shareGroup
	known   *ShareMemberValue // previous state; nil for a new member
	member  *ShareMemberValue // new state
	current ShareCurrentValue
}

// admit finds the group and the member, and checks the member's epoch and the limits.
func (b *shareHeartbeat) admit() (err error) {
	req := b.req
	joins := req.MemberEpoch == joinEpoch
	if !joins && !b.s.replicated.shares[req.GroupID].exists() {
		return errMemberOfUnknownGroup
	}
	b.g, err = b.find(b.now, req.GroupID, joins)
	if err != nil {
		return err
	}
	b.known, _ = b.g.members.Get(req.MemberID)
	b.current = valueOr(b.g.currents, req.MemberID, ShareCurrentValue{})
	b.member = &ShareMemberValue{}
	if b.known != nil {
		*b.member = *b.known
	}
	b.member.ClientID, b.member.ClientHost = b.client.ClientID, b.client.ClientHost
	if req.RackID != nil {
		b.member.RackID = req.RackID
	}
	if req.SubscribedTopicNames != nil {
		b.member.Topics = sortedNames(req.SubscribedTopicNames)
	}
	growth := shareMemberBytes(req.MemberID, b.member)
	if b.known != nil {
		growth -= shareMemberBytes(req.MemberID, b.known)
	} else {
		growth += b.g.bytes()
	}
	switch {
	case b.known == nil && !joins:
		return ErrUnknownMemberID
	case req.MemberEpoch == leaveEpoch:
		return nil
	case b.known == nil && b.g.full(b.s.config.maxSizes().Share), !b.s.held.admit(b.g.id, b.client.Owner, growth):
		return ErrGroupMaxSizeReached
	}
	// Partitions are not exclusive, so it does no harm if the member still consumes one that it has lost.
	epochs := memberEpochs{current: b.current.Epoch, previous: b.current.PreviousEpoch}
	return epochs.checkHeartbeat(req.MemberEpoch, func() bool { return true })
}

// shareRetryInterval is the shortest heartbeat interval of a member that waits for its first partitions to be
// initialized. The interval grows with the wait.
const shareRetryInterval = 100 * time.Millisecond

// shareVerifyInterval is the time between checks that a group's initialized partitions still have state.
const shareVerifyInterval = 30 * time.Second

func (b *shareHeartbeat) run() {
	g, id, settings := b.g, b.req.MemberID, b.settings(b.g.id)
	b.restartSession(b.now, g.id, id, settings.SessionTimeout)
	if b.known == nil {
		noteJoined(b.fx, g.id, id, b.client, events.NewMember)
	}
	resubscribed := b.known == nil || !slices.Equal(b.known.Topics, b.member.Topics)
	if resubscribed || !equalStrings(b.known.RackID, b.member.RackID) || b.known.ClientID != b.member.ClientID ||
		b.known.ClientHost != b.member.ClientHost {
		b.fx.Append(&MemberRecord[ShareMemberValue]{recordTypeShareMember, g.id, id, b.member})
	}
	epoch, initializing := b.refresh(resubscribed)

	b.reply.Interval = settings.HeartbeatInterval
	targetEpoch, partitions := g.targetEpoch(), valueOr(g.targets, id, ShareTargetMemberValue{}).Partitions
	if epoch > targetEpoch {
		if wait := g.assignmentWait(b.now, settings.AssignmentInterval); wait == 0 {
			targetEpoch, partitions = epoch, b.assign(epoch)
		} else if len(partitions) == 0 {
			b.reply.Interval = min(b.reply.Interval, wait) // an idle member should not wait a whole interval
		}
	}
	soft := b.soft(g.id)
	if !initializing {
		soft.initializingSince = time.Time{}
	} else if soft.initializingSince.IsZero() {
		soft.initializingSince = b.now
	}
	if initializing && len(partitions) == 0 {
		b.reply.Interval = min(b.reply.Interval, max(shareRetryInterval, b.now.Sub(soft.initializingSince)/4))
	}
	if soft.verified.IsZero() {
		soft.verified = b.now
	} else if b.now.Sub(soft.verified) >= shareVerifyInterval && !b.now.Before(soft.busyUntil) {
		soft.verified = b.now
		b.reply.Verify = slices.SortedFunc(maps.Keys(b.stateOf(g).initialized()), comparePartitions)
	}
	b.reconcile(targetEpoch, partitions)
}

// refresh bumps the group epoch if the subscriptions or the assignable partitions have changed, and starts the
// initialization of new partitions. It returns the group epoch, and whether any partition is being initialized.
func (b *shareHeartbeat) refresh(resubscribed bool) (epoch int32, initializing bool) {
	g, soft, value := b.g, b.soft(b.g.id), b.g.groupValue()
	stored, _ := g.state.Get(struct{}{})
	if !resubscribed && soft.image == b.s.image && soft.state == stored && soft.hash == value.MetadataHash {
		return value.Epoch, false
	}
	topics := maps.Clone(g.byTopic)
	countTopics(topics, b.known, -1)
	countTopics(topics, b.member, 1)
	state, h := b.stateOf(g), fnv.New64a()
	var missing []kafka.TopicIDPartition
	for _, name := range sortedKeys(topics) {
		topic, ok := b.s.image.Topic(name)
		for i := 0; ok && i < topic.NumPartitions(); i++ {
			if p := (kafka.TopicIDPartition{TopicID: topic.ID, Partition: int32(i)}); state.partitions[p] {
				h.Write(binary.BigEndian.AppendUint32(topic.ID[:], uint32(i)))
			} else {
				missing = append(missing, p)
			}
		}
	}
	if hash := int64(h.Sum64()); resubscribed || hash != value.MetadataHash {
		value = g.nextEpoch(b.now)
		value.MetadataHash, value.Owner = hash, b.client.Owner
		g.writeGroup(b.fx, value)
		reason := events.SubscriptionChanged
		if b.known == nil {
			reason = events.NewMember
		} else if !resubscribed {
			reason = events.MetadataChanged
		}
		noteHeartbeatEpoch(b.fx, g.id, value.Epoch, reason, b.client)
	}
	soft.image, soft.state, soft.hash = b.s.image, stored, value.MetadataHash
	if len(missing) > 0 {
		soft.image = nil // look again in the next heartbeat
	}
	if len(missing) > 0 && !b.now.Before(soft.busyUntil) &&
		b.s.held.admit(b.g.id, b.client.Owner, int64(8*len(missing))) {
		soft.busyUntil = b.now.Add(ShareWorkTimeout)
		b.reply.Added, soft.original = state.classify(missing, soft.original)
		state.begin(missing)
		b.reply.Initialize = ShareWork{StateEpoch: value.Epoch, Partitions: missing}
	}
	b.writeState(g, state, b.fx)
	return value.Epoch, len(missing) > 0
}

// assign writes a new target assignment, and returns the part of the member that sent the heartbeat.
func (b *shareHeartbeat) assign(epoch int32) []TopicPartitions {
	g := b.g
	members := maps.Clone(g.members.Newest())
	members[b.req.MemberID] = b.member
	ids := sortedKeys(members)
	all := make([]assignee, len(ids))
	for i, id := range ids {
		all[i] = assignee{id: id, previous: valueOr(g.targets, id, ShareTargetMemberValue{}).Partitions}
		for _, name := range members[id].Topics {
			if topic, ok := b.s.image.Topic(name); ok {
				all[i].topics = append(all[i].topics, topic.ID)
			}
		}
	}
	var own []TopicPartitions
	target := ConsumerTargetValue{Epoch: epoch}
	for i, partitions := range assignShares(all, listOf(b.stateOf(g).initialized())) {
		if _, has := g.targets.Get(ids[i]); !has || !samePartitions(all[i].previous, partitions) {
			b.fx.Append(&MemberRecord[ShareTargetMemberValue]{
				recordTypeShareTargetMember, g.id, ids[i], &ShareTargetMemberValue{Partitions: partitions},
			})
		}
		if len(partitions) > 0 {
			target.Timestamp = b.now.UnixMilli() // an empty assignment does not delay the next one
		}
		if ids[i] == b.req.MemberID {
			own = partitions
		}
	}
	// A partial write is safe: the epoch comes last, so the target is recomputed.
	b.fx.Splittable = true
	g.writeTarget(b.fx, target)
	return own
}

// reconcile moves the member to its target at once, because partitions are not exclusive.
func (b *shareHeartbeat) reconcile(epoch int32, target []TopicPartitions) {
	next := b.current
	next.Assigned = slices.DeleteFunc(slices.Clone(target), func(t TopicPartitions) bool {
		topic, ok := b.s.image.TopicByID(t.TopicID)
		if ok {
			_, ok = slices.BinarySearch(b.member.Topics, topic.Name)
		}
		return !ok
	})
	if epoch != next.Epoch {
		next.Epoch, next.PreviousEpoch = epoch, next.Epoch
	}
	changed := !samePartitions(next.Assigned, b.current.Assigned)
	if changed || epoch != b.current.Epoch {
		b.fx.Append(&MemberRecord[ShareCurrentValue]{recordTypeShareCurrent, b.g.id, b.req.MemberID, &next})
	}
	b.reply.Epoch = epoch
	if changed || b.req.MemberEpoch != b.current.Epoch || b.req.SubscribedTopicNames != nil {
		b.reply.Assignment, b.reply.HasAssignment = next.Assigned, true
	}
}
