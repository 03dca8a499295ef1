package queues

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/protocol/record"
)

const (
	gap     = share.Gap
	accept  = share.Accept
	release = share.Release
	reject  = share.Reject
	renew   = share.Renew
)

// transcript runs all scenarios against a server.
func transcript(t *testing.T, addr string) (lines []string) {
	for _, s := range []struct {
		name     string
		run      func(*queue)
		settings []string
	}{
		{"membership", membership, nil},
		{"sessions", sessions, nil},
		{"acknowledgements", acknowledgements, nil},
		{"close", closing, nil},
		{"modes", acquireModes, []string{"share.partition.max.record.locks=100"}},
		{"limit", deliveryLimit, nil},
		{"locks", locks, []string{"share.record.lock.duration.ms=1000"}},
		{"transactions", transactions, []string{"share.isolation.level=read_committed"}},
		{"deletion", deletedRecords, nil},
		{"offsets", offsetAdministration, nil},
		{"state", coordinatorState, nil},
		{"bytes", byteLimit, nil},
		{"growth", addedPartitions, []string{"share.auto.offset.reset=latest"}},
		{"letters", deadLetters, []string{
			"errors.deadletterqueue.topic.name=dlq.letters", "errors.deadletterqueue.copy.record.enable=true",
		}},
	} {
		q := newQueue(t, addr, s.name, s.settings...)
		s.run(q)
		lines = append(lines, q.lines...)
	}
	return lines
}

func with[R any](req R, change func(R)) R {
	change(req)
	return req
}

func membership(q *queue) {
	type heartbeat = *kmsg.ShareGroupHeartbeatRequest
	q.step("no member id", q.heartbeat("", 0))
	q.step("no topics", with(q.heartbeat("b", 0), func(r heartbeat) { r.SubscribedTopicNames = nil }))
	q.step("empty rack", with(q.heartbeat("b", 0), func(r heartbeat) { r.RackID = new("") }))
	q.step("epoch -2", q.heartbeat("first", -2))
	q.step("unknown member", q.heartbeat("b", 1))
	q.step("unknown member leaves", q.heartbeat("b", -1))
	q.step("unknown group", with(q.heartbeat("b", 1), func(r heartbeat) { r.GroupID = "none" }))
	q.step("future epoch", q.heartbeat("first", 99))
	q.step("second member", q.heartbeat("b", 0))
	q.step("list", &kmsg.ListGroupsRequest{TypesFilter: []string{"share"}})
	q.step("describe", &kmsg.ShareGroupDescribeRequest{GroupIDs: []string{q.name, "none"}})
	q.step("classic describe", &kmsg.DescribeGroupsRequest{Groups: []string{q.name}})
	q.step("classic join", &kmsg.JoinGroupRequest{
		Group: q.name, SessionTimeoutMillis: 10_000, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range"}},
	})
	q.step("consumer join", &kmsg.ConsumerGroupHeartbeatRequest{
		Group: q.name, MemberID: "c", SubscribedTopicNames: []string{q.name},
		Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
	})
	q.step("commit", &kmsg.OffsetCommitRequest{Group: q.name, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{
		{TopicID: q.id, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{}}},
	}})
	q.step("fetch offsets", &kmsg.OffsetFetchRequest{
		Groups: []kmsg.OffsetFetchRequestGroup{{Group: q.name, MemberEpoch: -1}},
	})
	q.step("delete with members", &kmsg.DeleteGroupsRequest{Groups: []string{q.name}})
	q.step("leave", q.heartbeat("first", -1))
	q.step("last member leaves", q.heartbeat("b", -1))
	q.step("describe empty", &kmsg.ShareGroupDescribeRequest{GroupIDs: []string{q.name}})
}

// sessions opens, continues and misuses share sessions.
func sessions(q *queue) {
	type fetch = *kmsg.ShareFetchRequest
	q.produce(5)
	a := q.session("a")
	a.acknowledge("acknowledge in epoch 0")
	a.note("acknowledge without a session", a.send(with(a.acknowledgement(),
		func(r *kmsg.ShareAcknowledgeRequest) { r.ShareSessionEpoch = 1 })))
	a.note("no member id", a.send(with(a.request(5), func(r fetch) { r.MemberID = nil })))
	a.note("long member id", a.send(with(a.request(5), func(r fetch) { r.MemberID = new(strings.Repeat("m", 37)) })))
	a.note("no group id", a.send(with(a.request(5), func(r fetch) { r.GroupID = nil })))
	a.fetch("open", 5)
	a.note("acknowledge while opening", a.send(with(a.request(5, ack(0, 0, accept)), func(r fetch) {
		r.ShareSessionEpoch = 0
	})))
	a.note("wrong epoch", a.send(with(a.request(5), func(r fetch) { r.ShareSessionEpoch = 7 })))
	a.poll("the old session continues", ack(0, 0, accept))
	a.note("close by fetch", a.send(with(a.request(5, ack(1, 1, accept)), func(r fetch) { r.ShareSessionEpoch = -1 })))
	a.poll("fetch after closing")
	b := q.session("b")
	b.fetch("the rest was released", 5)
	b.conn.Close()
	q.session("c").fetch("a closed connection releases", 5)
	other := q.session("d")
	other.note("group without members", other.send(with(other.request(5), func(r fetch) { r.GroupID = new("none") })))
}

func acknowledgements(q *queue) {
	q.produce(10)
	a, b := q.session("a"), q.session("b")
	a.fetch("acquire", 10)
	b.poll("nothing left")
	b.acknowledge("another member's record", ack(0, 0, accept))
	a.acknowledge("reversed", ack(3, 2, accept))
	a.acknowledge("descending", ack(5, 6, accept), ack(1, 2, accept))
	a.acknowledge("no type", ack(0, 0))
	a.acknowledge("too few types", ack(0, 2, accept, accept))
	a.acknowledge("unknown type", ack(0, 0, 5))
	a.acknowledge("renew without the flag", ack(0, 0, renew))
	a.acknowledge("beyond the end", ack(0, 10, accept))
	a.acknowledge("each type", ack(1, 4, accept, release, reject, gap))
	a.acknowledge("twice", ack(0, 0, accept), ack(1, 1, accept))
	q.step("lag", q.offsets())
	b.fetch("the released record", 10)
	a.acknowledge("the failed request changed nothing", ack(0, 0, accept))
	a.acknowledge("below the start offset", ack(0, 1, accept))
	q.step("start offset", q.offsets())
}

// closing ends share sessions that still hold records.
func closing(q *queue) {
	q.produce(10)
	a, b := q.session("a"), q.session("b")
	a.fetch("acquire", 10)
	a.acknowledge("release one", ack(4, 4, release))
	b.fetch("another member takes it", 10)
	a.close("close")
	q.session("c").fetch("the others come again", 10)
	b.acknowledge("it is still held", ack(4, 4, accept))
}

func acquireModes(q *queue) {
	q.produce(10, 10, 10, 10, 80, 10)
	a := q.session("a")
	a.fetch("whole batches", 15)
	strict := func(r *kmsg.ShareFetchRequest) { r.ShareAcquireMode = 1 }
	a.note("record limit", a.send(with(a.request(3), strict)))
	a.note("record limit across batches", a.send(with(a.request(10), strict)))
	a.note("up to the lock limit", a.send(with(a.request(500), strict)))
	a.poll("at the lock limit")
	a.acknowledge("accept", ack(0, 99, accept))
	a.note("batch size", a.send(with(a.request(500), func(r *kmsg.ShareFetchRequest) { r.BatchSize = 5 })))
}

func byteLimit(q *queue) {
	q.produce(1, 1, 1)
	a := q.session("a")
	limited := func(maxBytes, maxWaitMillis int32) string {
		req := a.request(10)
		req.MaxBytes, req.MaxWaitMillis = maxBytes, maxWaitMillis
		return a.send(req)
	}
	a.note("one byte", limited(1, 20_000))
	a.note("no bytes", limited(0, 100))
	a.note("the rest", limited(1<<20, 20_000))
}

// addedPartitions shows where a group with share.auto.offset.reset=latest starts in partitions that are new to it.
func addedPartitions(q *queue) {
	// rejoin waits until the member is assigned the partitions, and returns a new session.
	rejoin := func(partitions string) *session {
		q.until(q.heartbeat("first", 0), func(s string) bool { return strings.Contains(s, "Partitions="+partitions) })
		return q.session("first")
	}
	q.produce(3)
	q.session("first").poll("records from before the subscription")

	q.must(&kmsg.CreatePartitionsRequest{
		TimeoutMillis: 30_000, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: q.name, Count: 2}},
	})
	q.partition = 1
	q.produce(10)
	rejoin("[0 1]").fetch("records of an added partition", 100)

	q.must(&kmsg.DeleteTopicsRequest{TimeoutMillis: 30_000, Topics: []kmsg.DeleteTopicsRequestTopic{{TopicID: q.id}}})
	q.createTopic()
	q.partition = 0
	q.produce(5)
	rejoin("[0]").poll("records of a recreated topic")
}

func deliveryLimit(q *queue) {
	q.produce(1)
	a := q.session("a")
	for i := range 5 {
		a.fetch(fmt.Sprint("attempt ", i+1), 10)
		a.acknowledge(fmt.Sprint("release ", i+1), ack(0, 0, release))
	}
	q.produce(1)
	a.fetch("the next record", 10)
	q.step("offsets", q.offsets())
}

func locks(q *queue) {
	q.produce(2)
	a, b := q.session("a"), q.session("b")
	a.note("acquire", summary(a.sendOn(a.conn, a.request(10))))
	a.epoch++
	b.fetch("after the lock timeout", 10)
	a.acknowledge("too late", ack(0, 1, accept))
	q.produce(1)
	b.note("renew in a waiting fetch", b.send(with(b.request(10, ack(0, 1, renew)),
		func(r *kmsg.ShareFetchRequest) { r.IsRenewAck = true })))
}

func transactions(q *queue) {
	q.must(&kmsg.FindCoordinatorRequest{CoordinatorType: 1, CoordinatorKeys: []string{q.name}})
	id := q.must(&kmsg.InitProducerIDRequest{
		TransactionalID: &q.name, TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1,
	}).(*kmsg.InitProducerIDResponse)
	producer := record.Producer{ID: id.ProducerID, Epoch: id.ProducerEpoch}
	end := func(commit bool) {
		producer.Epoch = q.must(&kmsg.EndTxnRequest{
			TransactionalID: q.name, ProducerID: producer.ID, ProducerEpoch: producer.Epoch, Commit: commit,
		}).(*kmsg.EndTxnResponse).ProducerEpoch
	}
	q.produceBatch(record.BuilderOptions{Transactional: true, Producer: &producer}, 3)
	end(false)
	q.produceBatch(record.BuilderOptions{Transactional: true, Producer: &producer}, 2)
	a := q.session("a")
	end(true)
	for {
		if got := a.send(a.request(100)); strings.Contains(got, "LastOffset=5") ||
			strings.Contains(got, "LastOffset=6") {
			a.note("an aborted record is delivered", strings.Contains(got, "FirstOffset=0"))
			break
		}
	}
	a.note("renew", a.send(with(a.acknowledgement(ack(4, 5, renew)),
		func(r *kmsg.ShareAcknowledgeRequest) { r.IsRenewAck = true })))
}

func deletedRecords(q *queue) {
	q.produce(5, 5)
	a := q.session("a")
	a.fetch("acquire", 5)
	q.must(&kmsg.DeleteRecordsRequest{TimeoutMillis: 30_000, Topics: []kmsg.DeleteRecordsRequestTopic{
		{Topic: q.name, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Offset: 7}}},
	}})
	for got := "ok"; ; got = a.send(with(a.request(5), func(r *kmsg.ShareFetchRequest) { r.MaxWaitMillis = 100 })) {
		if got != "ok" {
			a.note("from the log start", got)
			break
		}
	}
	a.acknowledge("deleted records", ack(0, 4, accept))
}

func offsetAdministration(q *queue) {
	reset := func(group string, partition int32, offset int64) kmsg.Request {
		return &kmsg.AlterShareGroupOffsetsRequest{GroupID: group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{
			{Topic: q.name, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{
				{Partition: partition, StartOffset: offset},
			}},
		}}
	}
	remove := func(group, topic string) kmsg.Request {
		return &kmsg.DeleteShareGroupOffsetsRequest{
			GroupID: group, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: topic}},
		}
	}
	q.produce(10)
	q.step("before the first fetch", q.offsets())
	a := q.session("a")
	a.fetch("acquire", 10)
	a.close("accept", ack(0, 9, accept))
	q.step("reset with members", reset(q.name, 0, 3))
	q.step("delete with members", remove(q.name, q.name))
	q.must(q.heartbeat("first", -1))
	q.step("reset an unknown partition", reset(q.name, 1, 3))
	q.step("reset", reset(q.name, 0, 3))
	q.step("after the reset", q.offsets())
	b := q.session("b")
	b.note("fetch after the reset", b.send(with(b.request(10), func(r *kmsg.ShareFetchRequest) {
		r.MaxWaitMillis = 5000
	})))
	b.close("close")
	q.step("reset a new group", reset("created", 0, 1))
	q.step("delete in an unknown group", remove("none", q.name))
	q.step("delete an unknown topic", remove(q.name, "none"))
	q.step("delete", remove(q.name, q.name))
	q.step("delete again", remove(q.name, q.name))
	q.step("after the deletion", q.offsets())
	q.step("delete groups", &kmsg.DeleteGroupsRequest{Groups: []string{"created"}})
	q.step("state of a deleted group", share.EncodeRequests([]share.Request{
		{Op: share.Summarize, Key: share.Key{Group: "created", TopicID: q.id}},
	}))
}

func coordinatorState(q *queue) {
	step := func(name string, req share.Request) {
		req.Key = share.Key{Group: "direct", TopicID: q.id, Partition: req.Key.Partition}
		q.step(name, share.EncodeRequests([]share.Request{req}))
	}
	write := func(name string, stateEpoch, leaderEpoch int32, start int64, ranges ...share.Range) {
		step(name, share.Request{
			Op: share.Write, StateEpoch: stateEpoch, LeaderEpoch: leaderEpoch, StartOffset: start, Ranges: ranges,
		})
	}
	step("read before initializing", share.Request{Op: share.Read})
	write("write before initializing", 5, 0, 0)
	step("unknown partition", share.Request{Op: share.Initialize, Key: share.Key{Partition: 1}})
	step("negative partition", share.Request{Op: share.Initialize, Key: share.Key{Partition: -1}})
	step("initialize", share.Request{Op: share.Initialize, StateEpoch: 5, StartOffset: 2})
	step("older state epoch", share.Request{Op: share.Initialize, StateEpoch: 4})
	step("read", share.Request{Op: share.Read, LeaderEpoch: 3})
	step("older leader reads", share.Request{Op: share.Read, LeaderEpoch: 2})
	write("older leader writes", 5, 2, 2)
	write("older state epoch writes", 4, 3, 2)
	write("write", 5, 3, 2, share.Range{First: 2, Last: 9, Count: 2}, share.Range{First: 12, Last: 13, Count: 1})
	write("overlapping write", 5, 3, 4, share.Range{First: 5, Last: 6, State: share.Acknowledged, Count: 2},
		share.Range{First: 8, Last: 12, State: share.Archived, Count: 1})
	step("merged", share.Request{Op: share.Read, LeaderEpoch: 3})
	step("summary", share.Request{Op: share.Summarize})
	step("delete", share.Request{Op: share.Delete})
	step("delete again", share.Request{Op: share.Delete})
}

func deadLetters(q *queue) {
	q.produce(3)
	a := q.session("a")
	a.fetch("acquire", 3)
	a.acknowledge("reject one", ack(0, 2, accept, reject, accept))
	q.until(q.offsets(), func(s string) bool { return strings.Contains(s, "Lag=0") })
	req := kmsg.NewPtrFetchRequest()
	p := kmsg.NewFetchRequestTopicPartition()
	req.Version, p.PartitionMaxBytes = 12, 1<<20
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "dlq.letters", Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	b := record.Batch(q.must(req).(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches)
	for r := range b.Records(record.InternalLimits) {
		q.note("dead letter", fmt.Sprintf("%s %s %s %v", r.Key, r.Value, r.Headers, b.TimestampType()))
	}
}
