package mirrorlink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// firstOffsetFetchOfManyGroups is the first version of OffsetFetch that takes a list of groups (KIP-709).
	firstOffsetFetchOfManyGroups = 8
	groupsPerRequest             = 100
	// resendAfter is how long offsets that stand still are not sent to their coordinator again. They may have been
	// deleted or have expired here.
	resendAfter = time.Minute
)

// sourceGroup is a group at the source, with its committed offsets.
type sourceGroup struct {
	id string
	// active is set if the group has members.
	active bool
	kmsg.OffsetFetchResponseGroup
}

// copiedOffsets has a hash of the offsets that each group's coordinator has accepted since a point in time.
type copiedOffsets struct {
	since  time.Time
	hashes map[string]uint64
}

// pending notes that some offsets here may be older than the source's. The cause passes, so it is no problem of the
// link, but a planned promotion must wait.
func (r *round) pending(format string, args ...any) {
	r.offsetsPending = cmp.Or(r.offsetsPending, fmt.Sprintf(format, args...))
}

// syncGroups copies the committed offsets of the selected groups for the topics that follow the source.
func (r *round) syncGroups(ctx context.Context) {
	following := map[kafka.UUID]*sourceTopic{}
	for topic, state := range r.image.TopicsOf(r.definition) {
		if t := r.sourceOf(topic); t != nil && state.Copying() {
			following[t.id] = t
		}
	}
	if len(following) == 0 {
		return
	}
	// A promotion waits for the final round, which therefore sends only what has changed.
	if r.copied.hashes == nil || (!r.final && time.Since(r.copied.since) > resendAfter) {
		r.link.copied = copiedOffsets{since: time.Now(), hashes: map[string]uint64{}}
	}
	byBroker, errs := eachBroker(r.source, func(address string) ([]sourceGroup, error) {
		return r.readGroups(ctx, address)
	})
	for _, err := range errs {
		if err != nil {
			r.problem("group", "", err.Error())
			r.pending("%v", err)
			break
		}
	}
	if r.final {
		r.checkCoordinators()
	}
	unreachable := map[int32]bool{} // coordinators here
	for _, group := range slices.Concat(byBroker...) {
		req := r.commitRequest(group, following)
		if len(req.Topics) == 0 {
			continue
		}
		r.groups++
		if group.active && len(r.activeGroups) < maxProblems {
			r.activeGroups = append(r.activeGroups, group.id)
		}
		if hash := r.hashOf(req); r.copied.hashes[group.id] != hash && r.commit(ctx, req, unreachable) {
			r.copied.hashes[group.id] = hash
		}
	}
}

// checkCoordinators notes if a group coordinator of the source is down. No broker lists its groups then.
func (r *round) checkCoordinators() {
	// The link need not have DESCRIBE on the source's __consumer_offsets.
	if t := r.topics[kafka.GroupTopic]; t != nil {
		for _, p := range t.partitions {
			if _, running := r.source.brokers[p.Leader]; !running {
				r.pending("partition %d of the source's %s has no leader", p.Partition, kafka.GroupTopic)
			}
		}
	}
}

// readGroups returns the selected groups that the source's broker at address coordinates, sorted.
func (r *round) readGroups(ctx context.Context, address string) ([]sourceGroup, error) {
	listed, err := request[*kmsg.ListGroupsResponse](ctx, r.source, address, kmsg.NewPtrListGroupsRequest())
	if err != nil {
		return nil, err
	}
	if listed.ErrorCode != 0 {
		return nil, fmt.Errorf("the source at %s does not list its groups: %s", address, codeName(listed.ErrorCode))
	}
	var groups []sourceGroup
	for _, g := range listed.Groups {
		// The state of a share group is not a committed offset.
		if !strings.EqualFold(g.GroupType, "share") && r.selection.groups.MatchString(g.Group) {
			groups = append(groups, sourceGroup{
				id: g.Group, active: !slices.Contains([]string{"", "Empty", "Dead"}, g.GroupState),
			})
		}
	}
	slices.SortFunc(groups, func(a, b sourceGroup) int { return cmp.Compare(a.id, b.id) })
	conn, err := r.source.connect(ctx, address)
	if err != nil {
		return nil, err
	}
	perRequest := groupsPerRequest
	if _, highest, _ := conn.PeerVersions(kmsg.OffsetFetch.Int16()); highest < firstOffsetFetchOfManyGroups {
		perRequest = 1
	}
	for some := range slices.Chunk(groups, perRequest) {
		if err := r.readOffsets(ctx, address, some); err != nil {
			return nil, err
		}
	}
	return groups, nil
}

// readOffsets adds all committed offsets to groups.
func (r *round) readOffsets(ctx context.Context, address string, groups []sourceGroup) error {
	req := kmsg.NewPtrOffsetFetchRequest()
	// A transactional application nearly always has offsets pending, so only the final round can afford to insist.
	req.RequireStable = r.final
	req.Group = groups[0].id
	for _, g := range groups {
		requested := kmsg.NewOffsetFetchRequestGroup()
		requested.Group = g.id
		req.Groups = append(req.Groups, requested)
	}
	resp, err := request[*kmsg.OffsetFetchResponse](ctx, r.source, address, req)
	if err != nil {
		return err
	}
	if resp.Version < firstOffsetFetchOfManyGroups {
		resp.Groups = []kmsg.OffsetFetchResponseGroup{onlyGroup(req.Group, resp)}
	}
	for i := range groups {
		at := slices.IndexFunc(resp.Groups, func(g kmsg.OffsetFetchResponseGroup) bool {
			return g.Group == groups[i].id
		})
		if at < 0 {
			return fmt.Errorf("the source at %s omits the group %s from its OffsetFetch response", address, groups[i].id)
		}
		groups[i].OffsetFetchResponseGroup = resp.Groups[at]
	}
	return nil
}

// onlyGroup converts a response from before KIP-709 to the later form.
func onlyGroup(id string, resp *kmsg.OffsetFetchResponse) kmsg.OffsetFetchResponseGroup {
	group := kmsg.OffsetFetchResponseGroup{Group: id, ErrorCode: resp.ErrorCode}
	for _, t := range resp.Topics {
		topic := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			topic.Partitions = append(topic.Partitions, kmsg.OffsetFetchResponseGroupTopicPartition(p))
		}
		group.Topics = append(group.Topics, topic)
	}
	return group
}

// commitRequest returns the request that stores a group's offsets for the following topics here.
func (r *round) commitRequest(group sourceGroup, following map[kafka.UUID]*sourceTopic) *kmsg.OffsetCommitRequest {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = group.id
	extension.TagMirroredOffsets.Set(&req.UnknownTags, []byte(r.definition.Name))
	if code := group.ErrorCode; code != 0 && code != kerr.GroupIDNotFound.Code {
		detail := fmt.Sprintf("the source does not return the offsets of group %s: %s", group.id, codeName(code))
		r.pending("%s", detail)
		if !kerr.IsRetriable(kerr.ErrorForCode(code)) {
			r.problem("group", group.id, detail)
		}
		return req
	}
	for _, t := range group.Topics {
		// From version 10 on, the response has only the ID.
		id := kafka.UUID(t.TopicID)
		if named := r.topics[t.Topic]; named != nil {
			id = named.id
		}
		local, exists := r.image.TopicByID(id)
		if following[id] == nil || !exists {
			continue
		}
		topic := kmsg.OffsetCommitRequestTopic{Topic: local.Name, TopicID: id}
		for _, p := range t.Partitions {
			_, mirrored := local.Partition(p.Partition)
			if p.ErrorCode != 0 {
				r.pending("the source does not return the offset of group %s for %s-%d: %s", group.id, local.Name,
					p.Partition, codeName(p.ErrorCode))
			} else if mirrored && p.Offset >= 0 {
				topic.Partitions = append(topic.Partitions, kmsg.OffsetCommitRequestTopicPartition{
					Partition: p.Partition, Offset: p.Offset, LeaderEpoch: p.LeaderEpoch, Metadata: p.Metadata,
				})
			}
		}
		if len(topic.Partitions) > 0 {
			req.Topics = append(req.Topics, topic)
		}
	}
	return req
}

// hashOf returns a hash of a request's offsets, and of the states in which its topics get them.
func (r *round) hashOf(req *kmsg.OffsetCommitRequest) uint64 {
	hash := fnv.New64a()
	for _, t := range req.Topics {
		_, _ = fmt.Fprintln(hash, t.TopicID, r.image.MirroredTopic(t.TopicID).StateEpoch)
		for _, p := range t.Partitions {
			_, _ = fmt.Fprintln(hash, p.Partition, p.Offset, p.LeaderEpoch, *cmp.Or(p.Metadata, new("")))
		}
	}
	return hash.Sum64()
}

// commit sends a group's offsets to its coordinator here, and reports whether all were accepted. unreachable has the
// brokers that have failed in this round, so that it does not wait for one of them once per group.
func (r *round) commit(ctx context.Context, req *kmsg.OffsetCommitRequest, unreachable map[int32]bool) bool {
	topic, exists := r.image.Topic(kafka.GroupTopic)
	if !exists {
		r.runner.opts.CreateTopic(kafka.GroupTopic)
		r.pending("this cluster has yet to create %s", kafka.GroupTopic)
		return false
	}
	partition, _ := topic.Partition(coordinator.PartitionOf(req.Group, int32(topic.NumPartitions())))
	if unreachable[partition.Leader] {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := r.coordinators.Do(ctx, partition.Leader, req, 0)
	if err != nil {
		unreachable[partition.Leader] = true
		r.pending("the coordinator of group %s in this cluster cannot be reached: %v", req.Group, err)
		return false
	}
	for _, t := range resp.(*kmsg.OffsetCommitResponse).Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != 0 {
				r.noteRejectedCommit(req.Group, p.ErrorCode)
				return false
			}
		}
	}
	return true
}

func (r *round) noteRejectedCommit(group string, code int16) {
	err := kerr.ErrorForCode(code)
	if errors.Is(err, kerr.NonEmptyGroup) {
		// Moving consumers before the promotion is a normal way to migrate. From then on, their own commits count.
		r.groups--
		return
	}
	detail := fmt.Sprintf("this cluster does not accept the offsets of group %s: %s", group, codeName(code))
	r.pending("%s", detail)
	if !kerr.IsRetriable(err) {
		r.problem("group", group, detail)
	}
}
