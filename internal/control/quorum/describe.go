package quorum

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/stelelog/stele/internal/base/kafka"
)

// DescribeQuorum returns the leader and the progress of voters and observers (KIP-595, KIP-836). It waits for the event
// loop and is safe for concurrent use.
func (h *Host) DescribeQuorum(
	ctx context.Context, req *kmsg.DescribeQuorumRequest,
) (*kmsg.DescribeQuorumResponse, error) {
	resp := req.ResponseKind().(*kmsg.DescribeQuorumResponse)
	progress, err := h.votersProgress(ctx)
	if err != nil {
		return nil, err
	}
	status := h.core.Status()
	// Unless the request names only the metadata partition, every partition in it fails.
	onlyMetadata := len(req.Topics) == 1 && req.Topics[0].Topic == kafka.MetadataTopic &&
		len(req.Topics[0].Partitions) == 1 && req.Topics[0].Partitions[0].Partition == 0
	for _, t := range req.Topics {
		topic := kmsg.NewDescribeQuorumResponseTopic()
		topic.Topic = t.Topic
		for _, p := range t.Partitions {
			part := kmsg.NewDescribeQuorumResponseTopicPartition()
			part.Partition = p.Partition
			switch {
			case !onlyMetadata:
				part.ErrorCode = h.core.o.ErrorCode(ErrUnknownTopicOrPartition)
				part.ErrorMessage = message(req.Version, ErrUnknownTopicOrPartition)
			case !status.Leading:
				// Only the leader knows the progress of the others.
				part.ErrorCode = h.core.o.ErrorCode(ErrNotLeaderOrFollower)
				part.ErrorMessage = message(req.Version, ErrNotLeaderOrFollower)
			default:
				part.LeaderID = status.LeaderID
				part.LeaderEpoch = status.LeaderEpoch
				part.HighWatermark = status.HighWatermark
				part.CurrentVoters = describeVoters(status, progress)
				part.Observers = slices.DeleteFunc(h.core.observers.list(),
					func(o kmsg.DescribeQuorumResponseTopicPartitionReplicaState) bool {
						// Omit an observer that has become a voter.
						return status.votes(Voter{VoterID: o.ReplicaID, VoterDirectoryID: o.ReplicaDirectoryID})
					})
				part.ErrorMessage = message(req.Version, nil)
			}
			topic.Partitions = append(topic.Partitions, part)
		}
		resp.Topics = append(resp.Topics, topic)
	}
	resp.ErrorMessage = message(req.Version, nil)
	if req.Version >= 2 && onlyMetadata && status.Leading {
		// Version 2 added the voters' listeners (KIP-853).
		resp.Nodes = describeNodes(status)
	}
	return resp, nil
}

// message returns the ErrorMessage field: nil before version 2, and empty if err is nil.
func message(version int16, err error) *string {
	var text string
	switch {
	case version < 2:
		return nil
	case err != nil:
		text = err.Error()
	}
	return &text
}

// voterTimes holds when a voter last responded and was last caught up, and the leader's last index at that response.
type voterTimes struct {
	lastResponse, caughtUp time.Time
	leaderIndex            uint64
}

// recordResponse updates a voter's times on the leader. Append and heartbeat responses stand in for KRaft fetches.
func (c *Core) recordResponse(m *pb.Message) {
	isProgress := m.GetType() == pb.MsgAppResp || m.GetType() == pb.MsgHeartbeatResp
	if !isProgress || !c.node.leading() {
		// Votes show no progress, and only a leader tracks any.
		return
	}
	var voterIndex, leaderIndex uint64
	c.node.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
		switch id {
		case m.GetFrom():
			voterIndex = p.Match
		case c.node.id:
			leaderIndex = p.Match
		}
	})
	now := c.o.Now()
	times := c.followers.times[m.GetFrom()]
	switch {
	case voterIndex >= leaderIndex:
		times.caughtUp = now
	case voterIndex >= times.leaderIndex && !times.lastResponse.IsZero():
		// Under steady writes, a healthy voter is never at the very end. It has all that existed at its previous
		// response.
		times.caughtUp = times.lastResponse
	}
	times.lastResponse = now
	times.leaderIndex = leaderIndex
	c.followers.times[m.GetFrom()] = times
}

// voterProgress is the leader's view of one voter.
type voterProgress struct {
	end   int64 // log end offset, or -1
	times voterTimes
}

// votersProgress returns the progress of all voters, by raft ID.
func (h *Host) votersProgress(ctx context.Context) (map[uint64]voterProgress, error) {
	found := make(chan map[uint64]voterProgress, 1)
	err := h.post(func() error {
		progress := map[uint64]voterProgress{}
		h.core.node.raft.WithProgress(func(id uint64, _ raft.ProgressType, p tracker.Progress) {
			pos := voterProgress{end: -1, times: h.core.followers.times[id]}
			// Match is 0 until the voter responds, and has no offset if it is below the log start.
			if end, ok := h.core.node.store.runs.offset(p.Match + 1); ok && p.Match > 0 {
				pos.end = end
			}
			progress[id] = pos
		})
		// The leader is caught up by definition, and gets no responses from itself.
		now := h.core.o.Now()
		progress[h.core.node.id] = voterProgress{
			end: h.core.node.store.runs.nextOffs, times: voterTimes{lastResponse: now, caughtUp: now},
		}
		found <- progress
		return nil
	})
	if err != nil {
		return nil, err
	}
	select {
	case progress := <-found:
		return progress, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-h.done:
		return nil, ErrClosed
	}
}

// describeVoters lists the voters. Timestamps are -1 until a voter responds to this leader.
func describeVoters(
	s *Status, progress map[uint64]voterProgress,
) []kmsg.DescribeQuorumResponseTopicPartitionReplicaState {
	var out []kmsg.DescribeQuorumResponseTopicPartitionReplicaState
	for _, v := range s.Voters {
		r := kmsg.NewDescribeQuorumResponseTopicPartitionReplicaState()
		r.ReplicaID = v.VoterID
		r.ReplicaDirectoryID = v.VoterDirectoryID
		r.LogEndOffset, r.LastFetchTimestamp, r.LastCaughtUpTimestamp = -1, -1, -1
		if pos, ok := progress[raftIDOf(v)]; ok {
			r.LogEndOffset = pos.end
			r.LastFetchTimestamp = milliOr(pos.times.lastResponse)
			r.LastCaughtUpTimestamp = milliOr(pos.times.caughtUp)
		}
		out = append(out, r)
	}
	return out
}

// milliOr returns t in Unix milliseconds, or -1 if t is zero.
func milliOr(t time.Time) int64 {
	if t.IsZero() {
		return -1
	}
	return t.UnixMilli()
}

// describeNodes lists the voters' controller listeners.
func describeNodes(s *Status) []kmsg.DescribeQuorumResponseNode {
	var out []kmsg.DescribeQuorumResponseNode
	for _, v := range s.Voters {
		n := kmsg.NewDescribeQuorumResponseNode()
		n.NodeID = v.VoterID
		for _, e := range v.Endpoints {
			l := kmsg.NewDescribeQuorumResponseNodeListener()
			l.Name, l.Host, l.Port = e.Name, e.Host, e.Port
			n.Listeners = append(n.Listeners, l)
		}
		out = append(out, n)
	}
	return out
}

// observedInterval is how often WaitObserved checks the observers.
const observedInterval = 5 * time.Millisecond

// WaitObserved blocks until each of the observers with these node IDs has fetched all committed records. It fails if
// ctx is done or the host stops.
func (h *Host) WaitObserved(ctx context.Context, ids []int32) error {
	end := h.Committed().Offset() + 1
	behind := slices.Clone(ids)
	for {
		for _, o := range h.core.observers.list() {
			if o.LogEndOffset >= end {
				behind = slices.DeleteFunc(behind, func(id int32) bool { return id == o.ReplicaID })
			}
		}
		if len(behind) == 0 {
			return nil
		}
		select {
		case <-time.After(observedInterval):
		case <-ctx.Done():
			return fmt.Errorf("nodes %s have not fetched the metadata up to offset %d: %w", idList(behind), end, ctx.Err())
		case <-h.done:
			return ErrClosed
		}
	}
}
