package settings

import (
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness/virtual"
)

var shareProbes = withCoordinators(slices.Concat([]probe{
	{"share.coordinator.state.topic.num.partitions=3", "", 1, withShareTopic(hasLayout(kafka.ShareTopic, 3, 1))},
	{"share.coordinator.state.topic.replication.factor=2", "", 2, withShareTopic(hasLayout(kafka.ShareTopic, 1, 2))},
	{"share.coordinator.state.topic.segment.bytes=2000000", "", 1,
		withShareTopic(hasConfig(kafka.ShareTopic, "segment.bytes", "2000000"))},
	{"share.coordinator.state.topic.min.isr=1", "share.coordinator.state.topic.replication.factor=2", 2,
		withShareTopic(hasConfig(kafka.ShareTopic, "min.insync.replicas", "1"))},
	{"share.coordinator.write.timeout.ms=500", noEarlyFencing, 1, func(c *cluster) bool {
		m := c.shareMemberWith(1)
		stallReplication(c, kafka.ShareTopic)
		return elapsed(func() { _ = m.acknowledge(0, share.Accept) }) < 2
	}},
	{"share.coordinator.snapshot.update.records.per.snapshot=0", "", 1, func(c *cluster) bool {
		c.shareMemberWith(1)
		return !slices.ContainsFunc(c.records(kafka.ShareTopic), func(r *record.Record) bool { return r.Key[1] == 1 })
	}},
	{"share.coordinator.cold.partition.snapshot.interval.ms=2000", "", 1, func(c *cluster) bool {
		c.shareMemberWith(1)
		before := len(c.records(kafka.ShareTopic))
		advance(5)
		return len(c.records(kafka.ShareTopic)) > before
	}},
	{"share.coordinator.state.topic.prune.interval.ms=2000", "", 1, func(c *cluster) bool {
		c.shareMemberWith(1)
		advance(5)
		p, err := c.Node(1).Replicas().Partition(kafka.ShareTopic, 0)
		return err == nil && p.Positions().LogStart > 0
	}},
	{"group.share.max.size=1", "", 1, func(c *cluster) bool {
		return c.do(shareHeartbeat("a")) == nil && errors.Is(c.do(shareHeartbeat("b")), kerr.GroupMaxSizeReached)
	}},
	{"group.share.max.share.sessions=1", "", 1, func(c *cluster) bool {
		c.shareMember()
		return errors.Is(c.do(&kmsg.ShareFetchRequest{Version: 2, GroupID: new("g"), MemberID: new("b")}),
			kerr.ShareSessionLimitReached)
	}},
	{"share.heartbeat.interval.ms=7000", "", 1, func(c *cluster) bool {
		req := shareHeartbeat("a")
		req.SubscribedTopicNames = []string{"missing"} // members that wait for partitions are polled sooner
		resp, err := call[*kmsg.ShareGroupHeartbeatResponse](c, req)
		return err == nil && resp.HeartbeatIntervalMillis == 7000
	}},
	{"share.session.timeout.ms=6000", "group.share.min.session.timeout.ms=6000", 1, func(c *cluster) bool {
		c.Must(c.do(shareHeartbeat("a")))
		advance(8)
		return len(c.describeShareGroup().Members) == 0
	}},
	{"share.assignment.interval.ms=10000", "", 1, func(c *cluster) bool {
		c.shareMember()
		advance(2)
		c.Must(c.do(shareHeartbeat("b")))
		g := c.describeShareGroup()
		return g.AssignmentEpoch < g.GroupEpoch
	}},
	{"share.auto.offset.reset=earliest", "", 1, func(c *cluster) bool {
		c.write(1, sized(1))
		return c.shareMember().acquired > 0
	}},
	{"share.auto.offset.reset=by_duration:PT1H30M", "", 1, func(c *cluster) bool {
		c.write(1, message{age: 2 * time.Hour})
		c.write(1, message{age: 80 * time.Minute})
		return c.shareMember().acquired == 1
	}},
	{"share.isolation.level=read_committed", "", 1, func(c *cluster) bool {
		member := c.shareMember()
		m, err := c.initTransactions(60_000)
		c.Must(errors.Join(err, c.beginTransaction(m)))
		return member.fetch() == 0
	}},
	{"share.record.lock.duration.ms=15000", "", 1, func(c *cluster) bool {
		m := c.shareMemberWith(1)
		advance(16)
		return m.fetch() == 1
	}},
	{"share.delivery.count.limit=2", "", 1, func(c *cluster) bool {
		m := c.shareMemberWith(1)
		c.Must(m.acknowledge(0, share.Release))
		return m.fetch() == 1 && m.acknowledge(0, share.Release) == nil && m.fetch() == 0
	}},
	{"share.partition.max.record.locks=100", "", 1, func(c *cluster) bool {
		return c.shareMemberWith(150).acquired == 100
	}},
	{"share.renew.acknowledge.enable=false", "", 1, func(c *cluster) bool {
		return errors.Is(c.shareMemberWith(1).acknowledge(0, share.Renew), kerr.InvalidRecordState)
	}},
	{"errors.deadletterqueue.topic.name=dlq.t", autoCreateQueue, 1, func(c *cluster) bool {
		return len(c.deadLetters("", "dlq.t")) == 1
	}},
	{"errors.deadletterqueue.copy.record.enable=true", autoCreateQueue, 1, func(c *cluster) bool {
		return c.deadLetters("dlq.t", "dlq.t")[0].Key != nil
	}},
	{autoCreateQueue, "", 1, func(c *cluster) bool { return len(c.deadLetters("dlq.t", "dlq.t")) == 1 }},
	{"errors.deadletterqueue.topic.name.prefix=dead.", autoCreateQueue, 1, func(c *cluster) bool {
		return len(c.deadLetters("dead.t", "dead.t")) == 1
	}},
	{"errors.deadletterqueue.group.enable=true", "errors.deadletterqueue.topic.name.prefix=t", 1,
		func(c *cluster) bool { return len(c.deadLetters("t", "t")) == 2 }},
}, shareBounds("assignment.interval.ms", "500", "0", "2000", "3000"),
	shareBounds("heartbeat.interval.ms", "6000", "5500", "6000", "7000"),
	shareBounds("session.timeout.ms", "50000", "46000", "50000", "55000"),
	shareBounds("record.lock.duration.ms", "20000", "16000", "40000", "50000"),
	shareBounds("delivery.count.limit", "4", "3", "6", "7"),
	shareBounds("partition.max.record.locks", "200", "150", "3000", "3500"),
))

const autoCreateQueue = "errors.deadletterqueue.auto.create.topics.enable=true"

// shareBounds returns the probes of a group setting's minimum and maximum, each with a value that it rejects.
func shareBounds(name, minimum, below, maximum, above string) []probe {
	rejects := func(value string) func(*cluster) bool {
		return fails(alterRequest(kmsg.ConfigResourceTypeGroupConfig, "g", "share."+name+"="+value))
	}
	return []probe{
		{"group.share.min." + name + "=" + minimum, "", 1, rejects(below)},
		{"group.share.max." + name + "=" + maximum, "", 1, rejects(above)},
	}
}

func withShareTopic(observe func(*cluster) bool) func(*cluster) bool {
	return func(c *cluster) bool {
		// The first lookup fails and triggers the creation.
		_ = c.do(&kmsg.FindCoordinatorRequest{
			Version: 6, CoordinatorType: 2, CoordinatorKeys: []string{share.Key{Group: "g"}.String()},
		})
		advance(1)
		return observe(c)
	}
}

func shareHeartbeat(member string) *kmsg.ShareGroupHeartbeatRequest {
	return &kmsg.ShareGroupHeartbeatRequest{
		Version: 1, GroupID: "g", MemberID: member, SubscribedTopicNames: []string{"t"},
	}
}

func (c *cluster) describeShareGroup() kmsg.ShareGroupDescribeResponseGroup {
	resp, err := call[*kmsg.ShareGroupDescribeResponse](c,
		&kmsg.ShareGroupDescribeRequest{Version: 1, GroupIDs: []string{"g"}})
	c.Must(err)
	return resp.Groups[0]
}

// A shareMember is the member "a" of the share group "g", with a session on node 1.
type shareMember struct {
	c        *cluster
	conn     *rpc.Conn
	topic    kafka.UUID
	epoch    int32
	acquired int64 // records of the last fetch
}

// shareMember joins the group and fetches once.
func (c *cluster) shareMember() *shareMember {
	for range 2 { // the first heartbeat initializes the partition, the second is assigned to it
		c.Must(c.do(shareHeartbeat("a")))
	}
	conn, err := c.dial(virtual.Address(1))
	c.Must(err)
	topic, _ := c.Node(1).Image().Topic("t")
	m := &shareMember{c: c, conn: conn, topic: topic.ID}
	m.fetch()
	return m
}

// shareMemberWith returns a member that has fetched after one batch of n records was written.
func (c *cluster) shareMemberWith(n int) *shareMember {
	m := c.shareMember()
	c.write(1, message{keys: n})
	m.fetch()
	return m
}

func (m *shareMember) send(req kmsg.Request) (kmsg.Response, error) {
	m.epoch++
	resp, err := m.conn.RequestVersion(m.c.t.Context(), req, 2)
	m.c.Must(err)
	return resp, firstError(reflect.ValueOf(resp).Elem())
}

func (m *shareMember) fetch() int64 {
	resp, err := m.send(&kmsg.ShareFetchRequest{
		GroupID: new("g"), MemberID: new("a"), ShareSessionEpoch: m.epoch, MaxWaitMillis: 100, MaxBytes: 1 << 20,
		MaxRecords: 500, ShareAcquireMode: 1,
		Topics: []kmsg.ShareFetchRequestTopic{
			{TopicID: m.topic, Partitions: []kmsg.ShareFetchRequestTopicPartition{{}}},
		},
	})
	m.c.Must(err)
	m.acquired = 0
	for _, t := range resp.(*kmsg.ShareFetchResponse).Topics {
		for _, r := range t.Partitions[0].AcquiredRecords {
			m.acquired += r.LastOffset - r.FirstOffset + 1
		}
	}
	return m.acquired
}

func (m *shareMember) acknowledge(offset int64, typ int8) error {
	batches := []kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch{
		{FirstOffset: offset, LastOffset: offset, AcknowledgeTypes: []int8{typ}},
	}
	_, err := m.send(&kmsg.ShareAcknowledgeRequest{
		GroupID: new("g"), MemberID: new("a"), ShareSessionEpoch: m.epoch, IsRenewAck: typ == share.Renew,
		Topics: []kmsg.ShareAcknowledgeRequestTopic{
			{TopicID: m.topic, Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{
				{AcknowledgementBatches: batches},
			}},
		},
	})
	return err
}

// deadLetters sets the group's queue, unless that is empty, rejects one record, and returns the records of topic.
func (c *cluster) deadLetters(queue, topic string) []*record.Record {
	if queue != "" {
		c.Must(c.alter(kmsg.ConfigResourceTypeGroupConfig, "g", "errors.deadletterqueue.topic.name="+queue))
	}
	c.Must(c.shareMemberWith(1).acknowledge(0, share.Reject))
	advance(3)
	return c.records(topic)
}

// records returns the records of partition 0 of a topic, which may be missing.
func (c *cluster) records(topic string) (records []*record.Record) {
	req := fetchRequest(0)
	req.Topics[0].Topic = topic
	resp, _ := call[*kmsg.FetchResponse](c, req)
	for b, err := range record.Batches(resp.Topics[0].Partitions[0].RecordBatches) {
		c.Must(err)
		for r, err := range b.Records(record.InternalLimits) {
			c.Must(err)
			records = append(records, r.Clone())
		}
	}
	return records
}
