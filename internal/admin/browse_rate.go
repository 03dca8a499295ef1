package admin

import (
	"context"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// RatePoint is the mean number of records per second in the interval that ends at Time.
type RatePoint struct {
	Time      time.Time
	PerSecond float64
}

// WriteRates returns the rate at which records were written to the partitions in the window before now. It is derived
// from record timestamps and the time index, so it needs no stored history. With many active partitions it returns
// fewer points. missing names the leaders whose partitions are not counted.
func WriteRates(
	ctx context.Context, client *kgo.Client, partitions []PartitionState, now time.Time, window time.Duration,
) (points []RatePoint, missing error) {
	const maxPoints, minPoints, maxLookups = 60, 4, 20_000
	ends, missing := OffsetsAt(ctx, client, partitions, AtHighWatermark)
	active := slices.DeleteFunc(slices.Clone(partitions), func(p PartitionState) bool {
		return ends.Of(p.TopicPartition) <= 0
	})
	// since returns the number of records at or after t, and removes the partitions that have none from active.
	since := func(t time.Time) (records int64, err error) {
		offsets, err := OffsetsAt(ctx, client, active, t.UnixMilli())
		active = slices.DeleteFunc(active, func(p PartitionState) bool { return offsets.Of(p.TopicPartition) < 0 })
		for at, offset := range offsets {
			records += max(0, ends[at]-offset)
		}
		return records, err
	}
	from := now.Add(-window)
	remaining, err := since(from)
	count := min(maxPoints, max(minPoints, maxLookups/max(1, len(active))))
	step := window / time.Duration(count)
	for i := 1; i <= count && err == nil; i++ {
		var after int64
		until := from.Add(step * time.Duration(i))
		if after, err = since(until); err == nil {
			points = append(points, RatePoint{until, float64(max(0, remaining-after)) / step.Seconds()})
		}
		remaining = after
	}
	if err != nil {
		return points, err
	}
	return points, missing
}
