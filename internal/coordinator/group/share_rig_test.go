package group

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
)

// stepShare runs the script steps for share groups. PARTITIONS is like T:0,1;U:2, or - for none.
//
//	share NAME [epoch= names=T,U rack= client= host=]    heartbeat; the default epoch is the member's, or 0
//	initialized PARTITIONS [partial]
//	reset PARTITIONS                        begin AlterShareGroupOffsets
//	begin-delete T,U; deleted T,U [partial] [fenced=EPOCH]
//	share-partitions; describe-share
//	share-memory                            print what the shard keeps in memory for share groups
func (r *rig) stepShare(st step, group, name string) bool {
	sg, all := r.s.ShareGroups(), len(st.words) < 2
	topics := map[kafka.UUID]bool{}
	for topic := range strings.SplitSeq(name, ",") {
		topics[idOf(topic)] = true
	}
	var partitions []kafka.TopicIDPartition
	for _, t := range requestTopics(name) {
		for _, p := range t.Partitions {
			partitions = append(partitions, kafka.TopicIDPartition{TopicID: t.TopicID, Partition: p})
		}
	}
	switch st.verb {
	case "share":
		req := &kmsg.ShareGroupHeartbeatRequest{GroupID: group, MemberID: name, RackID: st.pointer("rack")}
		if g := r.s.replicated.shares[group]; g != nil {
			req.MemberEpoch = valueOr(g.currents, name, ShareCurrentValue{}).Epoch
		}
		req.MemberEpoch = int32(st.int("epoch", int64(req.MemberEpoch)))
		if names, ok := st.args["names"]; ok {
			req.SubscribedTopicNames = strings.Split(names, ",")
		}
		client := RequestContext{ClientID: st.str("client", name), ClientHost: st.str("host", "/h")}
		fx := sg.Heartbeat(r.now, r.handle(name), client, req)
		if fx.Splittable && !r.events {
			r.printf("| (splittable)")
		}
		r.apply(fx)
	case "initialized":
		r.apply(sg.Initialized(r.now, r.handle(st.verb), group, partitions, all))
	case "reset":
		r.apply(sg.BeginReset(r.now, r.handle(st.verb), RequestContext{}, group, partitions))
	case "begin-delete":
		r.apply(sg.BeginDelete(r.now, r.handle(st.verb), group, topics))
	case "deleted":
		r.apply(sg.Deleted(r.now, r.handle(st.verb), group, topics, all, int32(st.int("fenced", 0))))
	case "share-partitions":
		r.apply(sg.Partitions(r.now, r.handle(st.verb), group))
	case "describe-share":
		d := sg.Describe(group)
		r.printf("%s %s err=%s epoch=%d target=%d assignor=%s", d.Group, d.State, errWord(d.Err), d.Epoch,
			d.TargetEpoch, d.Assignor)
		for _, m := range d.Members {
			r.printf("  %s rack=%s client=%s%s epoch=%d names=%v has=%s", m.ID, optional(m.RackID), m.ClientID,
				m.ClientHost, m.Epoch, m.Topics, describedWords(m.Assigned))
		}
	case "share-memory":
		r.printf("groups=%v soft=%v timers=%d writes=%d bytes=%d", sortedKeys(r.s.replicated.shares),
			sortedKeys(r.s.soft.shares), r.s.soft.timers.Len(), len(r.s.soft.writes), r.shareBytes())
	default:
		return false
	}
	return true
}

// shareBytes recounts the memory of share groups.
func (r *rig) shareBytes() (n int64) {
	for _, g := range r.s.replicated.shares {
		n += g.bytes() + tableBytes(g.members, shareMemberBytes)
		for _, v := range g.targets.Newest() {
			n += assignedBytes(v.Partitions)
		}
		for _, v := range g.currents.Newest() {
			n += assignedBytes(v.Assigned)
		}
		for key, v := range g.state.Newest() {
			n += shareStateBytes(key, v)
		}
	}
	return n
}

// describeShareRecord returns "" for a record of another group type.
func describeShareRecord(rec Record) string {
	switch rec := rec.(type) {
	case *GroupRecord[ShareGroupValue]:
		return shareRecordWords(rec.Type, "group", rec.Value, func(v *ShareGroupValue) string {
			return fmt.Sprintf("epoch=%d hash=%04x", v.Epoch, uint16(v.MetadataHash))
		})
	case *GroupRecord[ShareTargetValue]:
		return shareRecordWords(rec.Type, "target", rec.Value, func(v *ShareTargetValue) string {
			return fmt.Sprintf("epoch=%d timestamp=%d", v.Epoch, v.Timestamp)
		})
	case *GroupRecord[ShareStateValue]:
		return shareRecordWords(rec.Type, "state", rec.Value, func(v *ShareStateValue) string {
			words := func(t ShareTopic) string { return fmt.Sprint(t.Name, t.Partitions) }
			return fmt.Sprintf("initializing=%v initialized=%v deleting=%v", convert(v.Initializing, words),
				convert(v.Initialized, words), convert(v.Deleting, func(t ShareTopicID) string { return t.Name }))
		})
	case *MemberRecord[ShareMemberValue]:
		return shareRecordWords(rec.Type, "member "+rec.Member, rec.Value, func(v *ShareMemberValue) string {
			return fmt.Sprintf("rack=%s client=%s%s names=%v", optional(v.RackID), v.ClientID, v.ClientHost, v.Topics)
		})
	case *MemberRecord[ShareTargetMemberValue]:
		return shareRecordWords(rec.Type, "target "+rec.Member, rec.Value, func(v *ShareTargetMemberValue) string {
			return partitionWords(v.Partitions)
		})
	case *MemberRecord[ShareCurrentValue]:
		return shareRecordWords(rec.Type, "current "+rec.Member, rec.Value, func(v *ShareCurrentValue) string {
			return fmt.Sprintf("epoch=%d previous=%d %s", v.Epoch, v.PreviousEpoch, partitionWords(v.Assigned))
		})
	}
	return ""
}

func shareRecordWords[V any](typ int16, key string, value *V, words func(*V) string) string {
	if value == nil {
		return fmt.Sprintf("%d %s tombstone", typ, key)
	}
	return fmt.Sprintf("%d %s %s", typ, key, words(value))
}

func describeShareReply(r *ShareHeartbeatReply) string {
	text := describeConsumerReply(&r.ConsumerHeartbeatReply)
	if r.Err == nil {
		text += fmt.Sprintf(" member=%s interval=%v", r.MemberID, r.Interval)
	}
	if r.Verify != nil {
		text += " verify=" + sharePartitionWords(r.Verify)
	}
	if len(r.Added) > 0 {
		text += " added=" + sharePartitionWords(slices.SortedFunc(maps.Keys(r.Added), comparePartitions))
	}
	return text + shareWorkWords("initialize", r.Initialize)
}

func shareWorkWords(name string, w ShareWork) string {
	if w.StateEpoch == 0 && w.Partitions == nil {
		return ""
	}
	return fmt.Sprintf(" %s=%s stateEpoch=%d", name, sharePartitionWords(w.Partitions), w.StateEpoch)
}

// sharePartitionWords preserves the order of the partitions.
func sharePartitionWords(partitions []kafka.TopicIDPartition) string {
	return fmt.Sprint(convert(partitions, func(p kafka.TopicIDPartition) string {
		return fmt.Sprint(topicName(p.TopicID), p.Partition)
	}))
}
