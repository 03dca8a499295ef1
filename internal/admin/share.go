package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// ShareProtocol is the protocol of a share group (KIP-932). Its start offsets take the place of committed offsets.
const ShareProtocol = "share"

// describeShare fills in x and reports whether it is a share group.
func (x *Explanation) describeShare(ctx context.Context, adm *kadm.Client) bool {
	described, err := adm.DescribeShareGroups(ctx, x.Group)
	g := described[x.Group]
	if err != nil || g.Err != nil || g.GroupState == "" {
		return false
	}
	x.State, x.Protocol, x.Coordinator = g.GroupState, ShareProtocol, g.Coordinator.NodeID
	for _, m := range g.Members {
		member := GroupMember{MemberID: m.MemberID, ClientID: m.ClientID, Host: m.ClientHost, Assigned: map[string][]int32{}}
		for topic, partitions := range m.Assignment {
			member.Assigned[topic] = slices.Sorted(maps.Keys(partitions))
		}
		x.Members = append(x.Members, member)
	}
	return true
}

// offsets returns the committed offsets of the group, or the start offsets of a share group. For the latter, lags has
// the number of records whose delivery is not complete.
func (x *Explanation) offsets(
	ctx context.Context, adm *kadm.Client,
) (offsets kadm.OffsetResponses, lags map[kafka.TopicPartition]int64, err error) {
	if x.Protocol != ShareProtocol {
		offsets, err = adm.FetchOffsets(ctx, x.Group)
		return offsets, nil, err
	}
	described, err := adm.DescribeShareGroupOffsets(ctx, x.Group)
	offsets, lags = kadm.OffsetResponses{}, map[kafka.TopicPartition]int64{}
	for topic, partitions := range described[x.Group].Offsets {
		for partition, o := range partitions {
			err = cmp.Or(err, o.Err)
			offsets.Add(kadm.OffsetResponse{
				Offset: kadm.Offset{Topic: topic, Partition: partition, At: o.StartOffset, LeaderEpoch: -1},
			})
			lags[kafka.TopicPartition{Topic: topic, Partition: partition}] = o.Lag
		}
	}
	return offsets, lags, cmp.Or(err, described[x.Group].Err)
}

// SetOffsets commits offsets for a group without members or, if it is a share group, sets its start offsets.
func SetOffsets(ctx context.Context, adm *kadm.Client, group string, offsets kadm.Offsets) error {
	x := Explanation{Group: group}
	return setOffsets(ctx, adm, group, x.describeShare(ctx, adm), offsets)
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

// DeleteOffsets deletes a group's offsets in all partitions of the topics. A share group must have no members, and a
// consumer group none that subscribes to the topics.
func DeleteOffsets(ctx context.Context, adm *kadm.Client, group string, topics []string) error {
	what := "delete offsets of group " + group
	if x := (Explanation{Group: group}); x.describeShare(ctx, adm) {
		results, err := adm.DeleteShareGroupOffsets(ctx, group, topics...)
		errs := []error{wrapFailure(what, err)}
		for _, topic := range topics {
			errs = append(errs, wrapFailure(what+" in topic "+topic, results[topic]))
		}
		return errors.Join(errs...)
	}
	committed, err := adm.FetchOffsets(ctx, group)
	if err != nil {
		return WrapError(what, err)
	}
	set := kadm.TopicsSet{}
	for _, topic := range topics {
		if len(committed[topic]) == 0 {
			return fmt.Errorf("%s: it has none in topic %s", what, topic)
		}
		set.Add(topic, slices.Collect(maps.Keys(committed[topic]))...)
	}
	results, err := adm.DeleteOffsets(ctx, group, set)
	results.EachError(func(_ string, _ int32, failure error) { err = cmp.Or(err, failure) })
	return wrapFailure(what, err)
}

// queryInFlight asks the leaders which records are in flight. Apache Kafka ignores the question.
func (x *Explanation) queryInFlight(ctx context.Context, client *kgo.Client) {
	byLeader := map[int32][]*PartitionExplanation{}
	for i := range x.Partitions {
		if p := &x.Partitions[i]; p.HighWatermark >= 0 {
			byLeader[p.Leader] = append(byLeader[p.Leader], p)
		}
	}
	for leader, partitions := range byLeader {
		g := kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: x.Group}
		g.UnknownTags.Set(wire.TagInFlight, []byte{1})
		index := map[kafka.TopicPartition]*PartitionExplanation{}
		for _, p := range partitions {
			index[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = p
			g.Topics = append(g.Topics,
				kmsg.DescribeShareGroupOffsetsRequestGroupTopic{Topic: p.Topic, Partitions: []int32{p.Partition}})
		}
		limited, cancel := context.WithTimeout(ctx, QueryTimeout)
		req := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{g}}
		resp, err := req.RequestWith(limited, client.Broker(int(leader)))
		if cancel(); err != nil || len(resp.Groups) != 1 {
			x.Missing = append(x.Missing, fmt.Errorf("broker %d did not report its in-flight records", leader))
			continue
		}
		for _, t := range resp.Groups[0].Topics {
			for _, found := range t.Partitions {
				if p := index[kafka.TopicPartition{Topic: t.Topic, Partition: found.Partition}]; p != nil {
					_ = json.Unmarshal(wire.InFlightField(&found.UnknownTags), &p.InFlight) // absent if there are none
				}
			}
		}
	}
}

func offsetsText(first, last int64) string {
	if first == last {
		return fmt.Sprint("offset ", first)
	}
	return fmt.Sprintf("offsets %d to %d", first, last)
}

// holder describes who holds records, and for how long.
func (x *Explanation) holder(r wire.InFlight) string {
	switch r.State {
	case "archiving":
		return "waiting for the dead letter queue"
	case "available":
		return "waiting for the next delivery"
	}
	text := "held by member " + r.Member
	if i := slices.IndexFunc(x.Members, func(m GroupMember) bool { return m.MemberID == r.Member }); i >= 0 {
		text += " (" + ledger.Client(x.Members[i].ClientID, x.Members[i].Host) + ")"
	}
	return text + " for up to " + display.Duration(max(0, time.UnixMilli(r.LockExpiresMs).Sub(x.At)))
}

// diagnoseShare sets the finding of a share group's partition.
func (x *Explanation) diagnoseShare(p *PartitionExplanation) {
	var worst wire.InFlight
	for _, r := range p.InFlight {
		if r.DeliveryCount > worst.DeliveryCount {
			worst = r
		}
	}
	switch {
	case p.topicGone || p.Leader < 0 || p.HighWatermark < 0 || p.LogStart < 0:
		p.diagnosePosition()
	case p.CommittedOffset < 0:
		p.setFinding(FindingNoCommit, "no member has fetched yet: the group starts according to share.auto.offset.reset", "")
	case p.CommittedOffset < p.LogStart:
		p.setFinding(FindingBelowLogStart, offsetsText(p.CommittedOffset, p.LogStart-1)+
			" were deleted before their delivery was complete", "the group continues at the log start; consume faster, or "+
			"lengthen the retention of "+p.Topic)
	case worst.DeliveryCount > 1:
		p.setFinding(FindingRedelivered,
			fmt.Sprintf("%s: delivered %d times, now %s", offsetsText(worst.FirstOffset, worst.LastOffset),
				worst.DeliveryCount, x.holder(worst)),
			fmt.Sprintf("members release it or exceed share.record.lock.duration.ms; to see it: "+
				"stele consume %s --partition %d --from %d --count 1", p.Topic, p.Partition, worst.FirstOffset))
	default:
		if p.diagnoseProgress(len(x.Members) > 0); p.Lag == 0 {
			p.setFinding(FindingFine, "the delivery of all records is complete", "")
		} else if len(p.InFlight) > 0 {
			p.Verdict += fmt.Sprintf("; offset %d is %s", p.InFlight[0].FirstOffset, x.holder(p.InFlight[0]))
		}
	}
}

// remarkOnShare reports records that a share group has given up, and truncations of its state.
func (x *Explanation) remarkOnShare(p *PartitionExplanation) {
	if e := p.last(ledger.Undelivered); e != nil {
		info := ledger.Decode[ledger.UndeliveredInfo](e)
		x.addRemark(e, "stele events --kind undelivered lists all such records; errors.deadletterqueue.topic.name keeps them",
			"%s-%d: gave up on %s: %s", p.Topic, p.Partition, offsetsText(info.FirstOffset, info.LastOffset), e.Cause)
	}
	if e := p.last(ledger.CommitMovedBack); e != nil && e.Reason == ledger.ShareStateTruncated {
		moved := ledger.Decode[ledger.CommitMovedBackInfo](e)
		x.addRemark(e, "the records that the group had received at these offsets are no longer in the log",
			"%s-%d: %s: %s", p.Topic, p.Partition, offsetsText(moved.To, moved.From-1), e.Cause)
	}
}

// shareLags returns the start offsets of share groups that conn coordinates. states has their states by id.
func (d *Direct) shareLags(
	ctx context.Context, id int32, conn *kgo.Broker, states map[string]string,
) (lags []GroupLag, err error) {
	for chunk := range slices.Chunk(slices.Sorted(maps.Keys(states)), batchSize) {
		req := kmsg.NewPtrDescribeShareGroupOffsetsRequest()
		for _, group := range chunk {
			req.Groups = append(req.Groups, kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: group})
		}
		resp, failure := req.RequestWith(ctx, conn)
		if failure != nil {
			return lags, WrapError("fetch the offsets of share groups", failure)
		}
		for _, g := range resp.Groups {
			var topics []kmsg.OffsetFetchResponseGroupTopic
			for _, t := range g.Topics {
				topic := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic}
				for _, p := range t.Partitions {
					g.ErrorCode = cmp.Or(g.ErrorCode, p.ErrorCode)
					topic.Partitions = append(topic.Partitions,
						kmsg.OffsetFetchResponseGroupTopicPartition{Partition: p.Partition, Offset: p.StartOffset})
				}
				topics = append(topics, topic)
			}
			err = cmp.Or(err, wrapFailure("fetch the offsets of group "+g.GroupID, kerr.ErrorForCode(g.ErrorCode)))
			lags = append(lags,
				GroupLag{Group: g.GroupID, State: states[g.GroupID], Coordinator: id, Partitions: d.commits(topics, nil)})
		}
	}
	return lags, err
}

// wrapFailure is like WrapError, but returns nil for nil.
func wrapFailure(what string, err error) error {
	if err == nil {
		return nil
	}
	return WrapError(what, err)
}
