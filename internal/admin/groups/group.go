package groups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// GroupOffset is a group's progress on a partition that it has committed or should read. Unknown or absent values are
// -1.
type GroupOffset struct {
	Topic           string `json:"topic"`
	Partition       int32  `json:"partition"`
	CommittedOffset int64  `json:"committedOffset"`
	CommittedEpoch  int32  `json:"committedLeaderEpoch"`
	HighWatermark   int64  `json:"highWatermark"`
	Lag             int64  `json:"lag"`
	// LagTime is the delay, or nil if that is unknown. Ignored is set if the group no longer reads the topic.
	LagTime  *Seconds `json:"lagSeconds"`
	Ignored  bool     `json:"ignored,omitempty"`
	MemberID string   `json:"memberId,omitempty"`
	Metadata string   `json:"metadata,omitempty"`
}

// GroupMember is a member of a consumer group with its assigned partitions by topic.
type GroupMember struct {
	MemberID   string             `json:"memberId"`
	InstanceID string             `json:"instanceId,omitempty"`
	ClientID   string             `json:"clientId"`
	Host       string             `json:"host"`
	Assigned   map[string][]int32 `json:"assigned"`
	Tasks      *StreamsTasks      `json:"tasks,omitempty"` // in a streams group
	// Subscribed has the topics that a consumer subscribes to by name, sorted.
	Subscribed []string `json:"subscribed,omitempty"`
}

// Group is a consumer group with its members and offsets.
type Group struct {
	Group       string        `json:"group"`
	State       string        `json:"state"`
	Protocol    string        `json:"protocol"`
	Coordinator int32         `json:"coordinator"`
	Members     []GroupMember `json:"members"`
	Offsets     []GroupOffset `json:"offsets"`
	// Missing lists why the result is incomplete.
	Missing []error `json:"-"`
}

// Describe describes a group of any type. It waits for a failover of the coordinator, and fails if the group does not
// exist.
func Describe(ctx context.Context, client *kgo.Client, group string) (Group, error) {
	return admin.RetryQuery(ctx, client, func() (Group, error) { return describeOnce(ctx, client, group) })
}

func describeOnce(ctx context.Context, client *kgo.Client, group string) (Group, error) {
	what, adm := "describe group "+group, kadm.NewClient(client)
	membership, err := DescribeMembership(ctx, client, what, group)
	if err != nil {
		return Group{}, err
	}
	owner := membership.Owners()
	committed, lags, err := membership.Offsets(ctx, adm)
	if err != nil {
		return Group{}, admin.WrapError(what, err)
	}
	if membership.State == "Dead" && len(committed) == 0 {
		return Group{}, fmt.Errorf("%s: %w", what, admin.ErrNoSuchGroup)
	}
	view := Group{
		Group: group, State: membership.State, Protocol: membership.Protocol, Coordinator: membership.Coordinator,
		Members: membership.Members, Offsets: []GroupOffset{},
	}
	positions, err := membership.Positions(ctx, client, committed, lags)
	if err != nil {
		return Group{}, admin.WrapError(what, err)
	}
	offsets := WithUncommitted(committed, positions, owner)
	var topics []string
	for _, offset := range offsets {
		topics = append(topics, offset.Topic)
	}
	topics = slices.Compact(topics) // the offsets are sorted by topic
	var ends kadm.ListedOffsets
	if len(topics) > 0 {
		var some *kadm.ShardErrors
		if ends, err = admin.ListOffsets(ctx, adm.ListEndOffsets, topics...); err != nil && !errors.As(err, &some) {
			return Group{}, admin.WrapError(what, err)
		}
	}
	positions = Measure(ctx, client, positions, ends)
	measured := positions.ByPartition()
	for _, offset := range offsets {
		at := kafka.TopicPartition{Topic: offset.Topic, Partition: offset.Partition}
		row := GroupOffset{
			Topic: offset.Topic, Partition: offset.Partition, CommittedOffset: offset.At, CommittedEpoch: offset.LeaderEpoch,
			HighWatermark: -1, Lag: -1, Metadata: offset.Metadata, MemberID: owner[at],
		}
		if p, hasPosition := measured[at]; hasPosition {
			row.HighWatermark, row.Lag, row.LagTime, row.Ignored = p.HighWatermark, p.Lag, p.LagTime, p.Ignored
		} else if end, ok := ends.Lookup(at.Topic, at.Partition); ok && end.Err == nil {
			row.HighWatermark = end.Offset
		}
		if gone, _ := ends.Lookup(at.Topic, -1); row.HighWatermark < 0 && !admin.IsUnknownTopic(gone.Err) {
			view.Missing = append(view.Missing, admin.OffsetsMissing(offset.Topic))
		}
		view.Offsets = append(view.Offsets, row)
	}
	return view, nil
}

// WithUncommitted returns the committed offsets, and the offset -1 for each other partition that the group should read or
// that a member owns. The result is sorted.
func WithUncommitted(committed kadm.OffsetResponses, positions GroupLag, owners map[kafka.TopicPartition]string) []kadm.OffsetResponse {
	all := kadm.OffsetResponses{}
	addUncommitted := func(at kafka.TopicPartition) {
		all.Add(kadm.OffsetResponse{Offset: kadm.Offset{Topic: at.Topic, Partition: at.Partition, At: -1, LeaderEpoch: -1}})
	}
	for _, p := range positions.Uncommitted {
		addUncommitted(p.TopicPartition())
	}
	for at := range owners {
		addUncommitted(at)
	}
	committed.Each(func(o kadm.OffsetResponse) { all.Add(o) })
	return all.Sorted()
}

// classicMembers returns the members of a classic group with their assignments.
func classicMembers(g kadm.DescribedGroup) []GroupMember {
	members := []GroupMember{}
	for _, m := range g.Members {
		member := GroupMember{
			MemberID: m.MemberID, ClientID: m.ClientID, Host: m.ClientHost, Assigned: map[string][]int32{},
		}
		member.InstanceID = admin.StringOrEmpty(m.InstanceID)
		if joined, ok := m.Join.AsConsumer(); ok {
			member.Subscribed = slices.Sorted(slices.Values(joined.Topics))
		}
		if assigned, ok := m.Assigned.AsConsumer(); ok {
			for _, topic := range assigned.Topics {
				member.Assigned[topic.Topic] = topic.Partitions
			}
		}
		members = append(members, member)
	}
	return members
}

// ListedGroup is one entry of List.
type ListedGroup struct {
	Group        string `json:"group"`
	State        string `json:"state"`
	ProtocolType string `json:"protocolType"`
	Coordinator  int32  `json:"coordinator"`
}

// List returns the groups in the given states, or all groups, sorted by name. missing is set if some
// coordinators are unavailable, err if all are.
func List(ctx context.Context, client *kgo.Client, states []string) (listed []ListedGroup, missing, err error) {
	req := kmsg.NewPtrListGroupsRequest()
	req.StatesFilter = states
	extension.AskForCoverage(&req.UnknownTags)
	outcome := func(resp kmsg.Response) (int16, *kmsg.Tags) {
		listed := resp.(*kmsg.ListGroupsResponse)
		return listed.ErrorCode, &listed.UnknownTags
	}
	shards, missing, err := admin.RequestCoordinators(ctx, client, "list groups", kafka.GroupTopic, req, outcome)
	if err != nil {
		return nil, nil, err
	}
	groups := map[string]ListedGroup{} // two brokers can list a group while its coordinator moves
	for _, shard := range shards {
		for _, g := range shard.Resp.(*kmsg.ListGroupsResponse).Groups {
			groups[g.Group] = ListedGroup{g.Group, g.GroupState, g.ProtocolType, shard.Meta.NodeID}
		}
	}
	listed = []ListedGroup{}
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		listed = append(listed, groups[name])
	}
	return listed, missing, nil
}
