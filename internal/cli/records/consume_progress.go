package records

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin"
)

const (
	// endLookupTimeout is how long unavailable partitions may delay the reading of the others.
	endLookupTimeout = 2 * time.Second
	// leaderTimeout is how long --stop-at-end waits for a partition that is unavailable from the start. It covers a
	// broker's session timeout and the election that follows.
	leaderTimeout = 12 * time.Second
)

// errIncomplete means that --stop-at-end has left out partitions or records.
var errIncomplete = errors.New("the output is incomplete")

// progress knows where --stop-at-end stops in each partition, and whether the consumer has got there.
type progress struct {
	bounded bool // --stop-at-end is set
	began   time.Time

	// Only the polling goroutine uses these. They follow the rebalance callbacks, because the consumer's own assignment
	// is empty in the middle of a rebalance, which would look like the end.
	assigned map[consumer.TopicPartition]bool
	settled  bool // an assignment has been received, and nothing was revoked or lost since
	lostSome bool // a partition has been revoked or lost at some time
	// printedFrom has the offset from which each partition was printed without a move.
	printedFrom map[consumer.TopicPartition]int64
	// truncated has the partitions whose end has gone back since the command started.
	truncated []consumer.TopicPartition

	mu          sync.Mutex
	ends        map[consumer.TopicPartition]int64
	unavailable map[consumer.TopicPartition]bool // their ends are still being looked up
}

func newProgress(bounded bool) *progress {
	return &progress{
		bounded: bounded, began: time.Now(), assigned: map[consumer.TopicPartition]bool{},
		printedFrom: map[consumer.TopicPartition]int64{},
		ends:        map[consumer.TopicPartition]int64{}, unavailable: map[consumer.TopicPartition]bool{},
	}
}

// gain is the consumer's OnAssigned callback.
func (p *progress) gain(_ context.Context, partitions []consumer.TopicPartition) {
	for _, tp := range partitions {
		p.assigned[tp] = true
	}
	p.settled = true
}

// lose is the consumer's OnRevoked and OnLost callback.
func (p *progress) lose(_ context.Context, partitions []consumer.TopicPartition) {
	for _, tp := range partitions {
		delete(p.assigned, tp)
		p.lostSome = true
	}
	p.settled = false
}

// lookUpEnds records the end offsets that it finds within endLookupTimeout. It returns the other partitions, and why.
func (p *progress) lookUpEnds(
	ctx context.Context, c *consumer.Consumer, partitions []consumer.TopicPartition,
) (missing []consumer.TopicPartition, err error) {
	ctx, cancel := context.WithTimeout(ctx, endLookupTimeout)
	defer cancel()
	found, err := c.EndOffsets(ctx, partitions...)
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, tp := range partitions {
		if end, ok := found[tp]; ok {
			p.ends[tp] = end.Offset
			delete(p.unavailable, tp)
		} else {
			p.unavailable[tp] = true
			missing = append(missing, tp)
		}
	}
	return missing, err
}

// awaitEnds repeats lookUpEnds until it has found all ends or ctx is done. Poll reports the causes of failures.
func (p *progress) awaitEnds(ctx context.Context, c *consumer.Consumer, missing []consumer.TopicPartition) {
	for range admin.Attempts(ctx, admin.NoTimeout) {
		if len(missing) == 0 {
			return
		}
		missing, _ = p.lookUpEnds(ctx, c, missing)
	}
}

// lowerTruncatedEnds looks up the end offsets again. After an unclean election, a log may never reach its former end.
func (p *progress) lowerTruncatedEnds(ctx context.Context, c *consumer.Consumer) {
	ctx, cancel := context.WithTimeout(ctx, endLookupTimeout)
	defer cancel()
	found, _ := c.EndOffsets(ctx, c.Assignment()...) // Poll reports the partitions that are unavailable
	p.mu.Lock()
	defer p.mu.Unlock()
	for tp, end := range found {
		if end.Offset < p.ends[tp] {
			p.ends[tp] = end.Offset
			p.truncated = append(p.truncated, tp)
		}
	}
}

// end returns where a partition ended when the command started, or when it became available. For a partition that was
// added since, that is 0.
func (p *progress) end(tp consumer.TopicPartition) (offset int64, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ends[tp], !p.unavailable[tp]
}

func (p *progress) furthestEnd() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Max(append(slices.Collect(maps.Values(p.ends)), 0))
}

// wants reports whether a record is to be printed.
func (p *progress) wants(r *consumer.Record) bool {
	if !p.bounded {
		return true
	}
	end, known := p.end(r.TopicPartition())
	return !known || r.Offset < end
}

// done reports whether --stop-at-end is set and nothing is left to read. The error names the partitions that it has
// given up on.
func (p *progress) done(c *consumer.Consumer) (bool, error) {
	if !p.bounded || !p.settled {
		return false, nil
	}
	var unread []string
	for tp := range p.assigned {
		end, known := p.end(tp)
		if !known {
			unread = append(unread, tp.String())
		} else if at, err := currentPosition(c, tp); err != nil || at.Offset < end {
			return false, nil
		}
	}
	if len(unread) == 0 && len(p.truncated) > 0 {
		return true, fmt.Errorf("%w: the last records of %s were lost while it was read; `stele events` tells why",
			errIncomplete, namePartitions(p.truncated))
	}
	if len(unread) == 0 {
		return true, nil
	}
	slices.Sort(unread)
	return time.Since(p.began) >= leaderTimeout, fmt.Errorf(
		"%w: no leader responded for %s; `stele doctor` tells why", errIncomplete, strings.Join(unread, ", "))
}

// currentPosition returns a partition's position without waiting. It fails while the position is being looked up.
func currentPosition(c *consumer.Consumer, tp consumer.TopicPartition) (consumer.Position, error) {
	now, cancel := context.WithCancel(context.Background())
	cancel()
	return c.Position(now, tp)
}
