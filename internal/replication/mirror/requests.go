package mirror

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/replication/partitionstate"
)

// partitionKey identifies a partition in requests, most of which have no topic IDs.
type partitionKey = kafka.TopicPartition

var (
	errOmitted = errors.New("the source's response lacks the partition")
	// errSourceMoved stands for the errors that are part of every leader change at the source.
	errSourceMoved = errors.New("the partition's leader at the source is changing")
)

// sourceError explains the error code of one partition or topic. It returns nil for 0.
func sourceError(code int16) error {
	switch err := kerr.ErrorForCode(code); err {
	case nil:
		return nil
	case kerr.NotLeaderForPartition, kerr.FencedLeaderEpoch, kerr.UnknownLeaderEpoch, kerr.LeaderNotAvailable,
		kerr.OffsetNotAvailable:
		return fmt.Errorf("%w (%s)", errSourceMoved, kerr.TypedErrorForCode(code).Message)
	case kerr.TopicAuthorizationFailed:
		return errors.New("the source denies access to the topic; allow the link's principal to DESCRIBE and READ it")
	case kerr.UnknownTopicOrPartition, kerr.UnknownTopicID, kerr.InconsistentTopicID:
		return fmt.Errorf("the source does not have the topic (%s)", kerr.TypedErrorForCode(code).Message)
	default:
		return fmt.Errorf("the source has responded with %w", err)
	}
}

func dial(ctx context.Context, source Source, address string) (Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return source.Dial(ctx, address)
}

// request sends req and waits for the response. After an error, the caller must close conn.
func request(ctx context.Context, conn Conn, req kmsg.Request, buffer *[]byte) (kmsg.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	response, err := conn.RequestInto(ctx, req, buffer)
	if err != nil {
		return nil, fmt.Errorf("a %s request to the source has failed: %w", kmsg.NameForKey(req.Key()), err)
	}
	return response, nil
}

// byTopic groups tasks by topic, in the order in which the topics first appear.
func byTopic(tasks []*task) (groups [][]*task) {
	index := map[string]int{}
	for _, t := range tasks {
		at, seen := index[t.p.topic]
		if !seen {
			at = len(groups)
			index[t.p.topic] = at
			groups = append(groups, nil)
		}
		groups[at] = append(groups[at], t)
	}
	return groups
}

// offsets has the results of a ListOffsets or OffsetForLeaderEpoch request.
type offsets map[partitionKey]offsetResult

type offsetResult struct {
	partitionstate.OffsetAndEpoch
	code int16
}

// of returns the result for a task. Both fields may be -1.
func (o offsets) of(t *task) (partitionstate.OffsetAndEpoch, error) {
	result, found := o[t.p.key()]
	if !found {
		return result.OffsetAndEpoch, errOmitted
	}
	return result.OffsetAndEpoch, sourceError(result.code)
}

// offsetOf is like of, for a result that must have an offset.
func (o offsets) offsetOf(t *task) (int64, error) {
	result, err := o.of(t)
	if err == nil && result.Offset < 0 {
		err = errors.New("the source does not know the partition's offsets")
	}
	if err == nil && result.Offset > maxOffset {
		err = fmt.Errorf("the source has named the impossible offset %d; check its log for damage", result.Offset)
	}
	return result.Offset, err
}

// listOffsets looks up partitionstate.EarliestTimestamp or LatestTimestamp for each task.
func listOffsets(ctx context.Context, conn Conn, tasks []*task, timestamp int64) (offsets, error) {
	if len(tasks) == 0 {
		return nil, nil
	}
	req := kmsg.NewPtrListOffsetsRequest()
	req.ReplicaID = partitionstate.ConsumerID
	for _, ofTopic := range byTopic(tasks) {
		topic := kmsg.NewListOffsetsRequestTopic()
		topic.Topic = ofTopic[0].p.topic
		for _, t := range ofTopic {
			p := kmsg.NewListOffsetsRequestTopicPartition()
			p.Partition, p.CurrentLeaderEpoch, p.Timestamp = t.p.id.Partition, t.sourceEpoch, timestamp
			topic.Partitions = append(topic.Partitions, p)
		}
		req.Topics = append(req.Topics, topic)
	}
	response, err := request(ctx, conn, req, nil)
	if err != nil {
		return nil, err
	}
	results := offsets{}
	for _, topic := range response.(*kmsg.ListOffsetsResponse).Topics {
		for _, p := range topic.Partitions {
			results[partitionKey{Topic: topic.Topic, Partition: p.Partition}] = offsetResult{
				partitionstate.OffsetAndEpoch{Offset: p.Offset, Epoch: p.LeaderEpoch}, p.ErrorCode,
			}
		}
	}
	return results, nil
}

// epochEnds asks where an epoch of each task ends at the source (KIP-320).
func epochEnds(ctx context.Context, conn Conn, tasks []*task, epochOf func(*task) int32) (offsets, error) {
	if len(tasks) == 0 {
		return nil, nil
	}
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.ReplicaID = partitionstate.ConsumerID
	for _, ofTopic := range byTopic(tasks) {
		topic := kmsg.NewOffsetForLeaderEpochRequestTopic()
		topic.Topic = ofTopic[0].p.topic
		for _, t := range ofTopic {
			p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
			p.Partition, p.CurrentLeaderEpoch, p.LeaderEpoch = t.p.id.Partition, t.sourceEpoch, epochOf(t)
			topic.Partitions = append(topic.Partitions, p)
		}
		req.Topics = append(req.Topics, topic)
	}
	response, err := request(ctx, conn, req, nil)
	if err != nil {
		return nil, err
	}
	results := offsets{}
	for _, topic := range response.(*kmsg.OffsetForLeaderEpochResponse).Topics {
		for _, p := range topic.Partitions {
			results[partitionKey{Topic: topic.Topic, Partition: p.Partition}] = offsetResult{
				partitionstate.OffsetAndEpoch{Offset: p.EndOffset, Epoch: p.LeaderEpoch}, p.ErrorCode,
			}
		}
	}
	return results, nil
}

// session is a fetch session at the source (KIP-227). Its requests list only the partitions whose offset has changed, so idle
// partitions cost nothing. When a partition joins or leaves, which is rare, it starts again.
type session struct {
	id      int32 // 0 if the source has not created one
	epoch   int32 // of the next request; 0 makes it list all members
	members []*task
	byKey   map[partitionKey]*task
	names   map[kafka.UUID]string
	moved   []*task // the members whose fetch offset has changed since the last request
	turn    int     // counts the requests that have listed all members
	// partitionBytes is the size limit of each partition that a request lists.
	partitionBytes int32
}

// reset replaces the members. The ID stays, so that the source frees the old session.
func (s *session) reset(members []*task) {
	s.epoch = 0
	s.members = members
	s.byKey = make(map[partitionKey]*task, len(members))
	s.names = map[kafka.UUID]string{}
	for _, t := range members {
		s.byKey[t.p.key()] = t
		s.names[t.p.id.TopicID] = t.p.topic
	}
}

// next returns the next request, without its limits. It is one of a read_uncommitted consumer, which also gets aborted
// records and markers, and may read the source's remote tier. expected replaces the positions of the tasks that are
// about to append records, and may be nil.
func (s *session) next(expected map[*task]position) *kmsg.FetchRequest {
	req := kmsg.NewPtrFetchRequest()
	req.SessionID, req.SessionEpoch = s.id, s.epoch
	listed := s.moved
	if s.epoch == 0 {
		// Without a session the source reads in request order, so the first partitions could fill every response.
		first := s.turn % len(s.members)
		s.turn++
		listed = append(s.members[first:len(s.members):len(s.members)], s.members[:first]...)
	}
	s.moved = nil
	for _, ofTopic := range byTopic(listed) {
		topic := kmsg.NewFetchRequestTopic()
		topic.Topic, topic.TopicID = ofTopic[0].p.topic, ofTopic[0].p.id.TopicID
		for _, t := range ofTopic {
			p := kmsg.NewFetchRequestTopicPartition()
			p.Partition, p.CurrentLeaderEpoch = t.p.id.Partition, t.sourceEpoch
			from, isAppending := expected[t]
			if !isAppending {
				from = t.position()
			}
			p.FetchOffset, p.LastFetchedEpoch = from.offset, from.lastEpoch
			p.PartitionMaxBytes = s.partitionBytes
			topic.Partitions = append(topic.Partitions, p)
		}
		req.Topics = append(req.Topics, topic)
	}
	return req
}

// accept updates the session from a response. valid is false if the source has dropped the session, and has read nothing.
func (s *session) accept(response *kmsg.FetchResponse) (valid bool, err error) {
	switch err := kerr.ErrorForCode(response.ErrorCode); {
	case err == nil:
	case s.epoch > 0:
		// The source has evicted the session, or no longer agrees about its state.
		s.id, s.epoch = 0, 0
		return false, nil
	default:
		return false, fmt.Errorf("the source has rejected a Fetch request with %w", err)
	}
	s.id = response.SessionID
	switch {
	case s.id == 0:
		s.epoch = 0 // the source has no room for a session
	case s.epoch == math.MaxInt32:
		s.epoch = 1
	default:
		s.epoch++
	}
	return true, nil
}

// deliveries returns the partitions of a response that belong to members. It ignores any that the source has repeated, so
// that no task takes two steps at once.
func (s *session) deliveries(response *kmsg.FetchResponse) (all []delivery) {
	seen := map[*task]bool{}
	for i := range response.Topics {
		topic := &response.Topics[i]
		name := topic.Topic
		if name == "" { // since version 13, responses have only the ID
			name = s.names[topic.TopicID]
		}
		for k := range topic.Partitions {
			fetched := &topic.Partitions[k]
			if t := s.byKey[partitionKey{Topic: name, Partition: fetched.Partition}]; t != nil && !seen[t] {
				seen[t] = true
				all = append(all, delivery{task: t, fetched: fetched, offset: t.fetchOffset})
			}
		}
	}
	return all
}
