package cli

import (
	"context"
	"slices"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/kafka"
)

// progress tracks the offset range to consume in each partition. Only the polling goroutine uses it.
type progress struct {
	bounded bool
	limits  map[kafka.TopicPartition]limit
	joined  bool // an assignment has been received
}

// limit is the offset range [first, end) to consume. first applies only without a committed offset.
type limit struct{ first, end int64 }

func newProgress(bounded bool) *progress {
	return &progress{bounded: bounded, limits: map[kafka.TopicPartition]limit{}}
}

// bounds records a partition's offset range.
func (p *progress) bounds(at kafka.TopicPartition, first, end int64) {
	p.limits[at] = limit{first, end}
}

// begin assigns the partitions to a consumer without a group, and seeks to their first offsets.
func (p *progress) begin(c *consumer.Consumer) error {
	var chosen []consumer.TopicPartition
	for at, l := range p.limits {
		if !p.bounded || l.first < l.end {
			chosen = append(chosen, consumer.TopicPartition(at))
		}
	}
	slices.SortFunc(chosen, func(a, b consumer.TopicPartition) int { return int(a.Partition - b.Partition) })
	if err := c.Assign(chosen...); err != nil {
		return err
	}
	for _, tp := range chosen {
		if err := c.Seek(tp, consumer.Position{Offset: p.limits[kafka.TopicPartition(tp)].first}); err != nil {
			return err
		}
	}
	p.joined = true
	return nil
}

// assigned is the consumer's OnAssigned callback.
func (p *progress) assigned(context.Context, []consumer.TopicPartition) { p.joined = true }

// wants reports whether a record is within the range to print.
func (p *progress) wants(r *consumer.Record) bool {
	return !p.bounded || r.Offset < p.limits[kafka.TopicPartition(r.TopicPartition())].end
}

// done reports whether --stop-at-end is set and every assigned partition has a known position at or past its end.
func (p *progress) done(ctx context.Context, c *consumer.Consumer) bool {
	if !p.bounded || !p.joined {
		return false
	}
	now, cancel := context.WithCancel(ctx)
	cancel()
	for _, tp := range c.Assignment() {
		if at, err := c.Position(now, tp); err != nil || at.Offset < p.limits[kafka.TopicPartition(tp)].end {
			return false
		}
	}
	return true
}
