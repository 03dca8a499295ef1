package groups

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
)

// Membership is the state and the members of a group of any type: classic, consumer, share or streams.
type Membership struct {
	Group       string
	State       string // "Dead" or "" if the group does not exist
	Protocol    string
	Coordinator int32
	Members     []GroupMember
	// WhyNotReady says why a streams group has no tasks, or is empty.
	WhyNotReady string

	Epoch int32 // Of a group Of the consumer protocol (KIP-848); otherwise 0
}

// DescribeMembership describes a group. Each type has an API of its own, so it tries them in turn. what names the
// caller's operation in an error. It does not wait for a failover; see admin.Retry.
func DescribeMembership(ctx context.Context, client *kgo.Client, what, group string) (Membership, error) {
	m := Membership{Group: group, Members: []GroupMember{}}
	adm := kadm.NewClient(client)
	described, err := adm.DescribeGroups(ctx, group)
	if err != nil {
		return m, admin.WrapError(what, err)
	}
	classic := described[group]
	m.State, m.Protocol, m.Coordinator = classic.State, classic.Protocol, classic.Coordinator.NodeID
	// DescribeGroups reports a group of another type as dead, or as not found.
	if classic.Err == nil && classic.State != "Dead" {
		m.Members = classicMembers(classic)
		return m, nil
	}
	if admin.IsTransient(classic.Err) {
		return m, admin.WrapError(what, classic.Err, classic.ErrMessage)
	}
	for _, describe := range []func(context.Context, *kadm.Client) (bool, error){m.describeConsumer, m.describeShare} {
		found, err := describe(ctx, adm)
		if found || err != nil {
			return m, admin.WrapError(what, err)
		}
	}
	if classic.Err != nil && !errors.Is(classic.Err, kerr.GroupIDNotFound) {
		return m, admin.WrapError(what, classic.Err, classic.ErrMessage)
	}
	if err := m.describeStreams(ctx, client); err != nil {
		return m, admin.WrapError(what, err)
	}
	return m, nil
}

// withoutVerdict returns the error of a request for one type of group if the coordinator has not said whether the group is
// of that type. It returns nil if the group has another type, or the broker lacks the API. If a lost request counted as a
// no, a group with running members would be described as one that does not exist.
func withoutVerdict(ctx context.Context, err error) error {
	if admin.IsTransient(err) {
		return err
	}
	return ctx.Err()
}

// exists reports whether the coordinator knows the group.
func (m Membership) exists() bool { return m.State != "Dead" && m.State != "" }

// describeConsumer fills in m and reports whether it is a group of the consumer protocol (KIP-848). It fails if that is
// unknown.
func (m *Membership) describeConsumer(ctx context.Context, adm *kadm.Client) (bool, error) {
	described, err := adm.DescribeConsumerGroups(ctx, m.Group)
	g := described[m.Group]
	if err != nil || g.Err != nil || g.State == "" {
		return false, withoutVerdict(ctx, cmp.Or(err, g.Err))
	}
	m.State, m.Protocol, m.Coordinator = g.State, "consumer", g.Coordinator.NodeID
	m.Epoch = g.Epoch
	for _, one := range g.Members {
		member := GroupMember{
			MemberID: one.MemberID, InstanceID: admin.StringOrEmpty(one.InstanceID), ClientID: one.ClientID,
			Host: one.ClientHost, Assigned: map[string][]int32{},
			Subscribed: slices.Sorted(slices.Values(one.SubscribedTopics)),
		}
		for topic, partitions := range one.Assignment {
			if len(partitions) > 0 {
				member.Assigned[topic] = slices.Sorted(maps.Keys(partitions))
			}
		}
		m.Members = append(m.Members, member)
	}
	return true, nil
}

// Owners returns the ID of a member that owns it, for each assigned partition.
func (m *Membership) Owners() map[kafka.TopicPartition]string {
	owners := map[kafka.TopicPartition]string{}
	for _, member := range m.Members {
		for topic, partitions := range member.Assigned {
			for _, p := range partitions {
				owners[kafka.TopicPartition{Topic: topic, Partition: p}] = member.MemberID
			}
		}
	}
	return owners
}

// RemoveOwnersOf removes the members that have partitions of a deleted topic, and reports whether it has removed any.
//
// Java's classic consumer commits before it rebalances, and retries that commit for minutes if the topic is missing. The commit
// would succeed after the undelete, and replace the group's offset with a position in the interim topic.
func (m Membership) RemoveOwnersOf(ctx context.Context, client *kgo.Client, topic string) bool {
	req := &kmsg.LeaveGroupRequest{Group: m.Group}
	for _, member := range m.Members {
		if len(member.Assigned[topic]) > 0 {
			leaving := kmsg.LeaveGroupRequestMember{MemberID: member.MemberID, Reason: new("its topic is being undeleted")}
			req.Members = append(req.Members, leaving)
		}
	}
	if len(req.Members) == 0 {
		return false
	}
	resp, err := req.RequestWith(ctx, client)
	return err == nil && resp.ErrorCode == 0
}

// MayHavePositionIn reports whether a member may hold a position in a topic.
func (m Membership) MayHavePositionIn(topic string) bool {
	if m.Protocol == ShareProtocol {
		return false // the brokers keep the positions of a share group, by topic ID
	}
	isSettled := m.State == "Stable"
	return slices.ContainsFunc(m.Members, func(member GroupMember) bool {
		// During a rebalance, the description of a classic group has neither assignments nor subscriptions.
		maySubscribe := len(member.Subscribed) == 0 || slices.Contains(member.Subscribed, topic)
		return len(member.Assigned[topic]) > 0 || (maySubscribe && !isSettled)
	})
}
