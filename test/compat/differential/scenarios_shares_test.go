//go:build interop

package differential

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/test/harness"
)

func init() {
	scenarios = append(scenarios,
		scenario{name: "share-members", needs: []int16{76, 77}, last: true, play: shareMembersPlay},
		scenario{name: "share-sessions", needs: []int16{78, 79}, last: true, play: shareSessionsPlay},
		scenario{name: "share-acks", needs: []int16{78, 79}, last: true, play: shareAcksPlay},
		scenario{name: "share-state", needs: []int16{83, 84, 85, 86, 87}, last: true, turns: 2, play: shareStatePlay},
		scenario{name: "share-offsets", needs: []int16{90, 91, 92}, last: true, play: shareOffsetsPlay},
	)
	generators[76] = func(l *lane, f *fixture, _ int16) kmsg.Request {
		req := shareHeartbeat(l.shareGroup(f.one, 0), "a", 0, f.one)
		if l.chance(30) {
			req.RackID = new("rack")
		}
		if l.chance(50) {
			return req
		}
		return shareHeartbeat(req.GroupID, "a", pick(l, -1, l.joinShareGroup(req)))
	}
	generators[77] = func(l *lane, f *fixture, _ int16) kmsg.Request {
		group := l.shareGroup(f.one, 0)
		if l.chance(70) {
			l.joinShareGroup(shareHeartbeat(group, "a", 0, f.one))
		}
		return &kmsg.ShareGroupDescribeRequest{GroupIDs: []string{group}, IncludeAuthorizedOperations: l.chance(30)}
	}
	generators[78] = func(l *lane, f *fixture, version int16) kmsg.Request {
		// Kafka may or may not deliver a record again in the request that releases it.
		req := l.openShareSession(f).fetch(1, pick[int32](l, 5, 10),
			l.someAcks(share.Accept, share.Reject, share.Gap)...)
		if version >= 2 && l.chance(30) {
			req.ShareAcquireMode, req.MaxRecords = 1, 3
		}
		return req
	}
	generators[79] = func(l *lane, f *fixture, version int16) kmsg.Request {
		types, renews := []int8{share.Accept, share.Release, share.Reject, share.Gap}, version >= 2 && l.chance(30)
		if renews {
			types = append(types, share.Renew)
		}
		req := l.openShareSession(f).acknowledge(pick[int32](l, 1, 1, -1), l.someAcks(types...)...)
		req.IsRenewAck = renews
		return req
	}
	for op := range share.Summarize + 1 {
		generators[83+int16(op)] = func(l *lane, f *fixture, _ int16) kmsg.Request { return l.shareStateRequest(f, op) }
	}
	generators[90] = func(l *lane, f *fixture, _ int16) kmsg.Request {
		return describeShareOffsets(l.shareGroup(f.one, int64(l.rng.IntN(20))), []string{
			f.one, f.three,
		}[:l.rng.IntN(3)]...)
	}
	generators[91] = func(l *lane, f *fixture, _ int16) kmsg.Request {
		return alterShareOffsets(l.fresh("queue"), f.three, int32(l.rng.IntN(3)), int64(l.rng.IntN(5)))
	}
	generators[92] = func(l *lane, f *fixture, _ int16) kmsg.Request {
		return deleteShareOffsets(l.shareGroup(f.one, 0), f.one)
	}
}

// electShareCoordinator creates __share_group_state and waits until both servers have loaded it.
func (r *run) electShareCoordinator() {
	l := r.lane("share-coordinator")
	defer l.close()
	l.createTopic("share-coordinator", 1)
	l.both(func(_ int, s *side) {
		key := share.Key{Group: "anybody", TopicID: s.ids.topics["share-coordinator"]}
		find := &kmsg.FindCoordinatorRequest{CoordinatorType: 2, CoordinatorKeys: []string{key.String()}}
		summary := share.EncodeRequests([]share.Request{{Op: share.Summarize, Key: key}})
		_ = harness.PollFor(settling, pauseTime, func() error { // the scenarios report a coordinator that is missing
			s.exchange(mainConn, find, 6, nil, responseTimeout)
			o := s.exchange(mainConn, summary, 0, nil, responseTimeout)
			return harness.Expect(successful(o) || o.fate == notRecorded, "the share coordinator is not loaded")
		})
	})
}

// shareGroup creates an empty share group that starts at an offset of partition 0. Unlike a heartbeat, this request
// waits until the partition is initialized.
func (l *lane) shareGroup(topic string, offset int64) string {
	group := l.fresh("queue")
	l.prepare(func() { l.do(l.version(91), alterShareOffsets(group, topic, 0, offset)) })
	return group
}

func shareHeartbeat(group, member string, epoch int32, topics ...string) *kmsg.ShareGroupHeartbeatRequest {
	return &kmsg.ShareGroupHeartbeatRequest{
		GroupID: group, MemberID: member, MemberEpoch: epoch, SubscribedTopicNames: topics,
	}
}

// joinShareGroup sends a heartbeat as setup, and returns the member epoch.
func (l *lane) joinShareGroup(req *kmsg.ShareGroupHeartbeatRequest) (epoch int32) {
	l.prepare(func() {
		if resp := response[*kmsg.ShareGroupHeartbeatResponse](l.do(l.version(76), req), 1); resp != nil {
			epoch = resp.MemberEpoch
		}
	})
	return epoch
}

func alterShareOffsets(group, topic string, partition int32, offset int64) *kmsg.AlterShareGroupOffsetsRequest {
	return &kmsg.AlterShareGroupOffsetsRequest{GroupID: group, Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{
		Topic:      topic,
		Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{Partition: partition, StartOffset: offset}},
	}}}
}

// describeShareOffsets asks for partition 0 of the topics, or for all partitions if there are none.
func describeShareOffsets(group string, topics ...string) *kmsg.DescribeShareGroupOffsetsRequest {
	g := kmsg.DescribeShareGroupOffsetsRequestGroup{GroupID: group}
	for _, topic := range topics {
		g.Topics = append(g.Topics, kmsg.DescribeShareGroupOffsetsRequestGroupTopic{
			Topic: topic, Partitions: []int32{0},
		})
	}
	return &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{g}}
}

func deleteShareOffsets(group, topic string) *kmsg.DeleteShareGroupOffsetsRequest {
	return &kmsg.DeleteShareGroupOffsetsRequest{
		GroupID: group, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: topic}},
	}
}

// A shareSession builds the requests of one member for partition 0 of a topic.
type shareSession struct{ group, member, topic string }

type ackBatch = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

func ack(first, last int64, types ...int8) ackBatch {
	return ackBatch{FirstOffset: first, LastOffset: last, AcknowledgeTypes: types}
}

// openShareSession returns a session of a new group that holds offsets 0 to 4. Its next epoch is 1.
func (l *lane) openShareSession(f *fixture) shareSession {
	l.close() // ends the previous sessions; Kafka tracks one for each connection
	s := shareSession{l.shareGroup(f.one, 0), "a", f.one}
	l.prepare(func() { l.do(l.version(78), waiting(s.fetch(0, 5))) })
	return s
}

// someAcks returns valid acknowledgements of offsets from 0 to 4.
func (l *lane) someAcks(types ...int8) []ackBatch {
	return []ackBatch{
		ack(0, 1, pick(l, types...)), ack(2, 4, pick(l, types...), pick(l, types...), pick(l, types...)),
	}[:1+l.rng.IntN(2)]
}

// fetch returns a request with a short wait. Without one, Kafka returns no records while the previous fetch is ending.
func (s shareSession) fetch(epoch, records int32, acks ...ackBatch) *kmsg.ShareFetchRequest {
	return &kmsg.ShareFetchRequest{
		GroupID: &s.group, MemberID: &s.member, ShareSessionEpoch: epoch, MaxBytes: 1 << 20, MaxRecords: records,
		MaxWaitMillis: 1500, BatchSize: 100, Topics: []kmsg.ShareFetchRequestTopic{{
			TopicID: topicID(s.topic), Partitions: []kmsg.ShareFetchRequestTopicPartition{
				{AcknowledgementBatches: acks},
			},
		}},
	}
}

// waiting gives a fetch the time to load its share partition.
func waiting(req *kmsg.ShareFetchRequest) *kmsg.ShareFetchRequest {
	req.MinBytes, req.MaxWaitMillis = 1, int32(responseTimeout.Milliseconds())
	return req
}

func (s shareSession) acknowledge(epoch int32, acks ...ackBatch) *kmsg.ShareAcknowledgeRequest {
	p := kmsg.ShareAcknowledgeRequestTopicPartition{}
	for _, b := range acks {
		p.AcknowledgementBatches = append(p.AcknowledgementBatches,
			kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(b))
	}
	return &kmsg.ShareAcknowledgeRequest{
		GroupID: &s.group, MemberID: &s.member, ShareSessionEpoch: epoch, Topics: []kmsg.ShareAcknowledgeRequestTopic{
			{TopicID: topicID(s.topic), Partitions: []kmsg.ShareAcknowledgeRequestTopicPartition{p}},
		},
	}
}

// shareStateRequest returns a request for a new share partition, after the earlier operations that it depends on.
func (l *lane) shareStateRequest(f *fixture, op share.Op) kmsg.Request {
	first := int64(3 + l.rng.IntN(5))
	req := share.Request{
		Key:        share.Key{Group: l.fresh("state"), TopicID: topicID(f.three), Partition: int32(l.rng.IntN(3))},
		StateEpoch: 2, LeaderEpoch: 1, StartOffset: 3,
		Ranges: []share.Range{
			{First: first, Last: first + 2, State: pick(l, share.Available, share.Archived), Count: 1},
		},
	}
	for req.Op = range min(op, share.Write+1) {
		l.prepare(func() { l.shareState(req) })
	}
	req.Op = op
	if op == share.Delete {
		req.StateEpoch = 0
	}
	return share.EncodeRequests([]share.Request{req})
}

func (l *lane) shareState(req share.Request) {
	msg := share.EncodeRequests([]share.Request{req})
	l.do(l.version(msg.Key()), msg)
}

func shareMembersPlay(l *lane) {
	f := l.fixture()
	group, v := l.shareGroup(f.one, 0), l.version(76)
	describe := &kmsg.ShareGroupDescribeRequest{GroupIDs: []string{group, f.group, l.fresh("never-was"), ""}}
	first := l.joinShareGroup(shareHeartbeat(group, "a", 0, f.one))
	second := l.joinShareGroup(shareHeartbeat(group, "b", 0, f.one))
	for _, epoch := range []int32{first, first, second, first - 1, second + 1, -2, 1<<31 - 1} {
		l.do(v, shareHeartbeat(group, "a", epoch))
	}
	l.do(l.version(77), describe)
	for _, epoch := range []int32{0, second, -1} {
		l.do(v, shareHeartbeat(group, "nobody", epoch))
		l.do(v, shareHeartbeat(group, "", epoch, f.one))
		l.do(v, shareHeartbeat(f.group, "a", epoch, f.one)) // a classic group
	}
	l.do(v, shareHeartbeat(l.fresh("never-was"), "a", 1))
	l.do(l.version(42), deleteGroups(group))
	l.do(l.version(15), describeGroups(group))
	l.do(l.version(8), commitRequest(group, f.one, 0, 1))
	for _, member := range []string{"a", "a", "b"} {
		l.do(v, shareHeartbeat(group, member, -1))
	}
	l.do(l.version(77), describe)
	l.do(l.version(42), deleteGroups(group))
	l.do(l.version(77), describe)
}

func shareSessionsPlay(l *lane) {
	s := l.openShareSession(l.fixture())
	fetch := func(req *kmsg.ShareFetchRequest) { l.do(l.version(78), req) }
	for _, epoch := range []int32{2, 7, -2, 1<<31 - 1, 0} {
		fetch(s.fetch(epoch, 5, ack(0, 0, share.Accept)))
		l.do(l.version(79), s.acknowledge(epoch, ack(0, 0, share.Accept)))
	}
	for _, member := range []string{"nobody", "", strings.Repeat("m", 37)} {
		for _, epoch := range []int32{1, -1} {
			other := shareSession{s.group, member, s.topic}
			fetch(other.fetch(epoch, 5))
			l.do(l.version(79), other.acknowledge(epoch))
		}
	}
	fetch(s.fetch(1, 5, ack(0, 4, share.Accept)))
	fetch(s.fetch(1, 5)) // a repeated epoch
	forget := s.fetch(2, 5)
	forget.Topics, forget.ForgottenTopicsData = nil, []kmsg.ShareFetchRequestForgottenTopicsData{
		{TopicID: topicID(s.topic), Partitions: []int32{0}},
	}
	fetch(forget)
	l.do(l.version(79), s.acknowledge(3, ack(5, 6, share.Accept))) // of the forgotten partition
	fetch(s.fetch(4, 5))
	fetch(s.fetch(-1, 5, ack(7, 14, share.Accept)))
	fetch(s.fetch(5, 5))
	fetch(waiting(s.fetch(0, 5)))
}

func shareAcksPlay(l *lane) {
	a := l.openShareSession(l.fixture())
	b, epoch := shareSession{a.group, "b", a.topic}, int32(0)
	l.on("second", l.version(78), waiting(b.fetch(0, 5)))
	for _, acks := range [][]ackBatch{
		{ack(3, 2, share.Accept)},
		{ack(3, 4, share.Accept), ack(1, 2, share.Accept)},
		{ack(0, 2, share.Accept), ack(2, 3, share.Accept)},
		{ack(0, 0)},
		{ack(0, 2, share.Accept, share.Accept)},
		{ack(0, 0, 5)},
		{ack(0, 0, -1)},
		{ack(0, 0, share.Renew)},
		{ack(5, 9, share.Accept)}, // held by b
		{ack(4, 5, share.Accept)},
		{ack(10, 12, share.Accept)},
		{ack(0, 1<<62, share.Accept)},
		{ack(1, 4, share.Accept, share.Release, share.Reject, share.Gap)},
		{ack(1, 1, share.Accept)},
		{ack(0, 0, share.Accept), ack(2, 2, share.Accept)},
		{ack(0, 0, share.Accept)}, // succeeds only if the failed requests have changed nothing
	} {
		epoch++
		l.do(l.version(79), a.acknowledge(epoch, acks...))
	}
	l.on("second", l.version(78), waiting(b.fetch(1, 1)))
}

func shareStatePlay(l *lane) {
	key := share.Key{Group: l.fresh("state"), TopicID: topicID(l.fixture().one)}
	do := func(op share.Op, stateEpoch, leaderEpoch int32, start int64, ranges ...share.Range) {
		l.shareState(share.Request{
			Op: op, Key: key, StateEpoch: stateEpoch, LeaderEpoch: leaderEpoch, StartOffset: start, Ranges: ranges,
		})
	}
	for op := share.Read; op <= share.Summarize; op++ {
		do(op, 0, 0, 0)
	}
	do(share.Initialize, 5, 0, 2)
	do(share.Initialize, 4, 0, 9)
	do(share.Read, 0, 3, 0)
	do(share.Read, 0, 2, 0)
	do(share.Write, 5, 2, 4)
	do(share.Write, 4, 3, 4)
	for start := range int64(8) {
		first := 2 + start + int64(l.rng.IntN(10))
		do(share.Write, 5, 3, 2+start, share.Range{
			First: first, Last: first + int64(l.rng.IntN(5)), Count: int16(1 + l.rng.IntN(3)),
			State: pick(l, share.Available, share.Acknowledged, share.Archived),
		})
		do(share.Read, 0, 3, 0)
	}
	do(share.Summarize, 0, 0, 0)
	do(share.Initialize, 6, 0, 1)
	do(share.Read, 0, 3, 0)
	do(share.Write, 5, 3, 4)
	do(share.Delete, 0, 0, 0)
	do(share.Read, 0, 3, 0)
}

func shareOffsetsPlay(l *lane) {
	f := l.fixture()
	group := l.shareGroup(f.one, 3)
	all := func(group, topic string) {
		l.do(l.version(91), alterShareOffsets(group, topic, 0, 4))
		l.do(l.version(90, 1), describeShareOffsets(group, topic))
		l.do(l.version(92), deleteShareOffsets(group, topic))
		l.do(l.version(90), describeShareOffsets(group))
	}
	l.joinShareGroup(shareHeartbeat(group, "a", 0, f.one))
	all(group, f.one)
	l.do(l.version(76), shareHeartbeat(group, "a", -1))
	l.do(l.version(91), alterShareOffsets(group, f.one, 1, 4))
	l.do(l.version(92), deleteShareOffsets(group, f.three))
	l.do(l.version(92), deleteShareOffsets(l.fresh("never-was"), f.one))
	all(group, "no-such-topic")
	all(group, f.one)
	all(f.group, f.one) // a classic group
	all("", f.one)
}
