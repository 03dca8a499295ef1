package lifecycle

import (
	"context"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

const (
	assignmentsPerRequest = 2250 // Kafka's limit for AssignReplicasToDirs
	assignmentBackoff     = 100 * time.Millisecond
	assignmentBackoffMax  = 10 * time.Second
)

// assignments sends replicas' directory assignments to the controller (KIP-858). The latest assignment per replica
// wins, and one request is in flight at a time.
type assignments struct {
	do     func(ctx context.Context, req kmsg.Request) (kmsg.Response, error)
	id     int32
	epoch  func() int64
	logger *slog.Logger

	queue   *rpc.Queue[assignment, assignmentBatch]
	pending assignmentBacklog // owned by queue
}

type assignment struct {
	replica kafka.TopicIDPartition
	dir     kafka.UUID
}

// assignmentBatch is the assignments of one request: the directory ID of each replica.
type assignmentBatch map[kafka.TopicIDPartition]kafka.UUID

// assignmentBacklog is the rpc.Backlog of the assignments that the controller has not yet accepted.
type assignmentBacklog map[kafka.TopicIDPartition]kafka.UUID

// Add implements rpc.Backlog.
func (b assignmentBacklog) Add(a assignment) { b[a.replica] = a.dir }

// Take implements rpc.Backlog. The assignments stay queued, so they are sent again until they are settled.
func (b assignmentBacklog) Take() (batch assignmentBatch, ok bool) {
	batch = assignmentBatch{}
	for key, dir := range b {
		if len(batch) == assignmentsPerRequest {
			break
		}
		batch[key] = dir
	}
	return batch, len(batch) > 0
}

func newAssignments(id int32, logger *slog.Logger) *assignments {
	pending := assignmentBacklog{}
	return &assignments{id: id, logger: logger, queue: rpc.NewQueue(pending), pending: pending}
}

// add queues an assignment without blocking.
func (a *assignments) add(key kafka.TopicIDPartition, dir kafka.UUID) {
	a.queue.Add(assignment{key, dir})
}

// settled dequeues a completed assignment unless a newer one has replaced it.
func (a *assignments) settled(key kafka.TopicIDPartition, dir kafka.UUID) {
	a.queue.Edit(func() {
		if a.pending[key] == dir {
			delete(a.pending, key)
		}
	})
}

// run sends queued assignments until ctx is done.
func (a *assignments) run(ctx context.Context) {
	delay := assignmentBackoff
	for {
		batch, ok := a.queue.Take()
		if !ok {
			delay = assignmentBackoff
			select {
			case <-a.queue.Added():
				continue
			case <-ctx.Done():
				return
			}
		}
		if a.send(ctx, batch) {
			delay = assignmentBackoff
			continue
		}
		if !chans.Sleep(ctx, delay) {
			return
		}
		delay = backoff.Next(delay, 0, assignmentBackoffMax)
	}
}

// send sends one batch and reports whether no retry is needed.
func (a *assignments) send(ctx context.Context, batch assignmentBatch) bool {
	resp, err := a.do(ctx, a.request(batch))
	if err != nil {
		return false
	}
	response := resp.(*kmsg.AssignReplicasToDirsResponse)
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil {
		a.logger.Warn("AssignReplicasToDirs failed; retrying", "replicas", len(batch), "cause", err)
		return false
	}
	all := true
	for _, dir := range response.Directories {
		for _, topic := range dir.Topics {
			for _, p := range topic.Partitions {
				key := kafka.TopicIDPartition{TopicID: topic.TopicID, Partition: p.Partition}
				switch err := kerr.ErrorForCode(p.ErrorCode); err {
				case nil:
				case kerr.UnknownTopicID, kerr.UnknownTopicOrPartition, kerr.NotLeaderForPartition:
					a.logger.Info("dropping directory assignment: replica is no longer on this broker",
						"topicId", key.TopicID, "partition", key.Partition, "cause", err)
				default:
					all = false
					continue
				}
				a.settled(key, dir.ID)
			}
		}
	}
	return all
}

func (a *assignments) request(batch assignmentBatch) *kmsg.AssignReplicasToDirsRequest {
	req := kmsg.NewPtrAssignReplicasToDirsRequest()
	req.BrokerID, req.BrokerEpoch = a.id, a.epoch()
	byDir := map[kafka.UUID]map[kafka.UUID][]int32{}
	for key, dir := range batch {
		if byDir[dir] == nil {
			byDir[dir] = map[kafka.UUID][]int32{}
		}
		byDir[dir][key.TopicID] = append(byDir[dir][key.TopicID], key.Partition)
	}
	for dir, topics := range byDir {
		d := kmsg.NewAssignReplicasToDirsRequestDirectory()
		d.ID = dir
		for topic, partitions := range topics {
			t := kmsg.NewAssignReplicasToDirsRequestDirectoryTopic()
			t.TopicID = topic
			for _, partition := range partitions {
				p := kmsg.NewAssignReplicasToDirsRequestDirectoryTopicPartition()
				p.Partition = partition
				t.Partitions = append(t.Partitions, p)
			}
			d.Topics = append(d.Topics, t)
		}
		req.Directories = append(req.Directories, d)
	}
	return req
}
