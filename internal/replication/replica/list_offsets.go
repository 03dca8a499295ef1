package replica

import (
	"context"
	"math"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/storage/tier"
)

// ListOffsetsPartition is one partition of a ListOffsets request.
type ListOffsetsPartition struct {
	Topic              string
	Partition          int32
	CurrentLeaderEpoch int32 // -1: absent
	Timestamp          int64
}

// ListOffsetsRequest looks up offsets by timestamp or by a sentinel such as partitionstate.LatestTimestamp.
type ListOffsetsRequest struct {
	ReplicaID  int32
	Isolation  partitionstate.Isolation
	Version    int16
	Client     uint64 // identifies the connection; see tier.Query
	Partitions []ListOffsetsPartition
	// Scheduler, unless nil, gives the client its turns at the CPU for compressed batches of the local log.
	Scheduler record.Scheduler
	// HideFinalGap is as in FetchRequest.
	HideFinalGap bool
}

// ListedOffset is the ListOffsets result for one partition. On error all values are -1.
type ListedOffset struct {
	Topic     string
	Partition int32
	partitionstate.TimestampAndOffset
	Err error
}

// ListOffsets returns results in request order. Every occurrence of a duplicated partition fails with
// partitionstate.ErrDuplicatePartition. Lookups in the remote tier run in parallel until ctx is done or
// remote.list.offsets.request.timeout.ms has passed.
func (m *Manager) ListOffsets(ctx context.Context, req ListOffsetsRequest) []ListedOffset {
	named := make(map[kafka.TopicPartition]int, len(req.Partitions))
	for i := range req.Partitions {
		named[kafka.TopicPartition{Topic: req.Partitions[i].Topic, Partition: req.Partitions[i].Partition}]++
	}
	if m.o.Tier != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(tier.WithClient(ctx, req.Client), m.o.Tier.Settings().LookupTimeout)
		defer cancel()
	}
	var remote []func()
	out := make([]ListedOffset, len(req.Partitions))
	for i := range req.Partitions {
		in := &req.Partitions[i]
		out[i] = ListedOffset{
			Topic: in.Topic, Partition: in.Partition, TimestampAndOffset: partitionstate.NoTimestampAndOffset,
		}
		switch {
		case named[kafka.TopicPartition{Topic: in.Topic, Partition: in.Partition}] > 1:
			out[i].Err = partitionstate.ErrDuplicatePartition
		case !partitionstate.SupportedTimestamp(in.Timestamp, req.Version):
			out[i].Err = partitionstate.ErrUnsupportedTimestamp
		default:
			p, err := m.Partition(in.Topic, in.Partition)
			lookUp := func() {
				out[i].TimestampAndOffset, out[i].Err = p.listOffset(ctx, req.Scheduler, partitionstate.OffsetQuery{
					Timestamp: in.Timestamp, ReplicaID: req.ReplicaID, CurrentLeaderEpoch: in.CurrentLeaderEpoch,
					Isolation: req.Isolation,
				})
				isLatestOfConsumer := in.Timestamp == partitionstate.LatestTimestamp && req.ReplicaID == partitionstate.ConsumerID
				if out[i].Err == nil && isLatestOfConsumer && req.HideFinalGap {
					p.lowerToFinalGap(&out[i].TimestampAndOffset)
				}
				m.logEpochError("ListOffsets", req.ReplicaID, out[i].Err)
			}
			switch {
			case req.ReplicaID < 0 && isClosedOnlyLog(err):
				out[i].Offset, out[i].Err = listOffsetOfClosed(err, in.Timestamp)
			case err != nil:
				out[i].Err = err
			case p.searchesRemote(in.Timestamp):
				// One slow object must not use up the time of the other partitions.
				remote = append(remote, lookUp)
			default:
				lookUp()
			}
		}
	}
	forEachParallel(remote, func(lookUp func()) { lookUp() })
	return out
}

// ListOffset looks up one offset; see [partitionstate.Role.ListOffset]. ctx limits the wait for the remote tier.
func (p *Partition) ListOffset(
	ctx context.Context, q partitionstate.OffsetQuery,
) (partitionstate.TimestampAndOffset, error) {
	return p.listOffset(ctx, nil, q)
}

func (p *Partition) listOffset(
	ctx context.Context, scheduler record.Scheduler, q partitionstate.OffsetQuery,
) (partitionstate.TimestampAndOffset, error) {
	if err := p.Err(); err != nil {
		return partitionstate.NoTimestampAndOffset, err
	}
	role, v := p.roleAndView()
	defer v.Release()
	// Search the whole local log; role.ListOffset applies the visibility bound.
	src := partitionstate.OffsetSource{
		Positions: positionsOf(v), Epochs: v.Epochs, HighestRemote: partitionstate.NoOffset,
		ForTime: func(ts int64) (partitionstate.TimestampAndOffset, bool, error) {
			return offsetFound(v.OffsetForTime(ts, v.EndOffset, scheduler))
		},
		ForMaxTimestamp: func() (partitionstate.TimestampAndOffset, bool, error) {
			return offsetFound(v.MaxTimestamp(v.EndOffset, scheduler))
		},
	}
	p.addRemoteSource(ctx, &src, role, v)
	t, err := role.ListOffset(q, src)
	if err != nil {
		return partitionstate.NoTimestampAndOffset, p.failedIO(err)
	}
	return t, nil
}

func offsetFound(f log.Found, ok bool, err error) (partitionstate.TimestampAndOffset, bool, error) {
	return partitionstate.TimestampAndOffset{Offset: f.Offset, Timestamp: f.Timestamp, Epoch: f.Epoch}, ok, err
}

// EpochQuery is one partition of an OffsetForLeaderEpoch request.
type EpochQuery struct {
	Topic              string
	Partition          int32
	CurrentLeaderEpoch int32 // -1: absent
	LeaderEpoch        int32
	// FromConsumer is set if the sender is not a replica.
	FromConsumer bool
}

// EpochEnd holds the largest known epoch at or below the requested one, and its end offset. Both are -1 if unknown or
// on error.
type EpochEnd struct {
	Topic     string
	Partition int32
	partitionstate.OffsetAndEpoch
	Err error
}

// OffsetForLeaderEpoch returns the end offset of each requested epoch, in request order (KIP-101).
func (m *Manager) OffsetForLeaderEpoch(queries []EpochQuery) []EpochEnd {
	out := make([]EpochEnd, len(queries))
	for i := range queries {
		q := &queries[i]
		out[i] = EpochEnd{
			Topic: q.Topic, Partition: q.Partition,
			OffsetAndEpoch: partitionstate.OffsetAndEpoch{
				Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch,
			},
		}
		p, err := m.Partition(q.Topic, q.Partition)
		validatesPosition := q.FromConsumer && q.LeaderEpoch < q.CurrentLeaderEpoch
		if validatesPosition && isClosedOnlyLog(err) {
			// The end of the epoch is unknown, and a guess below the consumer's position would move the consumer back.
			// The salvage starts a new leader epoch, in which the consumer asks again.
			out[i].OffsetAndEpoch = partitionstate.OffsetAndEpoch{Offset: math.MaxInt64, Epoch: q.LeaderEpoch}
			continue
		}
		if err == nil {
			out[i].OffsetAndEpoch, err = p.epochEnd(q)
			m.logEpochError("OffsetForLeaderEpoch", partitionstate.ConsumerID, err)
		}
		out[i].Err = err
	}
	return out
}

// epochEnd returns the end of q's epoch in the leader's log. Both fields are -1 on error.
func (p *Partition) epochEnd(q *EpochQuery) (partitionstate.OffsetAndEpoch, error) {
	unknown := partitionstate.OffsetAndEpoch{Offset: partitionstate.NoOffset, Epoch: partitionstate.NoEpoch}
	if err := p.Err(); err != nil {
		return unknown, err
	}
	role, v := p.roleAndView()
	defer v.Release()
	end, err := p.endOffsetForEpoch(q, role, v)
	if err != nil {
		return unknown, err
	}
	return end, nil
}
