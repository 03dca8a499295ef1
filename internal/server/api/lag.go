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

// maxUncommittedPerRequest limits the partitions without a commit in one OffsetFetch response. One offset in a topic of 1,000
// partitions adds 999 of them, so a client could otherwise make the coordinator list millions.
const maxUncommittedPerRequest = 100_000

// addGroupReading serves extension.TagGroupReading for a group that the client may describe. It omits the topics that the
// client may not describe. It subtracts the partitions without a commit from allowance.
func (a *brokerAPI) addGroupReading(r *network.Request, out *kmsg.OffsetFetchResponseGroup, allowance *int) {
	reading, err := a.Groups.Reading(r.Context(), out.Group, min(*allowance, extension.MaxUncommitted))
	*allowance -= len(reading.Uncommitted)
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

// firstFetches remembers the lowest offset that each consumer has fetched from each partition. Until a consumer commits,
// nothing else shows whether it has begun at the start of the log, or at the end as with auto.offset.reset=latest. It is
// safe for concurrent use, and the zero value is ready. Every fetch uses it, so it has many locks.
type firstFetches [64]firstFetchShard

// maxFirstFetchesPerShard bounds firstFetches to 128,000 entries, or about 5 MB.
const maxFirstFetchesPerShard = 2000

type firstFetchShard struct {
	mu sync.Mutex // a leaf
	// A full table becomes the older one, so that only the consumers that have stopped fetching are forgotten. A key is a
	// hash, which does not keep the name of a deleted topic alive.
	current, older map[uint64]int64
}

var firstFetchSeed = maphash.MakeSeed()

// lock returns the locked shard of a consumer's partition. reader is an extension.ReaderID.
func (f *firstFetches) lock(reader int64, tp kafka.TopicPartition) (shard *firstFetchShard, key uint64) {
	key = maphash.String(firstFetchSeed, tp.Topic) ^ maphash.Comparable(firstFetchSeed, [2]int64{reader, int64(tp.Partition)})
	shard = &f[key%uint64(len(f))]
	shard.mu.Lock()
	return shard, key
}

// note records a successful fetch.
func (f *firstFetches) note(reader int64, tp kafka.TopicPartition, offset int64) {
	shard, key := f.lock(reader, tp)
	defer shard.mu.Unlock()
	if lowest, isKnown := shard.current[key]; isKnown && lowest <= offset {
		return
	}
	if lowest, isKnown := shard.older[key]; isKnown {
		offset = min(offset, lowest)
	}
	if shard.current == nil || len(shard.current) >= maxFirstFetchesPerShard/2 {
		shard.current, shard.older = map[uint64]int64{}, shard.current
	}
	shard.current[key] = offset
}

// of returns the lowest offset that a consumer has fetched, or -1 if that is unknown.
func (f *firstFetches) of(reader int64, tp kafka.TopicPartition) int64 {
	shard, key := f.lock(reader, tp)
	defer shard.mu.Unlock()
	for _, table := range []map[uint64]int64{shard.current, shard.older} {
		if offset, isKnown := table[key]; isKnown {
			return offset
		}
	}
	return -1
}
