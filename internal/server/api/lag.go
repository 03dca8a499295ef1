package api

import (
	"encoding/json"
	"hash/maphash"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// This file serves the two halves of the measure of lag; see extension.LagQuery.

// addGroupReading serves extension.TagGroupReading for a group that the client may describe. It omits the topics that the
// client may not describe.
func (a *brokerAPI) addGroupReading(r *network.Request, out *kmsg.OffsetFetchResponseGroup) {
	reading, err := a.Groups.Reading(r.Context(), out.Group)
	if err != nil {
		out.ErrorCode = errorCode(err)
		return
	}
	isHidden := func(topic string) bool { return !permitsTopic(r, security.Describe, topic) }
	reading.Ignored = slices.DeleteFunc(reading.Ignored, isHidden)
	reading.Uncommitted = slices.DeleteFunc(reading.Uncommitted, func(p extension.UncommittedPartition) bool { return isHidden(p.Topic) })
	if len(reading.Ignored)+len(reading.Uncommitted) > 0 {
		encoded, _ := json.Marshal(reading) // cannot fail
		extension.TagGroupReading.Set(&out.UnknownTags, encoded)
	}
}

// maxLagLookups limits the searches for a record that one ListOffsets request can cause.
const maxLagLookups replica.Lookups = 20_000

// addOffsetTimes serves extension.SetLagPositions for a partition whose high watermark is in result.
func (a *brokerAPI) addOffsetTimes(
	topic string, requested *kmsg.ListOffsetsRequestTopicPartition, result *kmsg.ListOffsetsResponseTopicPartition,
	lookups *replica.Lookups,
) {
	positions, ok := extension.LagPositions(requested, max(0, int(*lookups)))
	if !ok || result.ErrorCode != 0 {
		return
	}
	p, err := a.Replicas.Partition(topic, requested.Partition)
	if err != nil {
		return
	}
	offsets := make([]int64, len(positions))
	for i, position := range positions {
		offsets[i] = position.Offset
		if position.Offset < 0 {
			offsets[i] = a.firstFetches.of(position.Reader, kafka.TopicPartition{Topic: topic, Partition: requested.Partition})
		}
	}
	extension.SetOffsetTimes(result, p.Unread(offsets, result.Offset, lookups))
}

// measuresLag reports whether a broker sent this topic for its lag metrics. Brokers need only CLUSTER_ACTION.
func measuresLag(r *network.Request, topic *kmsg.ListOffsetsRequestTopic) bool {
	if len(topic.Partitions) == 0 {
		return false
	}
	_, ok := extension.LagPositions(&topic.Partitions[0], 0)
	return ok && permitsCluster(r, security.ClusterAction)
}

// maxFirstFetches bounds the memory of firstFetches, to about 4 MB.
const maxFirstFetches = 100_000

// firstFetches remembers the lowest offset that each consumer has fetched from each partition. Until a consumer commits,
// nothing else shows whether it has begun at the start of the log, or at the end as with auto.offset.reset=latest. It is
// safe for concurrent use, and the zero value is ready.
type firstFetches struct {
	mu sync.RWMutex // a leaf
	// A full table becomes the older one, so that only the consumers that have stopped fetching are forgotten. A key is a
	// hash, which does not keep the name of a deleted topic alive.
	current, older map[uint64]int64
}

var firstFetchSeed = maphash.MakeSeed()

func firstFetchKey(reader int64, tp kafka.TopicPartition) uint64 {
	return maphash.String(firstFetchSeed, tp.Topic) ^ maphash.Comparable(firstFetchSeed, [2]int64{reader, int64(tp.Partition)})
}

// note records a successful fetch. reader is an extension.ReaderID.
func (f *firstFetches) note(reader int64, tp kafka.TopicPartition, offset int64) {
	key := firstFetchKey(reader, tp)
	f.mu.RLock()
	lowest, isKnown := f.current[key]
	f.mu.RUnlock()
	if isKnown && lowest <= offset {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if lowest, isKnown := f.lookup(key); isKnown {
		offset = min(offset, lowest)
	}
	if f.current == nil || len(f.current) >= maxFirstFetches/2 {
		f.current, f.older = map[uint64]int64{}, f.current
	}
	f.current[key] = offset
}

// of returns the lowest offset that a consumer has fetched, or -1 if that is unknown.
func (f *firstFetches) of(reader int64, tp kafka.TopicPartition) int64 {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if offset, isKnown := f.lookup(firstFetchKey(reader, tp)); isKnown {
		return offset
	}
	return -1
}

// lookup needs f.mu.
func (f *firstFetches) lookup(key uint64) (offset int64, isKnown bool) {
	if offset, isKnown = f.current[key]; !isKnown {
		offset, isKnown = f.older[key]
	}
	return offset, isKnown
}
