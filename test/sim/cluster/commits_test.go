package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
)

// commits tracks one client's commits to a group without members. A fetched offset must be the last acknowledged commit
// or one with an unknown outcome (P9).
type commits struct {
	*client
	group string
	state map[int32]*committed
	count int // not reset with the topic, because the oracle finds a commit in the log by its text
}

type committed struct {
	last   *oneCommit   // the last that was acknowledged
	unsure []*oneCommit // unacknowledged; may still be applied
	count  int          // of a group member's commits
	epoch  int32        // a leader epoch of the offsets topic in or after which last was written
}

type oneCommit struct {
	offset int64
	epoch  int32
	text   string
}

// commitText returns metadata that identifies a commit, and is no part of another's.
func commitText(client string, partition int32, count int) string {
	return fmt.Sprintf("%s-%d-%d.", client, partition, count)
}

func newCommits(c *client, group string) *commits {
	return &commits{client: c, group: group, state: map[int32]*committed{}}
}

// forget drops all expectations after the topic is recreated.
func (c *commits) forget() { clear(c.state) }

// find looks up the group coordinator.
func (c *commits) find(ctx context.Context) bool {
	if c.coord == 0 {
		c.coord = c.findCoordinator(ctx, groupKey, c.group)
	}
	return c.coord > 0
}

func (c *commits) commit(ctx context.Context, topic string, id kafka.UUID, partition int32, offset int64, epoch int32) {
	if !c.find(ctx) {
		return
	}
	s := c.state[partition]
	if s == nil {
		s = &committed{}
		c.state[partition] = s
	}
	c.count++
	one := &oneCommit{offset, epoch, commitText(c.name, partition, c.count)}
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.Generation = c.group, -1
	rp := kmsg.NewOffsetCommitRequestTopicPartition()
	rp.Partition, rp.Offset, rp.LeaderEpoch, rp.Metadata = partition, offset, epoch, &one.text
	rt := kmsg.NewOffsetCommitRequestTopic()
	rt.Topic, rt.TopicID, rt.Partitions = topic, id, append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	since := c.w.offsetsEpochAt(c.coord)
	resp, err := c.request(ctx, c.coord, 5*time.Second, req)
	if err != nil {
		c.coord = 0
		s.unsure = append(s.unsure, one)
		return
	}
	r := resp.(*kmsg.OffsetCommitResponse)
	if len(r.Topics) != 1 || len(r.Topics[0].Partitions) != 1 {
		c.w.fail(fmt.Errorf("the OffsetCommit response has the wrong number of partitions"))
		return
	}
	if code := r.Topics[0].Partitions[0].ErrorCode; code != 0 {
		c.coord = 0
		s.unsure = append(s.unsure, one)
		return
	}
	s.last, s.epoch = one, since
	c.w.coverage.hit("offsets: committed")
}

func (c *commits) check(ctx context.Context, topic string, id kafka.UUID, partition int32) {
	s := c.state[partition]
	if s == nil || s.last == nil || !c.find(ctx) {
		return
	}
	req := kmsg.NewPtrOffsetFetchRequest()
	g := kmsg.NewOffsetFetchRequestGroup()
	g.Group, g.MemberEpoch = c.group, -1
	gt := kmsg.NewOffsetFetchRequestGroupTopic()
	gt.Topic, gt.TopicID, gt.Partitions = topic, id, []int32{partition}
	g.Topics = append(g.Topics, gt)
	req.Groups = append(req.Groups, g)
	resp, err := c.request(ctx, c.coord, 5*time.Second, req)
	if err != nil {
		c.coord = 0
		return
	}
	r := resp.(*kmsg.OffsetFetchResponse)
	if len(r.Groups) != 1 || r.Groups[0].ErrorCode != 0 || len(r.Groups[0].Topics) != 1 ||
		len(r.Groups[0].Topics[0].Partitions) != 1 {
		c.coord = 0
		return
	}
	p := &r.Groups[0].Topics[0].Partitions[0]
	if p.ErrorCode != 0 || (r.Groups[0].Topics[0].TopicID != id && r.Groups[0].Topics[0].TopicID != (kafka.UUID{})) {
		return
	}
	got := oneCommit{p.Offset, p.LeaderEpoch, ""}
	if p.Metadata != nil {
		got.text = *p.Metadata
	}
	if got == *s.last {
		c.w.coverage.hit("offsets: read back")
		return
	}
	for _, one := range s.unsure {
		if got == *one {
			return
		}
	}
	// The offset of a deleted topic is expected again after an undelete.
	if c.w.coverage.excuseIf(c.w.mayHideOffsets(id), offsetsHidden) {
		return
	}
	if err := c.w.judgeLostCommit(s); err != nil {
		c.w.fail(fmt.Errorf("P9: group %s has %+v for %s-%d, committed was %+v: %w", c.group, got, topic, partition,
			*s.last, err))
	}
	s.last = nil
}
