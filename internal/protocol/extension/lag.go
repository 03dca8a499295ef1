package extension

import (
	"cmp"
	"maps"
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
)

// This file has the one measure of lag and delay, which the metrics, the commands, doctor and the console all use. A
// coordinator says where a group is (GroupReading), and a leader what is waiting there (LagQuery).

// GroupReading says how the partitions that a group should read differ from those in which it has committed offsets.
type GroupReading struct {
	// Ignored has the topics whose committed offsets do not count: the group has left them, or its application is declared
	// not to commit there.
	Ignored []string `json:"ignored,omitempty"`
	// Uncommitted has the first MaxUncommitted partitions of the group's topics that have no committed offset, sorted.
	Uncommitted []UncommittedPartition `json:"uncommitted,omitempty"`
}

// MaxUncommitted limits GroupReading.Uncommitted.
const MaxUncommitted = 10_000

// UncommittedPartition is a partition that a group should read, and in which it has never committed.
type UncommittedPartition struct {
	kafka.TopicPartition
	// Reader is the ReaderID of the member that owns the partition, or 0 if no member does.
	Reader int64 `json:"reader,omitempty"`
	// ExpectedMs is for how long the group has been expected to read the partition, or 0 if that is unknown.
	ExpectedMs int64 `json:"expectedMs,omitempty"`
}

// Position returns the position of the group in the partition.
func (p UncommittedPartition) Position() LagPosition {
	return LagPosition{Offset: -1, Reader: p.Reader, ExpectedMs: p.ExpectedMs}
}

// ReaderID identifies a consumer by its client ID and host, which is all that a fetch and a group's member have in
// common. The result is never 0.
func ReaderID(clientID string, host netip.Addr) int64 {
	const offsetBasis, prime = 14695981039346656037, 1099511628211 // of FNV-1a; package fnv would allocate in each fetch
	hash := uint64(offsetBasis)
	for _, b := range host.As16() {
		hash = (hash ^ uint64(b)) * prime
	}
	for i := range len(clientID) {
		hash = (hash ^ uint64(clientID[i])) * prime
	}
	return int64(hash | 1)
}

// LagPosition is where a group is in a partition.
type LagPosition struct {
	// Offset is the committed offset. If it is -1, the group is where Reader has begun to fetch, or else at the log start.
	Offset int64
	// Reader and ExpectedMs are those of an UncommittedPartition, and otherwise 0.
	Reader, ExpectedMs int64
}

// Lag is what is waiting for a group in one partition. Unknown values are -1.
type Lag struct {
	LogStart, HighWatermark int64
	// Records counts the offsets from the first unread record up to the high watermark. Transaction markers, aborted records
	// and deleted records before the first unread record do not count, nor do the offsets InGaps (P20).
	Records, InGaps int64
	// Delay is the time since the first unread record has arrived, or 0 if there is none.
	Delay time.Duration
	// Timestamp is that of the first unread batch, in Unix ms. Unless Exact is set, it is that of a later batch, because the
	// first one is remote or deleted.
	Timestamp int64
	Exact     bool
}

// LagQuery measures the lag at many positions with one ListOffsets request to their leader. Call Add for each position,
// send Request, pass the response to Read, and then call Lag. The zero value is ready.
type LagQuery struct {
	partitions map[kafka.TopicPartition]*lagPartition
}

type lagPartition struct {
	positions []LagPosition // sorted and distinct after Request
	end       int64         // -1 until a response has it
	times     OffsetTimes
}

// compare ignores ExpectedMs, which is not sent to the leader.
func (p LagPosition) compare(other LagPosition) int {
	return cmp.Or(cmp.Compare(p.Offset, other.Offset), cmp.Compare(p.Reader, other.Reader))
}

// Add adds the position of a group.
func (q *LagQuery) Add(tp kafka.TopicPartition, position LagPosition) {
	p := q.partitions[tp]
	if p == nil {
		if q.partitions == nil {
			q.partitions = map[kafka.TopicPartition]*lagPartition{}
		}
		p = &lagPartition{end: -1}
		q.partitions[tp] = p
	}
	p.positions = append(p.positions, position)
}

// hasOmitted reports whether a leader has responded for only some of the positions. Apache Kafka responds for none.
func (p *lagPartition) hasOmitted() bool {
	return p.end >= 0 && p.times.LogStart >= 0 && len(p.times.Timestamps) < len(p.positions)
}

// Run calls Request, send and Read. A leader limits its work for one request, so Run asks again for the omitted positions.
func (q *LagQuery) Run(send func(*kmsg.ListOffsetsRequest) (kmsg.Response, error)) error {
	const maxRequests = 10
	for range maxRequests {
		resp, err := send(q.Request())
		if err != nil {
			return err
		}
		q.Read(resp.(*kmsg.ListOffsetsResponse))
		if !slices.ContainsFunc(slices.Collect(maps.Values(q.partitions)), (*lagPartition).hasOmitted) {
			break
		}
	}
	return nil
}

// Request returns the request for the added positions that have no result yet.
func (q *LagQuery) Request() *kmsg.ListOffsetsRequest {
	byTopic := map[string][]kmsg.ListOffsetsRequestTopicPartition{}
	for tp, p := range q.partitions {
		if p.end >= 0 && !p.hasOmitted() {
			continue
		}
		slices.SortFunc(p.positions, LagPosition.compare)
		p.positions = slices.CompactFunc(p.positions, func(a, b LagPosition) bool { return a.compare(b) == 0 })
		requested := kmsg.NewListOffsetsRequestTopicPartition()
		requested.Partition, requested.Timestamp = tp.Partition, -1 // latest
		SetLagPositions(&requested, p.positions[len(p.times.Timestamps):])
		byTopic[tp.Topic] = append(byTopic[tp.Topic], requested)
	}
	req := kmsg.NewPtrListOffsetsRequest()
	for _, topic := range slices.Sorted(maps.Keys(byTopic)) {
		req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: topic, Partitions: byTopic[topic]})
	}
	return req
}

// Read stores the results of the partitions that have no error.
func (q *LagQuery) Read(resp *kmsg.ListOffsetsResponse) {
	for _, t := range resp.Topics {
		for i := range t.Partitions {
			result := &t.Partitions[i]
			p := q.partitions[kafka.TopicPartition{Topic: t.Topic, Partition: result.Partition}]
			if p == nil || result.ErrorCode != 0 {
				continue
			}
			times, _ := OffsetTimesOf(result)
			if p.end < 0 {
				p.end, p.times = result.Offset, times
			} else {
				p.times.Timestamps, p.times.Next = append(p.times.Timestamps, times.Timestamps...), append(p.times.Next, times.Next...)
			}
		}
	}
}

// Lag returns the result for an added position. A nil query returns unknown values. now is used only if the leader runs
// release 0.1.0, which knows no arrival times.
func (q *LagQuery) Lag(tp kafka.TopicPartition, position LagPosition, now time.Time) Lag {
	lag := Lag{LogStart: -1, HighWatermark: -1, Records: -1, Delay: -1, Timestamp: -1}
	if q == nil || q.partitions[tp] == nil || q.partitions[tp].end < 0 {
		return lag
	}
	p := q.partitions[tp]
	i, _ := slices.BinarySearchFunc(p.positions, position, LagPosition.compare)
	next, timestamp := max(position.Offset, p.times.LogStart, 0), p.times.timestamp(i)
	switch {
	case p.hasOmitted() && i >= len(p.times.Timestamps) && next < p.end:
		return lag // a lag without a delay would look like that of an application that is on time
	case i < len(p.times.Next):
		next, lag.Delay = p.times.Next[i].Offset, saturate.Millis(p.times.Next[i].WaitedMs)
		lag.InGaps = p.times.Next[i].InGaps
	case timestamp == TimeNoRecord && next >= p.times.LocalStart:
		next = p.end
	case timestamp >= 0:
		lag.Delay = max(0, now.Sub(time.UnixMilli(timestamp)))
	}
	lag.LogStart, lag.HighWatermark, lag.Records = p.times.LogStart, p.end, max(0, p.end-next-lag.InGaps)
	if lag.Records == 0 {
		lag.Delay, lag.Exact = 0, true
		return lag
	}
	if timestamp >= 0 {
		isDeleted := position.Offset >= 0 && position.Offset < lag.LogStart
		lag.Timestamp, lag.Exact = timestamp, !isDeleted && next >= p.times.LocalStart
	}
	// A group that has just begun to read an old topic has not kept those records waiting.
	lag.Delay = min(lag.Delay, saturate.Millis(cmp.Or(position.ExpectedMs, math.MaxInt64)))
	return lag
}

// Special values in OffsetTimes.Timestamps.
const (
	TimeUnknown = -1
	// TimeNoRecord means that no record is waiting up to the high watermark.
	TimeNoRecord = -2
)

// OffsetTimes is a leader's response to SetLagPositions. A leader omits the positions beyond its limit per request.
type OffsetTimes struct {
	LogStart, LocalStart int64
	// Timestamps has, for each position, the largest timestamp (Unix ms) of the first unread batch on the leader's disk.
	Timestamps []int64
	// Next has an entry for each of Timestamps. It is empty if the leader runs release 0.1.0.
	Next []NextRecord
}

// NextRecord is the first record that a consumer has yet to process.
type NextRecord struct {
	// Offset is the high watermark if there is no such record. WaitedMs is the time since the record has arrived.
	Offset, WaitedMs int64
	// InGaps is the number of offsets from Offset to the high watermark that are in gaps.
	InGaps int64
}

// SetLagPositions asks what is waiting at the positions, in addition to the partition's ordinary result.
func SetLagPositions(p *kmsg.ListOffsetsRequestTopicPartition, positions []LagPosition) {
	var offsets, readers []int64
	for _, position := range positions {
		offsets, readers = append(offsets, position.Offset), append(readers, position.Reader)
	}
	TagOffsetTimes.Set(&p.UnknownTags, appendInt64s(nil, offsets...))
	if slices.ContainsFunc(readers, func(reader int64) bool { return reader != 0 }) {
		TagNextRecords.Set(&p.UnknownTags, appendInt64s(nil, readers...))
	}
}

// LagPositions returns up to limit of the positions that SetLagPositions added. ok is false if it added none.
func LagPositions(p *kmsg.ListOffsetsRequestTopicPartition, limit int) (positions []LagPosition, ok bool) {
	offsets, readers := TagOffsetTimes.Get(&p.UnknownTags), TagNextRecords.Get(&p.UnknownTags)
	for _, offset := range int64s(offsets[:min(len(offsets), 8*limit)]) {
		positions = append(positions, LagPosition{Offset: offset})
	}
	for i, reader := range int64s(readers[:min(len(readers), 8*len(positions))]) {
		positions[i].Reader = reader
	}
	return positions, len(offsets) > 0
}

// SetOffsetTimes adds the response to SetLagPositions.
func SetOffsetTimes(p *kmsg.ListOffsetsResponseTopicPartition, t OffsetTimes) {
	TagOffsetTimes.Set(&p.UnknownTags, appendInt64s(appendInt64s(nil, t.LogStart, t.LocalStart), t.Timestamps...))
	var next []byte
	for _, record := range t.Next {
		next = appendInt64s(next, record.Offset, record.WaitedMs, record.InGaps)
	}
	if next != nil {
		TagNextRecords.Set(&p.UnknownTags, next)
	}
}

// OffsetTimesOf returns what SetOffsetTimes added. ok is false if the broker added nothing.
func OffsetTimesOf(p *kmsg.ListOffsetsResponseTopicPartition) (t OffsetTimes, ok bool) {
	values := int64s(TagOffsetTimes.Get(&p.UnknownTags))
	if len(values) < 2 {
		return OffsetTimes{LogStart: -1, LocalStart: -1}, false
	}
	t = OffsetTimes{LogStart: values[0], LocalStart: values[1], Timestamps: values[2:]}
	for next := int64s(TagNextRecords.Get(&p.UnknownTags)); len(next) >= 3; next = next[3:] {
		t.Next = append(t.Next, NextRecord{next[0], next[1], next[2]})
	}
	return t, true
}

func (t OffsetTimes) timestamp(i int) int64 {
	if i >= len(t.Timestamps) {
		return TimeUnknown
	}
	return t.Timestamps[i]
}

// PartitionArrivals is the entry of one partition in FileArrivals.
type PartitionArrivals struct {
	TopicID   kafka.UUID  `json:"topicId"`
	Partition int32       `json:"partition"`
	Samples   []EndSample `json:"samples"` // oldest first
}

// Compare orders by topic ID and partition.
func (p PartitionArrivals) Compare(other PartitionArrivals) int {
	return cmp.Or(p.TopicID.Compare(other.TopicID), cmp.Compare(p.Partition, other.Partition))
}

// EndSample is the high watermark of a partition at a time in Unix ms.
type EndSample struct {
	TimeMs int64 `json:"ms"`
	End    int64 `json:"end"`
}

// LagHistory is the lag that one broker has sampled while it coordinated a group.
type LagHistory struct {
	// Points has the oldest first. It is empty if the broker has no samples of the group.
	Points []LagPoint `json:"points,omitempty"`
	// Denied is set, and Points is empty, if the lag includes a topic that the client may not describe.
	Denied bool `json:"denied,omitempty"`
}

// LagPoint is the lag of all committed offsets of a group at one time.
type LagPoint struct {
	Time    int64 `json:"timestamp"` // Unix ms, by the broker's clock
	Records int64 `json:"records"`
	// Seconds is the longest Lag.Delay, or 0 if there is none or it is unknown.
	Seconds int32 `json:"seconds"`
	// Incomplete is set if Records lacks partitions whose leader was unavailable.
	Incomplete bool `json:"incomplete,omitempty"`
}
