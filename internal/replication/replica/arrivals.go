package replica

import (
	"maps"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// The delay of a consumer counts from the arrival of a record. A log does not store that time, and a record's timestamp is
// the producer's choice: a backfill writes last year's. So every in-sync replica notes from time to time where its log ends.
//
//	time   10:00:00   10:00:05   10:00:10
//	end         100        140        140
//
// Offset 120 has arrived between 10:00:00 and 10:00:05. If its timestamp is 10:00:02, that counts as its arrival. If its
// timestamp is from last year, 10:00:05 counts. Followers keep these samples too, so that a new leader has them.

const (
	// arrivalPrecision thins the samples out: two of them may be an eighth of their age apart. A partition that is written
	// constantly for a week then has about 130 samples.
	arrivalPrecision = 8
	// arrivalTolerance allows for the time that a record spends in its producer, and for clocks that differ a little.
	arrivalTolerance = time.Minute
)

// arrivalHistory has the samples of one partition, oldest first. Neither the times nor the offsets ever decrease.
type arrivalHistory []extension.EndSample

// with returns the history after one more sample. It may reuse the memory of h.
func (h arrivalHistory) with(sample extension.EndSample, logStart int64) arrivalHistory {
	// The log was truncated, or the clock was set back.
	h = slices.DeleteFunc(h, func(s extension.EndSample) bool { return s.End > sample.End || s.TimeMs > sample.TimeMs })
	// Of a period without writes, only the first and the last sample say anything.
	if n := len(h); n >= 2 && h[n-2].End == sample.End {
		h[n-1] = sample
		return h
	}
	h = append(h, sample)
	kept := h[:1]
	for i := 1; i < len(h)-1; i++ {
		previous, following := kept[len(kept)-1], h[i+1]
		leavesSmallGap := (following.TimeMs-previous.TimeMs)*arrivalPrecision <= sample.TimeMs-following.TimeMs
		switch {
		case h[i].End <= logStart: // the earlier samples describe only deleted records
			kept = append(kept[:0], h[i])
		case !leavesSmallGap:
			kept = append(kept, h[i])
		}
	}
	if len(h) > 1 {
		kept = append(kept, sample)
	}
	return kept
}

// arrivalOf returns when the record at an offset has arrived, at the latest. All times are in Unix ms, and timestamp is
// negative if it is unknown.
func (h arrivalHistory) arrivalOf(offset, timestamp, now int64) int64 {
	earliest, latest := int64(0), now
	firstWithRecord := sort.Search(len(h), func(i int) bool { return h[i].End > offset })
	if firstWithRecord > 0 {
		earliest = h[firstWithRecord-1].TimeMs
	}
	if firstWithRecord < len(h) {
		latest = min(now, h[firstWithRecord].TimeMs)
	}
	isPlausible := timestamp >= 0 && timestamp >= earliest-arrivalTolerance.Milliseconds()
	if !isPlausible {
		return latest
	}
	return min(max(timestamp, earliest), latest)
}

// growth returns how the log has grown up to its latest growth, and the time since then. A replica that is cut off goes on
// taking samples, so a period without growth does not show that the partition was idle.
func (h arrivalHistory) growth(epochs leaderepoch.Cache, now time.Time) (periods []extension.WritePeriod, since time.Duration) {
	for len(h) > 1 && h[len(h)-2].End == h[len(h)-1].End {
		h = h[:len(h)-1]
	}
	if len(h) == 0 {
		return nil, 0
	}
	for i, sample := range h[1:] {
		previous := h[i]
		// If the log was truncated between the samples, the epoch starts below the earlier one, and its gap ends above.
		beginsWithin := func(e leaderepoch.Entry) bool {
			return e.StartOffset > max(previous.End-extension.MinGap, 0) && e.StartOffset < sample.End
		}
		periods = append(periods, extension.WritePeriod{
			Length: saturate.Millis(sample.TimeMs - previous.TimeMs), Offsets: sample.End - previous.End,
			HasElection: slices.ContainsFunc(epochs.Entries(), beginsWithin),
		})
	}
	return periods, now.Sub(time.UnixMilli(h[len(h)-1].TimeMs))
}

// arrivals has the histories of all partitions. It is safe for concurrent use, and the zero value is empty.
type arrivals struct {
	mu        sync.Mutex // a leaf
	histories map[kafka.TopicIDPartition]arrivalHistory
}

func (a *arrivals) add(id kafka.TopicIDPartition, sample extension.EndSample, logStart int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.histories == nil {
		a.histories = map[kafka.TopicIDPartition]arrivalHistory{}
	}
	a.histories[id] = a.histories[id].with(sample, logStart)
}

func (a *arrivals) of(id kafka.TopicIDPartition, offset, timestamp, now int64) int64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.histories[id].arrivalOf(offset, timestamp, now)
}

// history returns a copy of the samples of a partition.
func (a *arrivals) history(id kafka.TopicIDPartition) arrivalHistory {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.histories[id])
}

func (p *Partition) topicIDPartition() kafka.TopicIDPartition {
	return kafka.TopicIDPartition{TopicID: p.topicID, Partition: p.id}
}

// sampleArrivals samples the end of every log that is in sync. A replica that catches up receives records long after their
// arrival in the cluster.
func (m *Manager) sampleArrivals() {
	now := m.now().UnixMilli()
	for _, p := range m.partitions() {
		if p.Err() != nil || kafka.OwnedByCluster(p.topic) || !slices.Contains(p.Role().ISR, m.o.BrokerID) {
			continue
		}
		v := p.log().View()
		m.arrivals.add(p.topicIDPartition(), extension.EndSample{TimeMs: now, End: v.HighWatermark}, v.LogStartOffset)
		v.Release()
	}
}

// sampleEmptyLog takes the first sample of a new partition at once. Otherwise the records of its first seconds would be older
// than all samples, and their timestamps would be believed. The replica must be in sync.
func (p *Partition) sampleEmptyLog(now time.Time) {
	v := p.log().View()
	defer v.Release()
	if v.EndOffset == 0 && !kafka.OwnedByCluster(p.topic) {
		p.m.arrivals.add(p.topicIDPartition(), extension.EndSample{TimeMs: now.UnixMilli()}, 0)
	}
}

// Arrivals returns the samples of the partitions that this broker has, sorted, and forgets those of other partitions.
func (m *Manager) Arrivals() (all []extension.PartitionArrivals) {
	isHosted := map[kafka.TopicIDPartition]bool{}
	for _, p := range m.partitions() {
		isHosted[p.topicIDPartition()] = true
	}
	m.arrivals.mu.Lock()
	defer m.arrivals.mu.Unlock()
	maps.DeleteFunc(m.arrivals.histories, func(id kafka.TopicIDPartition, _ arrivalHistory) bool { return !isHosted[id] })
	for id, history := range m.arrivals.histories {
		all = append(all, extension.PartitionArrivals{TopicID: id.TopicID, Partition: id.Partition, Samples: slices.Clone(history)})
	}
	slices.SortFunc(all, extension.PartitionArrivals.Compare)
	return all
}

// RestoreArrivals takes over the result of Arrivals from before a restart.
func (m *Manager) RestoreArrivals(saved []extension.PartitionArrivals) {
	m.arrivals.mu.Lock()
	defer m.arrivals.mu.Unlock()
	m.arrivals.histories = map[kafka.TopicIDPartition]arrivalHistory{}
	for _, p := range saved {
		m.arrivals.histories[kafka.TopicIDPartition{TopicID: p.TopicID, Partition: p.Partition}] = p.Samples
	}
}
