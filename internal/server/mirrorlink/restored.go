package mirrorlink

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file finds out when one of the two clusters has gone back in time around a promotion, as after a power loss or
// a start from an old copy of its disks. No leader can see that in the records that it copies.

// lastEpochTimeout bounds the wait for a leader of this cluster. The next round asks again.
const lastEpochTimeout = time.Second

// loopCheck identifies the states of a topic in both clusters. Every promotion and reversal changes one of its fields.
type loopCheck struct{ stateEpoch, sourceEpoch int32 }

// loops returns a failure for each topic that the source mirrors from this cluster. That happens if a cluster has lost
// its promotion after the other one was reversed. Neither would accept writes, both would show a lag of 0, and they
// would raise their leader epochs above each other's until none is left.
func (r *round) loops(ctx context.Context, topics []*sourceTopic) (news []extension.MirrorSourceNews) {
	ownID := r.runner.opts.ClusterID
	if ownID == r.definition.SourceClusterID {
		return nil // the source may be mirroring a third cluster with this ID
	}
	stateOf := func(t *sourceTopic) loopCheck {
		return loopCheck{r.image.MirroredTopic(t.id).StateEpoch, t.leaderEpoch()}
	}
	topics = slices.DeleteFunc(slices.Clone(topics), func(t *sourceTopic) bool {
		neverWasMirror := t.leaderEpoch() < metadata.MirrorEpochGap
		return neverWasMirror || r.withoutLoop[t.id] == stateOf(t)
	})
	if len(topics) == 0 {
		return nil
	}
	views, errs := eachBroker(r.source, func(address string) (map[string]*extension.MirrorTopic, error) {
		return r.source.mirrors(ctx, address)
	})
	for _, t := range topics {
		follows, denies := 0, false
		for i, view := range views {
			m := view[t.name]
			if m != nil && m.Promotion == nil && m.SourceClusterID == ownID {
				follows++
			} else if errs[i] == nil || errors.Is(errs[i], call.ErrNeedsStele) {
				denies = true
			}
		}
		// Just after a failback, a broker with stale metadata still takes the topic for a mirror. So most brokers must
		// say so, and none may deny it.
		if denies {
			r.withoutLoop[t.id] = stateOf(t)
		} else if 2*follows > len(views) {
			failure := &extension.MirrorFailure{
				Cause: extension.MirrorSourceFollows, Partition: -1,
				Detail: "the source mirrors this topic from this cluster, so neither accepts writes; one of them " +
					"was probably restored from before its promotion",
			}
			news = append(news, extension.MirrorSourceNews{
				Topic: t.name, ID: t.id, StateEpoch: stateOf(t).stateEpoch, Failure: failure,
			})
		}
	}
	return news
}

// promotedPartition identifies one promotion of a partition, by the leader epoch that it began.
type promotedPartition struct {
	topic       kafka.UUID
	partition   int32
	leaderEpoch int32
}

// epochQueries has an OffsetForLeaderEpoch request for each of some brokers.
type epochQueries map[int32]*kmsg.OffsetForLeaderEpochRequest

// add asks a broker where epoch ends in a partition. current is the leader epoch in which it must lead, or -1.
func (q epochQueries) add(broker int32, topic string, partition, current, epoch int32) {
	if q[broker] == nil {
		q[broker] = &kmsg.OffsetForLeaderEpochRequest{ReplicaID: -1}
	}
	req := q[broker]
	if len(req.Topics) == 0 || req.Topics[len(req.Topics)-1].Topic != topic {
		req.Topics = append(req.Topics, kmsg.OffsetForLeaderEpochRequestTopic{Topic: topic})
	}
	last := &req.Topics[len(req.Topics)-1]
	last.Partitions = append(last.Partitions, kmsg.OffsetForLeaderEpochRequestTopicPartition{
		Partition: partition, CurrentLeaderEpoch: current, LeaderEpoch: epoch,
	})
}

// epochEnd is the part of an OffsetForLeaderEpoch response for one partition.
type epochEnd = kmsg.OffsetForLeaderEpochResponseTopicPartition

// eachEpochEnd calls visit for the partitions of resp that have no error and are listed in their topic's
// promotion. resp may be nil.
func (r *round) eachEpochEnd(
	resp *kmsg.OffsetForLeaderEpochResponse, visit func(*sourceTopic, *extension.MirrorPromotion, epochEnd),
) {
	for i := 0; resp != nil && i < len(resp.Topics); i++ {
		t := r.topics[resp.Topics[i].Topic]
		if t == nil {
			continue
		}
		state := r.image.MirroredTopic(t.id)
		for _, p := range resp.Topics[i].Partitions {
			if _, promoted := state.MirroredEnd(p.Partition); promoted && p.ErrorCode == 0 {
				visit(t, &state.Promotion, p)
			}
		}
	}
}

// learnLastEpochs asks the leaders of promoted topics for the epoch of their last mirrored record, unless it is known.
func (r *round) learnLastEpochs(ctx context.Context, topics []*sourceTopic) {
	queries := epochQueries{}
	for _, t := range topics {
		promotion := r.image.MirroredTopic(t.id).Promotion
		for _, p := range promotion.Partitions {
			_, known := r.lastEpochs[promotedPartition{t.id, p.Partition, promotion.LeaderEpoch}]
			local, exists := r.image.Partition(t.name, p.Partition)
			if !known && exists && p.End > 0 {
				queries.add(local.Leader, t.name, p.Partition, local.LeaderEpoch, promotion.LeaderEpoch-1)
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, lastEpochTimeout)
	defer cancel()
	for _, broker := range slices.Sorted(maps.Keys(queries)) {
		resp, err := r.coordinators.Do(ctx, broker, queries[broker], 0)
		if err != nil {
			continue
		}
		learn := func(t *sourceTopic, promotion *extension.MirrorPromotion, end epochEnd) {
			if end.LeaderEpoch == promotion.LeaderEpoch-1 {
				end.LeaderEpoch = -1 // a log whose mirrored records are all deleted repeats the requested epoch
			}
			r.lastEpochs[promotedPartition{t.id, end.Partition, promotion.LeaderEpoch}] = end.LeaderEpoch
		}
		r.eachEpochEnd(resp.(*kmsg.OffsetForLeaderEpochResponse), learn)
	}
}

// noteShortenedSources notes a problem for each promoted topic whose source has lost mirrored records. Such a source
// gives their offsets to new records, which its end offsets do not show as missing here.
func (r *round) noteShortenedSources(ctx context.Context, topics []*sourceTopic) {
	r.learnLastEpochs(ctx, topics)
	queries := epochQueries{}
	for _, t := range topics {
		promotion := r.image.MirroredTopic(t.id).Promotion
		for _, p := range t.partitions {
			epoch, known := r.lastEpochs[promotedPartition{t.id, p.Partition, promotion.LeaderEpoch}]
			if known && epoch >= 0 {
				queries.add(p.Leader, t.name, p.Partition, p.LeaderEpoch, epoch)
			}
		}
	}
	responses, _ := eachBroker(r.source, func(address string) (*kmsg.OffsetForLeaderEpochResponse, error) {
		for _, broker := range slices.Sorted(maps.Keys(queries)) {
			if r.source.brokers[broker] == address {
				return request[*kmsg.OffsetForLeaderEpochResponse](ctx, r.source, address, queries[broker])
			}
		}
		return nil, nil
	})
	for _, resp := range responses {
		r.eachEpochEnd(resp, func(t *sourceTopic, promotion *extension.MirrorPromotion, end epochEnd) {
			mirroredEnd := promotion.Partitions[end.Partition].End
			if end.EndOffset >= mirroredEnd {
				return
			}
			// The offset is -1 if the source does not know the epoch at all.
			from := "some offset"
			if end.EndOffset >= 0 {
				from = fmt.Sprintf("offset %d (or earlier)", end.EndOffset)
			}
			r.problem("topic", t.name, fmt.Sprintf("partition %d was mirrored up to offset %d, but the source has "+
				"lost records since; whatever it has from %s on is not in this cluster", end.Partition,
				mirroredEnd-1, from))
		})
	}
}
