package group

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/stelelog/stele/internal/telemetry/events"
)

// consumerProtocolType is the classic protocol type whose member metadata the coordinator can decode.
const consumerProtocolType = "consumer"

// A subscription is the set of topics that a group consumes. An unreadable subscription matches every topic.
type subscription struct {
	topics     map[string]bool
	readBy     func(topic string) bool // used instead of topics for KIP-848 and streams groups
	unreadable bool
}

func (s subscription) has(topic string) bool {
	return s.unreadable || s.topics[topic] || (s.readBy != nil && s.readBy(topic))
}

// subscription returns the union of the members' subscriptions. It is unreadable before a protocol is selected, or if
// any member's metadata is invalid.
func (g *classicGroup) subscription() subscription {
	sub := subscription{topics: map[string]bool{}}
	for _, m := range g.members {
		topics, ok := subscribedTopics(m.metadataOf(g.protocol))
		if !ok {
			return subscription{unreadable: true}
		}
		for _, topic := range topics {
			sub.topics[topic] = true
		}
	}
	return sub
}

// subscribedTopics reads the topics of an embedded consumer protocol subscription. All its versions begin
// with the fields of version 0.
func subscribedTopics(metadata []byte) (topics []string, ok bool) {
	r := kbin.Reader{Src: metadata}
	version := r.Int16()
	for n := r.ArrayLen(); n > 0 && r.Ok(); n-- {
		topics = append(topics, r.String())
	}
	r.NullableBytes()
	return topics, r.Ok() && version >= 0
}

// fireRetention removes expired offsets and schedules the next scan.
func (s *Shard) fireRetention(now time.Time, fx *Effects) {
	s.soft.timers.set(&s.soft.retention, now.Add(s.config.RetentionCheckInterval))
	fx.Splittable = true
	s.LowerMirroredOffsets(fx) // in case an earlier write has failed; first, so that it cannot undo an expiry
	for _, id := range s.groupIDs(now) {
		s.expire(now, id, fx)
	}
	s.settleKeptOffsets(nil, fx) // in case an earlier write has failed
}

// expire writes tombstones for a group's expired offsets, and for the group if it is Empty and has none left.
func (s *Shard) expire(now time.Time, id string, fx *Effects) {
	g, consumers, streams := s.group(now, id), s.replicated.consumers[id], s.replicated.streams[id]
	policy := s.expiryOf(g)
	if consumers.exists() {
		policy = expiryPolicy{exempt: subscription{readBy: consumers.subscribes}, since: -1}
	} else if streams.hasMembers() {
		policy = expiryPolicy{exempt: subscription{readBy: streams.subscribes}, since: -1}
	}
	application, agreed := s.image.Applications().OfGroup(id), s.config.Clocks.Agree(now)
	allGone := true
	for _, tp := range s.partitionsOf(id) {
		entry, stored := s.replicated.offset(id, tp)
		// Retention waits at the offset of a declared reader, and the reader must still have that offset when it returns (P21).
		isNeeded := application != nil && application.HoldsRecords(tp.Topic)
		if s.replicated.isOpen(id, tp) || !stored || isNeeded || s.keepsCopy(agreed, tp.Topic, entry.OffsetCommitValue) ||
			!policy.expired(agreed, tp.Topic, entry.OffsetCommitValue, s.config.OffsetsRetention) {
			allGone = false
			continue
		}
		cause := fmt.Sprintf("it expired: no member subscribed to the topic for offsets.retention.minutes (%v)",
			s.config.OffsetsRetention)
		if entry.ExpireTimestamp >= 0 {
			cause = "it expired after the retention time that its commit had asked for"
		}
		s.removeOffset(fx, id, tp, events.OffsetExpired, cause)
	}
	switch {
	case !allGone:
	case g != nil && g.state == Empty:
		s.removeGroup(g, fx)
	case consumers.exists() && len(consumers.members.Newest()) == 0:
		s.deleteConsumer(consumers, fx)
	case streams.exists() && !streams.hasMembers():
		streams.delete(fx)
	}
}

// removeGroup writes a group's tombstone and drops its soft state. After a failed write it is restored from its record.
func (s *Shard) removeGroup(g *classicGroup, fx *Effects) {
	fx.Append(&GroupMetadataRecord{Group: g.id})
	s.forget(g)
}

// An expiryPolicy selects the offsets of a group that can expire, and the start of their retention period.
type expiryPolicy struct {
	exempt subscription
	since  int64 // Unix ms; -1 for each offset's commit time
}

func (s *Shard) expiryOf(g *classicGroup) expiryPolicy {
	switch {
	case g == nil || g.protocolType == "":
		return expiryPolicy{since: -1} // a simple group
	case g.state == Empty:
		return expiryPolicy{since: g.stateSince}
	case g.state == Stable && g.protocolType == consumerProtocolType:
		return expiryPolicy{exempt: g.subscription(), since: -1}
	default:
		return expiryPolicy{exempt: subscription{unreadable: true}}
	}
}

func (p expiryPolicy) expired(now time.Time, topic string, v *OffsetCommitValue, retention time.Duration) bool {
	if p.exempt.has(topic) {
		return false
	}
	if v.ExpireTimestamp >= 0 {
		return now.UnixMilli() >= v.ExpireTimestamp
	}
	base := p.since
	if base < 0 {
		base = v.CommitTimestamp
	}
	return now.UnixMilli()-base >= retention.Milliseconds()
}
