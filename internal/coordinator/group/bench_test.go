package group

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// BenchmarkOffsetCommit measures a single-partition commit, including replay.
func BenchmarkOffsetCommit(b *testing.B) {
	r := newRig(Config{})
	req := &kmsg.OffsetCommitRequest{Version: 8, Group: "g", Generation: -1, RetentionTimeMillis: -1,
		Topics: []kmsg.OffsetCommitRequestTopic{{
			Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 5}},
		}}}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		fx := r.s.OffsetCommit(r.now, 1, RequestContext{}, req)
		r.s.Replay(int64(i), -1, fx.Records[0])
		r.s.Committed(int64(i + 1))
	}
}

// BenchmarkHeartbeat measures one heartbeat at several group sizes.
func BenchmarkHeartbeat(b *testing.B) {
	for _, members := range []int{10, 1000} {
		b.Run(fmt.Sprint(members), func(b *testing.B) {
			r := newRig(Config{})
			v := &GroupMetadataValue{ProtocolType: "consumer", Generation: 1, Protocol: new("range"), Leader: new("m0")}
			for i := range members {
				v.Members = append(v.Members, GroupMetadataMember{
					MemberID: fmt.Sprintf("m%d", i), SessionTimeoutMs: 45000, RebalanceTimeoutMs: 60000,
				})
			}
			r.log = []rigRecord{{producerID: -1, rec: &GroupMetadataRecord{Group: "g", Value: v}}}
			r.load()
			req := &kmsg.HeartbeatRequest{Group: "g", Generation: 1, MemberID: fmt.Sprintf("m%d", members-1)}
			b.ReportAllocs()
			for b.Loop() {
				if fx := r.s.Heartbeat(r.now, 1, req); fx.Replies[0].Response.(*HeartbeatReply).Err != nil {
					b.Fatal("refused")
				}
			}
		})
	}
}

// BenchmarkReplay measures loading a log of offset commits.
func BenchmarkReplay(b *testing.B) {
	s := NewShard(Config{})
	recs := make([]Record, 1000)
	for i := range recs {
		recs[i] = &OffsetCommitRecord{
			Group: fmt.Sprintf("g%d", i%50), Topic: "t", Partition: int32(i),
			Value: &OffsetCommitValue{Offset: 1, ExpireTimestamp: -1},
		}
	}
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		s.Replay(int64(i), -1, recs[i%len(recs)])
		s.Committed(int64(i + 1))
	}
}

// BenchmarkManyGroups measures the heartbeats and timers of 50,000 consumer groups over one heartbeat interval.
func BenchmarkManyGroups(b *testing.B) {
	const groups = 50_000
	r := newRig(Config{})
	r.setTopics([]string{"T:4"})
	round := func(req kmsg.ConsumerGroupHeartbeatRequest) {
		for g := range groups {
			req.Group, req.MemberID = fmt.Sprint("g", g), "m"
			r.advance(r.now.Add(5 * time.Second / groups))
			fx := r.s.ConsumerGroupHeartbeat(r.now, 1, RequestContext{}, &req)
			if err := fx.Replies[0].Response.(*ConsumerHeartbeatReply).Err; err != nil {
				b.Fatal(err)
			}
			for _, rec := range fx.Records {
				r.s.Replay(r.s.EndOffset(), -1, rec)
			}
			r.s.Committed(r.s.EndOffset())
		}
	}
	round(kmsg.ConsumerGroupHeartbeatRequest{
		RebalanceTimeoutMillis: 60000, SubscribedTopicNames: []string{"T"}, Topics: requestTopics("-"),
	})
	for b.Loop() {
		round(kmsg.ConsumerGroupHeartbeatRequest{MemberEpoch: 2, RebalanceTimeoutMillis: -1})
	}
}

// BenchmarkOffsetRecord measures the encoding and decoding of a committed offset, in the two usual value versions.
func BenchmarkOffsetRecord(b *testing.B) {
	for version, id := range map[string][16]byte{"v3": {}, "v4": topicID} {
		rec := &OffsetCommitRecord{
			Group: "billing-service", Topic: "orders", Partition: 3,
			Value: &OffsetCommitValue{
				Offset: 1000, LeaderEpoch: 5, CommitTimestamp: exampleTime, ExpireTimestamp: -1, TopicID: id,
			},
		}
		key, value, err := EncodeRecord(rec)
		if err != nil {
			b.Fatal(err)
		}
		b.Run("encode/"+version, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, _, err := EncodeRecord(rec); err != nil {
					b.Fatal(err)
				}
			}
		})
		b.Run("decode/"+version, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := DecodeRecord(key, value); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
