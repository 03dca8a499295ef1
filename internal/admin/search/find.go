package search

import (
	"cmp"
	"context"
	"math"
	"runtime"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/internal/base/humanize"
)

const (
	// maxWorkers bounds the memory of a search on a machine with many cores.
	maxWorkers = 12
	// maxSortedBytes limits the records that are held in order to sort them by time.
	maxSortedBytes = 16 << 20
	// maxBridgedGap is the number of unwanted offsets that are cheaper to read than to skip with another fetch.
	maxBridgedGap = 1000
)

// Emit gets some of the matches, and may retain them. The calls do not overlap. An error ends the search.
type Emit = func([]*records.ScannedRecord) error

// Find emits the selected records that the topic has now. Those of a partition are in the order of their offsets. With
// Selection.Last, the partitions are also merged by time. A partition that cannot be read is in the Report, and is no
// error unless access is denied.
func (s *Search) Find(ctx context.Context, retrier *admin.Retrier, topic admin.TopicState, emit Emit) error {
	ranges, err := s.limits(ctx, retrier, topic)
	if err != nil {
		return err
	}
	if s.selection.Last == 0 {
		return s.Stream(ctx, retrier, ranges, emit)
	}
	last, err := s.locateLast(ctx, retrier, ranges)
	for len(last) > 0 && err == nil {
		count := 0
		for size := 0; count < len(last) && size < maxSortedBytes; count++ {
			size += last[count].Size
		}
		err = s.emitInOrder(ctx, retrier, topic, last[:count], emit)
		last = last[count:]
	}
	return err
}

// Ranges returns offsets whose matches are exactly the selected records that the topic has now. A partition that
// cannot be read is in the Report.
func (s *Search) Ranges(ctx context.Context, retrier *admin.Retrier, topic admin.TopicState) ([]records.ScanRange, error) {
	ranges, err := s.limits(ctx, retrier, topic)
	if err != nil || s.selection.Last == 0 {
		return ranges, err
	}
	last, err := s.locateLast(ctx, retrier, slices.Clone(ranges))
	if err != nil || len(last) < s.selection.Last {
		return ranges, err
	}
	oldest := map[int32]int64{}
	for _, r := range slices.Backward(last) {
		oldest[r.Partition] = r.Offset
	}
	for i, r := range ranges {
		ranges[i].From = r.To
		if offset, hasMatch := oldest[r.Partition]; hasMatch {
			ranges[i].From = offset
		}
	}
	return ranges, nil
}

// limits returns the offsets that Partitions, From and Until leave. A time in Until does not shorten them: producers
// set the timestamps, so an old one can follow any number of newer ones.
func (s *Search) limits(ctx context.Context, retrier *admin.Retrier, topic admin.TopicState) ([]records.ScanRange, error) {
	wanted := s.selection.Partitions
	for _, id := range wanted {
		if _, err := topic.PartitionByID(id); err != nil {
			return nil, err
		}
	}
	partitions := slices.DeleteFunc(slices.Clone(topic.Partitions), func(p admin.PartitionState) bool {
		return len(wanted) > 0 && !slices.Contains(wanted, p.Partition)
	})
	startTime := admin.AtLogStart
	if s.times.first > 0 {
		startTime = s.times.first
	}
	ends, endErrs := retrier.OffsetsAt(ctx, partitions, admin.AtHighWatermark)
	starts, startErrs := retrier.OffsetsAt(ctx, partitions, startTime)
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	var ranges []records.ScanRange
	var unavailable []int32
	var cause error
	var furthest int64
	for _, p := range partitions {
		start, end := starts.Of(p.TopicPartition), ends.Of(p.TopicPartition)
		furthest = max(furthest, end)
		if err := cmp.Or(endErrs[p.TopicPartition], startErrs[p.TopicPartition]); err != nil {
			unavailable = append(unavailable, p.Partition)
			cause = cmp.Or(cause, err)
		} else if start >= 0 { // otherwise all its records are older
			from, to := max(start, s.offsets.first), min(end, s.offsets.end)
			ranges = append(ranges, records.ScanRange{PartitionState: p, From: min(from, to), To: to})
		}
	}
	for _, bound := range []int64{s.offsets.first, s.offsets.end} {
		if err := admin.CheckNotATime(bound, furthest); err != nil && bound != math.MaxInt64 {
			return nil, err
		}
	}
	if cause != nil {
		s.noteUnread("nothing was read of %s %s: %v", humanize.Agree(len(unavailable), "partition", "partitions"),
			humanize.IDs(unavailable), cause)
	}
	return ranges, nil
}

// Stream emits the matches in ranges. Each call of emit has records of one partition. The ranges are updated to what
// has not been read, which is also in the Report unless emit has ended the search.
func (s *Search) Stream(ctx context.Context, retrier *admin.Retrier, ranges []records.ScanRange, emit Emit) error {
	s.addToTotal(ranges)
	return s.stream(ctx, retrier, records.Stream{Ranges: ranges, Match: s.Matcher(ctx), Emit: emit})
}

func (s *Search) addToTotal(ranges []records.ScanRange) {
	for _, r := range ranges {
		s.total += r.To - r.From
	}
}

func (s *Search) stream(ctx context.Context, retrier *admin.Retrier, stream records.Stream) error {
	if !s.o.InBroker {
		// Some workers only wait for their turn to emit.
		stream.Workers = min(2*runtime.GOMAXPROCS(0), maxWorkers)
	}
	skipped, err := records.StreamRecords(ctx, retrier, stream)
	for _, reason := range skipped {
		s.noteUnread("%v", reason)
	}
	for _, rest := range stream.Ranges {
		switch {
		case admin.IsDenied(rest.Err):
			return rest.Err
		case rest.Err != nil:
			s.noteRest(rest, rest.Err.Error())
		case rest.From < rest.To && ctx.Err() != nil:
			s.noteRest(rest, "interrupted")
		}
	}
	return err
}

func (s *Search) noteRest(rest records.ScanRange, reason string) {
	s.noteUnread("offsets %d to %d of partition %d were not searched: %s", rest.From, rest.To-1, rest.Partition, reason)
}

// locateLast returns the last matches without their content, the oldest first.
func (s *Search) locateLast(
	ctx context.Context, retrier *admin.Retrier, ranges []records.ScanRange,
) ([]*records.ScannedRecord, error) {
	s.addToTotal(ranges)
	found, _, missing := records.ScanRecords(ctx, retrier.Client, records.Scan{
		Ranges: ranges, Backward: true, Limit: s.selection.Last, Match: s.Matcher(ctx), Retrier: retrier,
	})
	if ctx.Err() != nil || admin.IsDenied(missing) {
		return nil, cmp.Or(ctx.Err(), missing)
	}
	noted := map[string]bool{}
	for _, rest := range ranges {
		if rest.Err != nil {
			s.noteRest(rest, rest.Err.Error())
			noted[rest.Err.Error()] = true
		}
	}
	if missing != nil {
		for reason := range strings.SplitSeq(missing.Error(), "\n") {
			if !noted[reason] {
				s.noteUnread("%s", reason) // a damaged batch
			}
		}
	}
	slices.Reverse(found)
	return found, nil
}

// emitInOrder reads the content of the records that locateLast has returned, and emits them in the same order.
func (s *Search) emitInOrder(
	ctx context.Context, retrier *admin.Retrier, topic admin.TopicState, located []*records.ScannedRecord, emit Emit,
) error {
	type position struct {
		partition int32
		offset    int64
	}
	indexes := map[position]int{}
	latestRange := map[int32]int{}
	var ranges []records.ScanRange
	for i, r := range located {
		indexes[position{r.Partition, r.Offset}] = i
		if latest, exists := latestRange[r.Partition]; !exists || r.Offset-ranges[latest].To > maxBridgedGap {
			latestRange[r.Partition] = len(ranges)
			ranges = append(ranges, records.ScanRange{PartitionState: topic.Partitions[r.Partition], From: r.Offset})
		}
		ranges[latestRange[r.Partition]].To = r.Offset + 1
	}
	complete := make([]*records.ScannedRecord, len(located))
	err := s.stream(ctx, retrier, records.Stream{
		Ranges: ranges,
		Match: func(r *records.ScannedRecord) bool {
			_, isLocated := indexes[position{r.Partition, r.Offset}]
			return isLocated
		},
		Emit: func(records []*records.ScannedRecord) error {
			for _, r := range records {
				complete[indexes[position{r.Partition, r.Offset}]] = r
			}
			return nil
		},
	})
	if err != nil {
		return err
	}
	// Retention or compaction may have removed a record since it was located.
	return emit(slices.DeleteFunc(complete, func(r *records.ScannedRecord) bool { return r == nil }))
}
