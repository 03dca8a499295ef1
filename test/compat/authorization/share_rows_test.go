package authorization

import (
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/share"
)

// shareRows has the APIs of share groups (KIP-932).
func shareRows() []row {
	var rows []row
	for op := range share.Summarize + 1 {
		rows = append(rows, api("", func(x *target) kmsg.Request {
			key := share.Key{Group: x.group(), TopicID: x.topicID()}
			return share.EncodeRequests([]share.Request{{Op: op, Key: key}})
		}, onCluster(clusterAction)))
	}
	fetch := func(x *target) kmsg.Request {
		return &kmsg.ShareFetchRequest{
			GroupID: new(x.group()), MemberID: new("m"), MaxBytes: 1 << 20, MaxRecords: 1, BatchSize: 1,
		}
	}
	return append(rows,
		api("", func(x *target) kmsg.Request {
			return &kmsg.ShareGroupHeartbeatRequest{
				GroupID: x.group(), MemberID: "m", SubscribedTopicNames: []string{x.topic()},
			}
		}, onGroup(read), onTopic(describe)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.ShareGroupDescribeRequest{GroupIDs: []string{x.group()}, IncludeAuthorizedOperations: true}
		}, onGroup(describe)),
		api("", fetch, onGroup(read)),
		// The partition does not exist, so that the response does not depend on a share coordinator.
		api("of a partition", func(x *target) kmsg.Request {
			req := fetch(x).(*kmsg.ShareFetchRequest)
			req.Topics = []kmsg.ShareFetchRequestTopic{
				{TopicID: x.topicID(), Partitions: []kmsg.ShareFetchRequestTopicPartition{{Partition: 7}}},
			}
			return req
		}, onGroup(read), onTopic(read)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.ShareAcknowledgeRequest{GroupID: new(x.group()), MemberID: new("m"), ShareSessionEpoch: 1}
		}, onGroup(read)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{
				GroupID: x.group(),
				Topics: []kmsg.DescribeShareGroupOffsetsRequestGroupTopic{
					{Topic: x.topic() + "-absent", Partitions: []int32{0}},
				},
			}}}
		}, onGroup(describe), onTopic(describe)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.AlterShareGroupOffsetsRequest{
				GroupID: x.group(), Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
					{Topic: x.topic(), Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{}}},
				},
			}
		}, onGroup(read), onTopic(read)),
		api("", func(x *target) kmsg.Request {
			return &kmsg.DeleteShareGroupOffsetsRequest{
				GroupID: x.group(), Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: x.topic()}},
			}
		}, onGroup(remove), onTopic(read)),
		fixed("of a share partition", &kmsg.FindCoordinatorRequest{
			CoordinatorType: 2, CoordinatorKeys: []string{"invalid"},
		}, onCluster(clusterAction)),
	)
}
