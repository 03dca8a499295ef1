package group

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/coordinator/timeline"
)

// checkHeld panics if the shard's memory accounting differs from a recount. It runs after every step.
func (r *rig) checkHeld() {
	want := r.shareBytes()
	for _, g := range r.s.soft.groups {
		want += g.bytes()
		for _, p := range g.pending {
			want += p.bytes()
		}
		for _, m := range g.members {
			want += m.counted
		}
	}
	for id, v := range r.s.replicated.groups.Newest() {
		want += groupValueBytes(id, v)
	}
	for id, t := range r.s.replicated.offsets {
		if len(t.Newest()) > 0 {
			want += offsetTableBytes(id)
		}
		for tp, e := range t.Newest() {
			want += offsetBytes(id, tp.Topic, e.OffsetCommitValue)
		}
	}
	for key, v := range r.s.replicated.kept.Newest() {
		want += offsetBytes(key.Group, "", v)
	}
	for _, t := range r.s.replicated.pending {
		for key, e := range t.Newest() {
			want += offsetBytes(key.group, key.Topic, e.OffsetCommitValue)
		}
	}
	for _, g := range r.s.replicated.consumers {
		want += g.bytes() + tableBytes(g.members, consumerMemberBytes) + tableBytes(g.targets, targetBytes) +
			tableBytes(g.currents, currentBytes) + tableBytes(g.regexes, regexBytes)
	}
	for _, g := range r.s.replicated.streams {
		want += g.bytes() + tableBytes(g.members, streamsMemberBytes) + tableBytes(g.targets, streamsTargetBytes) +
			tableBytes(g.currents, streamsCurrentBytes)
		if topology, ok := g.topology.Get(struct{}{}); ok {
			want += topologyBytes(struct{}{}, topology)
		}
	}
	for _, g := range r.s.soft.streams {
		want += int64(g.admitted) * heldTaskSize
		for _, m := range g.members {
			want += m.counted
		}
	}
	if have := r.config.Memory.Bytes(); have != want {
		panic(fmt.Sprintf("%d bytes are counted, want %d", have, want))
	}
}

func tableBytes[V any](t *timeline.Table[string, V], size func(string, V) int64) int64 {
	n := int64(0)
	for key, v := range t.Newest() {
		n += size(key, v)
	}
	return n
}

// At the memory limit, new members and offsets are rejected, existing ones keep working, and released memory is
// reusable.
func TestMemoryOfGroupsIsBounded(t *testing.T) {
	t.Parallel()
	r := newRig(Config{InitialRebalanceDelay: -1, Memory: &timeline.Memory{Max: 20_000}})
	answers := map[string]Response{}
	r.onResponse = func(name string, response Response) { answers[name] = response }
	join := func(name, group string, size int) error {
		req := joinRequest(group, "", "", 10000, 10000, "range")
		req.Version, req.Protocols[0].Metadata = 3, bytes.Repeat([]byte{1}, size)
		r.apply(r.s.JoinGroup(r.now, r.handle(name), RequestContext{ClientID: name, ClientHost: "/10.0.0.1"}, req))
		r.advance(r.now)
		return answers[name].(*JoinReply).Err
	}
	commit := func(name, group string, partition int32) error {
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		metadata := string(bytes.Repeat([]byte{'m'}, 1000))
		p.Partition, p.Metadata = partition, &metadata
		r.apply(r.s.OffsetCommit(r.now, r.handle(name), RequestContext{}, &kmsg.OffsetCommitRequest{Version: 7, Group: group,
			Generation: -1,
			Topics: []kmsg.OffsetCommitRequestTopic{
				{Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{p}},
			}}))
		return answers[name].(*CommitReply).Topics[0].Partitions[0].Err
	}
	if err := join("A", "g", 5000); err != nil {
		t.Fatal(err)
	}
	if err := join("B", "h", 50_000); err != ErrGroupMaxSizeReached {
		t.Errorf("a member that is too large: %v", err)
	}
	last := int32(0)
	for ; last < 100; last++ {
		if err := commit("C", "offsets", last); err == ErrInvalidCommitOffsetSize {
			break
		} else if err != nil {
			t.Fatal(err)
		}
	}
	if last < 5 || last > 15 || r.config.Memory.Bytes() > 20_000 {
		t.Errorf("%d offsets in %d bytes", last, r.config.Memory.Bytes())
	}
	if err := commit("C", "offsets", 0); err != nil {
		t.Errorf("an offset that is there already: %v", err)
	}
	if err := join("D", "i", 1000); err != ErrGroupMaxSizeReached {
		t.Errorf("a member where there is no room: %v", err)
	}
	r.apply(r.s.LeaveGroup(r.now, r.handle("E"), &kmsg.LeaveGroupRequest{Version: 1, Group: "g", MemberID: "A-u1"}))
	if err := join("F", "i", 1000); err != nil {
		t.Errorf("a member where there is room again: %v", err)
	}
	r.s.Release()
	if n := r.config.Memory.Bytes(); n != 0 {
		t.Errorf("%d bytes are held after the shard was released", n)
	}
}

// Every way of growing a group's state counts against the memory limit.
func TestGroupStateCannotGrowPastTheBound(t *testing.T) {
	t.Parallel()
	const size, bound = 4000, 100_000
	long := strings.Repeat("x", size)
	for name, grow := range map[string]func(r *rig, i int) Effects{
		"pending members": func(r *rig, _ int) Effects {
			req := joinRequest("g", "", "", 10000, 10000, "range")
			req.Version = 5
			return r.s.JoinGroup(r.now, r.handle("A"), RequestContext{ClientID: long}, req)
		},
		"assignments": func(r *rig, i int) Effects {
			req := joinRequest(fmt.Sprint(i), "", "", 10000, 10000, "range")
			req.Version = 3
			r.apply(r.s.JoinGroup(r.now, r.handle("A"), RequestContext{}, req))
			r.advance(r.now)
			id := r.s.soft.groups[req.Group].leader.id
			return r.s.SyncGroup(r.now, r.handle("A"), &kmsg.SyncGroupRequest{Group: req.Group, MemberID: id,
				Generation: 1,
				GroupAssignment: []kmsg.SyncGroupRequestGroupAssignment{
					{MemberID: id, MemberAssignment: make([]byte, bound)},
				}})
		},
		"pending offsets": func(r *rig, i int) Effects {
			r.apply(r.s.OffsetCommit(r.now, r.handle("A"), RequestContext{}, &kmsg.OffsetCommitRequest{Group: "g", Generation: -1,
				Topics: []kmsg.OffsetCommitRequestTopic{{
					Topic: "t", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Metadata: &long}},
				}}}))
			return r.s.TxnOffsetCommit(r.now, r.handle("A"), RequestContext{}, &kmsg.TxnOffsetCommitRequest{Group: "g", Generation: -1,
				ProducerID: int64(i), Topics: []kmsg.TxnOffsetCommitRequestTopic{{
					Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Metadata: &long}},
				}}})
		},
	} {
		r := newRig(Config{InitialRebalanceDelay: -1, Memory: &timeline.Memory{Max: bound}})
		rejected := false
		r.onResponse = func(_ string, response Response) {
			switch reply := response.(type) {
			case *JoinReply:
				rejected = reply.Err == ErrGroupMaxSizeReached
			case *SyncReply:
				rejected = reply.Err == ErrGroupMaxSizeReached
			case *CommitReply:
				rejected = reply.Topics[0].Partitions[0].Err == ErrInvalidCommitOffsetSize
			}
		}
		for i := 0; i < bound/size && !rejected && r.config.Memory.Bytes() <= bound; i++ {
			r.apply(grow(r, i))
		}
		if !rejected {
			t.Errorf("%s: not rejected at %d bytes", name, r.config.Memory.Bytes())
		}
	}
}
