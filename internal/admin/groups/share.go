package groups

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/kafka"
)

// ShareProtocol is the protocol of a share group (KIP-932). Its start offsets take the place of committed offsets.
const ShareProtocol = "share"

// describeShare fills in m and reports whether it is a share group. It fails if that is unknown.
func (m *Membership) describeShare(ctx context.Context, adm *kadm.Client) (bool, error) {
	described, err := adm.DescribeShareGroups(ctx, m.Group)
	g := described[m.Group]
	if err != nil || g.Err != nil || g.GroupState == "" {
		return false, withoutVerdict(ctx, cmp.Or(err, g.Err))
	}
	m.State, m.Protocol, m.Coordinator = g.GroupState, ShareProtocol, g.Coordinator.NodeID
	for _, one := range g.Members {
		member := GroupMember{
			MemberID: one.MemberID, ClientID: one.ClientID, Host: one.ClientHost, Assigned: map[string][]int32{},
		}
		for topic, partitions := range one.Assignment {
			member.Assigned[topic] = slices.Sorted(maps.Keys(partitions))
		}
		m.Members = append(m.Members, member)
	}
	return true, nil
}

// Offsets returns the committed offsets of the group, or the start offsets of a share group. For the latter, lags has
// the number of records whose delivery is not complete.
func (m *Membership) Offsets(
	ctx context.Context, adm *kadm.Client,
) (offsets kadm.OffsetResponses, lags map[kafka.TopicPartition]int64, err error) {
	if m.Protocol != ShareProtocol {
		offsets, err = adm.FetchOffsets(ctx, m.Group)
		return offsets, nil, err
	}
	described, err := adm.DescribeShareGroupOffsets(ctx, m.Group)
	offsets, lags = kadm.OffsetResponses{}, map[kafka.TopicPartition]int64{}
	for topic, partitions := range described[m.Group].Offsets {
		for partition, o := range partitions {
			err = cmp.Or(err, o.Err)
			offsets.Add(kadm.OffsetResponse{
				Offset: kadm.Offset{Topic: topic, Partition: partition, At: o.StartOffset, LeaderEpoch: -1},
			})
			lags[kafka.TopicPartition{Topic: topic, Partition: partition}] = o.Lag
		}
	}
	return offsets, lags, cmp.Or(err, described[m.Group].Err)
}

// SetOffsets commits offsets for the group or, if its Protocol is ShareProtocol, sets its start offsets. The group must
// have no members, and is created if it does not exist.
func (m *Membership) SetOffsets(ctx context.Context, adm *kadm.Client, offsets kadm.Offsets) error {
	return setOffsets(ctx, adm, m.Group, m.Protocol == ShareProtocol, offsets)
}

func setOffsets(ctx context.Context, adm *kadm.Client, group string, share bool, offsets kadm.Offsets) error {
	if !share {
		return adm.CommitAllOffsets(ctx, group, offsets)
	}
	results, err := adm.AlterShareGroupOffsets(ctx, group, offsets)
	for _, partitions := range results {
		for _, failure := range partitions {
			err = cmp.Or(err, failure)
		}
	}
	return err
}

// shareLags returns the start offsets of share groups that conn coordinates. states has their states by id.
func shareLags(
	ctx context.Context, d *admin.Direct, id int32, conn *kgo.Broker, states map[string]string,
) (lags []GroupLag, err error) {
	for chunk := range groupIDBatches(slices.Sorted(maps.Keys(states))) {
		req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
		for _, group := range chunk {
			req.Groups = append(req.Groups, kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: group})
		}
		resp, failure := req.RequestWith(ctx, conn)
		if failure != nil {
			return lags, admin.WrapError("fetch the offsets of share groups", failure)
		}
		for _, g := range resp.Groups {
			lag := GroupLag{Group: g.GroupID, State: states[g.GroupID], Coordinator: id, Share: true, Partitions: []PartitionLag{}}
			for _, t := range g.Topics {
				for _, p := range t.Partitions {
					g.ErrorCode = cmp.Or(g.ErrorCode, p.ErrorCode)
					start := PartitionLag{Topic: t.Topic, Partition: p.Partition, CommittedOffset: p.StartOffset}
					if resp.Version >= 1 && p.Lag >= 0 {
						start.undelivered = &p.Lag
					}
					if _, exists := d.Leaders[start.TopicPartition()]; exists && p.StartOffset >= 0 {
						lag.Partitions = append(lag.Partitions, start)
					}
				}
			}
			err = cmp.Or(err, admin.WrapError("fetch the offsets of group "+g.GroupID, kerr.ErrorForCode(g.ErrorCode)))
			lag.Partitions = lag.All()
			lags = append(lags, lag)
		}
	}
	return lags, err
}
