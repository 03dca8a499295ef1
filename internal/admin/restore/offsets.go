package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// offsetBatch is the number of offsets in one commit, which must fit a record batch even with 4 KiB of metadata each.
const offsetBatch = 200

// rewindGroups sets the offsets in the topics that are not restored.
func (r *Restore) rewindGroups(ctx context.Context) error {
	restored := r.topicsByName()
	return r.setOffsets(ctx, func(o offset) bool { return restored[o.Topic] == nil })
}

// commitOffsets sets the offsets in the restored topics. It does not wait for the downloads: a consumer that is started
// meanwhile would find no offset, and reset its position.
func (r *Restore) commitOffsets(ctx context.Context) error {
	restored := r.topicsByName()
	// A transaction of a replaced topic may have committed an offset since rewindGroups. That offset must go with its records.
	rewindsAgain := r.allCopiesWait()
	if err := r.setOffsets(ctx, func(o offset) bool { return restored[o.Topic] != nil || rewindsAgain }); err != nil {
		return err
	}
	for batch := range slices.Chunk(r.Lowered, restoreBatch) {
		if err := r.send(ctx, extension.Restore{Lowered: batch}); err != nil {
			r.Failed = append(r.Failed, fmt.Errorf("record the lowered offsets as events: %w", err))
			break
		}
	}
	return ctx.Err()
}

// allCopiesWait reports whether every offset that a group has committed since the point belongs to the replaced topics.
func (r *Restore) allCopiesWait() bool {
	return len(r.Topics) > 0 && !slices.ContainsFunc(r.Topics, func(t *RestoredTopic) bool { return !t.waits })
}

func (r *Restore) topicsByName() map[string]*RestoredTopic {
	topics := map[string]*RestoredTopic{}
	for _, t := range r.Topics {
		topics[t.Topic] = t
	}
	return topics
}

// setOffsets sets the selected offsets of all groups.
func (r *Restore) setOffsets(ctx context.Context, selected func(offset) bool) error {
	restored := r.topicsByName()
	for i, group := range r.Groups {
		offsets := slices.DeleteFunc(slices.Clone(r.offsets[group]), func(o offset) bool { return !selected(o) })
		if len(offsets) == 0 {
			continue
		}
		// In a new cluster the first request creates the coordinator's topic.
		err := r.retry(ctx, func() error { return r.setGroup(ctx, offsets, restored) })
		if errors.Is(err, kerr.UnknownMemberID) || errors.Is(err, kerr.NonEmptyGroup) {
			return errMembers(group)
		}
		if err != nil {
			return admin.WrapError("restore the offsets of group "+group, err)
		}
		r.o.Progress("committing offsets", i+1, len(r.Groups))
	}
	return nil
}

// setGroup sets offsets of one group, and checks that its coordinator returns them.
func (r *Restore) setGroup(ctx context.Context, offsets []offset, restored map[string]*RestoredTopic) error {
	group := groups.Membership{Group: offsets[0].group}
	if offsets[0].isShare {
		group.Protocol = groups.ShareProtocol
	}
	current, err := r.currentOffsets(ctx, group)
	if err != nil {
		return err
	}
	keepsProgress := r.resumed && !r.allCopiesWait()
	var changed, expected []offset
	for _, o := range offsets {
		now := current.Of(o.TopicPartition)
		// An earlier run has rewound the groups before it created a topic, but may have ended before their other offsets.
		wasSet := keepsProgress
		if t := restored[o.Topic]; t != nil {
			wasSet = t.Exists && !t.waits && now >= 0
		}
		if wasSet && now != o.at {
			// Its application has run, and would process those records twice.
			r.doubt(o.group, "it has committed in %s before the restore was finished, and keeps those offsets", o.Topic)
			continue
		}
		expected = append(expected, o)
		if !wasSet {
			changed = append(changed, o)
		}
	}
	for batch := range slices.Chunk(changed, offsetBatch) {
		if err := r.writeOffsets(ctx, group, batch); err != nil {
			return err
		}
	}
	if current, err = r.currentOffsets(ctx, group); err != nil {
		return err
	}
	for _, o := range expected {
		if now := current.Of(o.TopicPartition); now != o.at {
			return fmt.Errorf("it has the offset %d in %s instead of %d; stop its application", now, o.TopicPartition, o.at)
		}
		topicID := kafka.UUID(r.existing[o.Topic].ID)
		if t := restored[o.Topic]; t != nil {
			topicID = t.ID
		}
		if err := r.writeDeliveries(ctx, o, topicID); err != nil {
			return err
		}
	}
	return nil
}

func (r *Restore) currentOffsets(ctx context.Context, group groups.Membership) (admin.PartitionNumbers, error) {
	responses, _, err := group.Offsets(ctx, kadm.NewClient(r.client))
	if err = cmp.Or(err, responses.Error()); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return nil, err
	}
	current := admin.PartitionNumbers{}
	responses.Each(func(o kadm.OffsetResponse) {
		current[kafka.TopicPartition{Topic: o.Topic, Partition: o.Partition}] = o.At
	})
	return current, nil
}

// writeOffsets sends one commit. Clients take a committed offset of -1 for no offset.
func (r *Restore) writeOffsets(ctx context.Context, group groups.Membership, offsets []offset) error {
	request := kadm.Offsets{}
	for _, o := range offsets {
		request.Add(kadm.Offset{Topic: o.Topic, Partition: o.Partition, At: o.at, LeaderEpoch: o.leaderEpoch, Metadata: o.metadata})
	}
	return group.SetOffsets(ctx, kadm.NewClient(r.client), request)
}

// writeDeliveries gives a share partition its state above the start offset. No admin API can, so it uses the requests of a
// partition leader (KIP-932). It does so in leader epoch 0, which fences no real leader.
func (r *Restore) writeDeliveries(ctx context.Context, o offset, topicID kafka.UUID) error {
	if len(o.deliveries) == 0 {
		return nil
	}
	key := share.Key{Group: o.group, TopicID: topicID, Partition: o.Partition}
	state, err := r.callShareCoordinator(ctx, share.Request{Op: share.Read, Key: key})
	if err == nil {
		write := share.Request{Op: share.Write, Key: key, StateEpoch: state.StateEpoch, StartOffset: o.at, Ranges: o.deliveries}
		for _, d := range o.deliveries {
			if d.State == share.Acknowledged || d.State == share.Archived {
				write.Complete += int32(d.Len())
			}
		}
		_, err = r.callShareCoordinator(ctx, write)
	}
	if errors.Is(err, kerr.FencedLeaderEpoch) {
		r.doubt(o.group, "it has read %s before the restore was finished, and may get acknowledged records again", o.Topic)
		return nil
	}
	return err
}

func (r *Restore) callShareCoordinator(ctx context.Context, request share.Request) (share.State, error) {
	const shareCoordinatorType = 2
	find := kmsg.FindCoordinatorRequest{CoordinatorType: shareCoordinatorType, CoordinatorKey: request.Key.String()}
	found, err := find.RequestWith(ctx, r.client)
	if err == nil {
		err = kerr.ErrorForCode(found.ErrorCode)
	}
	if err != nil {
		return share.State{}, err
	}
	response, err := r.client.Broker(int(found.NodeID)).Request(ctx, share.EncodeRequests([]share.Request{request}))
	if err != nil {
		return share.State{}, err
	}
	partition := kafka.TopicIDPartition{TopicID: request.Key.TopicID, Partition: request.Key.Partition}
	reply := share.DecodeReplies(response, kerr.ErrorForCode)[partition]
	return reply.State, reply.Err
}
