package interbroker

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

const (
	// lagInterval is how long a measurement is reused, and lagTimeout how long it may take.
	lagInterval = 5 * time.Second
	lagTimeout  = 2 * time.Second
	// maxLagOffsets limits the committed offsets of one measurement.
	maxLagOffsets = 200_000
)

// TopicLag is the lag of one group in one topic.
type TopicLag struct {
	Group, Topic string
	Records      int64     // summed over the partitions
	Oldest       time.Time // the arrival of the oldest unread record; zero if there is none or it is unknown

	oldestAt group.Position // the position that Oldest belongs to
}

// Lags is one measurement. It must not be modified.
type Lags struct {
	Topics []TopicLag // furthest behind in time first
	// Unknown counts the committed offsets whose lag in records or in time could not be measured.
	Unknown int

	incomplete map[string]bool // the groups with an offset whose lag in records is unknown
}

// LagMonitor measures the lag of the groups that this broker coordinates, on demand and for their history. A measurement
// sends one request to each leader. It is safe for concurrent use.
type LagMonitor struct {
	broker    *lifecycle.Broker
	leaders   *lifecycle.Peers
	positions func(ctx context.Context, limit int) ([]group.Position, int)

	// measuring is full during a measurement, so that concurrent callers share it. It guards at and last. Unlike a
	// mutex, it lets a caller stop waiting.
	measuring chan struct{}
	at        time.Time
	last      Lags

	history lagHistory
}

// NewLagMonitor returns a monitor that reaches leaders on the given listener. positions is
// coordinator.Runtime.Positions.
func NewLagMonitor(
	b *lifecycle.Broker, listener string, positions func(ctx context.Context, limit int) ([]group.Position, int),
) *LagMonitor {
	return &LagMonitor{
		broker: b, leaders: lifecycle.NewPeers(b, listener, "stele-lag-monitor"), positions: positions,
		measuring: make(chan struct{}, 1),
	}
}

// Close closes the connections to the leaders.
func (m *LagMonitor) Close() { m.leaders.Close() }

// Lags returns a measurement that is at most lagInterval old. It blocks for up to lagTimeout. If ctx ends earlier,
// the result is incomplete.
func (m *LagMonitor) Lags(ctx context.Context) Lags {
	select {
	case m.measuring <- struct{}{}:
		defer func() { <-m.measuring }()
	case <-ctx.Done():
		return Lags{}
	}
	if time.Since(m.at) >= lagInterval {
		ctx, cancel := context.WithTimeout(ctx, lagTimeout)
		defer cancel()
		m.last, m.at = m.measure(ctx), time.Now()
	}
	return m.last
}

func (m *LagMonitor) measure(ctx context.Context) Lags {
	positions, omitted := m.positions(ctx, maxLagOffsets)
	image, queries := m.broker.Image(), map[int32]*extension.LagQuery{}
	queryOf := map[kafka.TopicPartition]*extension.LagQuery{}
	positions = slices.DeleteFunc(positions, func(c group.Position) bool {
		p, ok := image.Partition(c.Topic, c.Partition)
		if !ok {
			return true
		}
		if queries[p.Leader] == nil {
			queries[p.Leader] = &extension.LagQuery{}
		}
		queryOf[c.TopicPartition] = queries[p.Leader]
		queries[p.Leader].Add(c.TopicPartition, c.LagPosition)
		return false
	})
	var all sync.WaitGroup
	for leader, q := range queries {
		all.Go(func() {
			// A failure leaves lags unknown, which sumLags counts.
			_ = q.Run(func(req *kmsg.ListOffsetsRequest) (kmsg.Response, error) { return m.leaders.Do(ctx, leader, req, 0) })
		})
	}
	all.Wait()
	now := time.Now()
	lags := sumLags(positions, m.last, now, func(c group.Position) extension.Lag {
		return queryOf[c.TopicPartition].Lag(c.TopicPartition, c.LagPosition, now)
	})
	lags.Unknown += omitted
	return lags
}

// sumLags adds up the lags by group and topic. While a leader is unavailable, it keeps the arrival time of the previous
// measurement, so that the delay of a stuck group continues to grow.
func sumLags(positions []group.Position, previous Lags, now time.Time, lagOf func(group.Position) extension.Lag) (lags Lags) {
	remembered := map[group.Position]time.Time{}
	for _, t := range previous.Topics {
		if !t.Oldest.IsZero() {
			remembered[t.oldestAt] = t.Oldest
		}
	}
	index := map[[2]string]int{}
	lags.incomplete = map[string]bool{}
	for _, c := range positions {
		lag := lagOf(c)
		var oldest time.Time
		if lag.Delay < 0 {
			oldest = remembered[c]
		} else if lag.Records > 0 {
			oldest = now.Add(-lag.Delay)
		}
		if lag.Records < 0 || (lag.Records > 0 && oldest.IsZero()) {
			lags.Unknown++
		}
		if lag.Records < 0 {
			lags.incomplete[c.Group] = true
		}
		if lag.Records < 0 && oldest.IsZero() {
			continue
		}
		// Label values must be UTF-8, and two groups with the same labels would fail the scrape.
		key := [2]string{strings.ToValidUTF8(c.Group, "\uFFFD"), c.Topic}
		if _, ok := index[key]; !ok {
			index[key], lags.Topics = len(lags.Topics), append(lags.Topics, TopicLag{Group: key[0], Topic: c.Topic})
		}
		t := &lags.Topics[index[key]]
		t.Records += max(0, lag.Records)
		if !oldest.IsZero() && (t.Oldest.IsZero() || oldest.Before(t.Oldest)) {
			t.Oldest, t.oldestAt = oldest, c
		}
	}
	slices.SortFunc(lags.Topics, func(a, b TopicLag) int {
		return cmp.Or(cmp.Compare(b.Age(now), a.Age(now)), cmp.Compare(b.Records, a.Records),
			cmp.Compare(a.Group, b.Group), cmp.Compare(a.Topic, b.Topic))
	})
	return lags
}

// Age returns the delay, or 0 if there is none or it is unknown.
func (t TopicLag) Age(now time.Time) time.Duration {
	if t.Oldest.IsZero() {
		return 0
	}
	return max(0, now.Sub(t.Oldest))
}
