package interbroker

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const (
	// sampleInterval is the time between two points of a group's history, and historyLength the age of its oldest.
	sampleInterval = 20 * time.Second
	historyLength  = 3 * time.Hour
	// historyBytes bounds the memory of all groups' histories. It has room for about 400 groups.
	historyBytes = 8 << 20
	// abandonedAfter is the time without a sample after which a group was probably deleted, or has another coordinator.
	abandonedAfter = 5 * time.Minute
)

// KeepHistory samples the lag for History until ctx ends. While the broker coordinates no committed offsets, it sends no
// request and keeps nothing.
func (m *LagMonitor) KeepHistory(ctx context.Context) {
	for range chans.Ticks(ctx, sampleInterval) {
		lags := m.Lags(ctx)
		m.history.add(time.Now(), lags)
	}
}

// History returns the samples of a group's lag in the last three hours, oldest first, and all topics that they include.
// Both are empty if this broker has not coordinated the group, or if too many other groups had more lag.
func (m *LagMonitor) History(group string) (points []extension.LagPoint, topics []string) {
	return m.history.of(group)
}

// lagHistory has the samples of the groups with the most lag, in at most historyBytes. The zero value is empty.
type lagHistory struct {
	mu     sync.Mutex // a leaf
	groups map[string]*groupHistory
}

// groupHistory has at least one point.
type groupHistory struct {
	group  string
	topics map[string]bool
	points []extension.LagPoint // oldest first
}

func (h *lagHistory) of(group string) (points []extension.LagPoint, topics []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.groups[group]
	if g == nil {
		return nil, nil
	}
	return slices.Clone(g.points), slices.Sorted(maps.Keys(g.topics))
}

// add adds one point to each group of a measurement.
func (h *lagHistory) add(now time.Time, lags Lags) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.groups == nil {
		h.groups = map[string]*groupHistory{}
	}
	sums := map[*groupHistory]extension.LagPoint{}
	for _, t := range lags.Topics {
		g := h.groups[t.Group]
		if g == nil {
			g = &groupHistory{group: t.Group, topics: map[string]bool{}}
			h.groups[t.Group] = g
		}
		g.topics[t.Topic] = true
		sum := sums[g]
		sum.Records += t.Records
		// Producers choose the timestamps, so an age can be of any size.
		sum.Seconds = max(sum.Seconds, int32(min(t.Age(now)/time.Second, math.MaxInt32)))
		sums[g] = sum
	}
	for g, sum := range sums {
		sum.Time = now.UnixMilli()
		sum.Incomplete = lags.incomplete[g.group]
		g.points = append(g.points, sum)
	}
	h.expire(now)
	h.shrink(now)
}

func (h *lagHistory) expire(now time.Time) {
	oldest := now.Add(-historyLength).UnixMilli()
	for id, g := range h.groups {
		g.points = slices.DeleteFunc(g.points, func(p extension.LagPoint) bool { return p.Time < oldest })
		if len(g.points) == 0 {
			delete(h.groups, id)
		}
	}
}

// shrink keeps the groups of the highest rank that fit into historyBytes.
func (h *lagHistory) shrink(now time.Time) {
	ranks := map[*groupHistory]int64{}
	for _, g := range h.groups {
		ranks[g] = g.rank(now)
	}
	// Among equals the longer history stays. Otherwise groups without lag would keep replacing each other.
	ranked := slices.SortedFunc(maps.Keys(ranks), func(a, b *groupHistory) int {
		return cmp.Or(cmp.Compare(ranks[b], ranks[a]), cmp.Compare(len(b.points), len(a.points)), cmp.Compare(a.group, b.group))
	})
	h.groups = map[string]*groupHistory{} // a map that has held all groups would keep its size
	room := historyBytes
	for _, g := range ranked {
		if size := g.size(); size <= room {
			h.groups[g.group] = g
			room -= size
		}
	}
}

// rank is the highest lag in the history and not the latest, because a group that has just caught up is one whose past
// an operator wants to see.
func (g *groupHistory) rank(now time.Time) (peak int64) {
	latest := time.UnixMilli(g.points[len(g.points)-1].Time)
	if now.Sub(latest) > abandonedAfter {
		return -1
	}
	for _, p := range g.points {
		peak = max(peak, p.Records)
	}
	return peak
}

// size estimates the memory of the history once it is full, in bytes, so that growing never costs a group its place.
func (g *groupHistory) size() int {
	const perPoint, perTopic = 24, 48
	const points = int(historyLength/sampleInterval) * 3 / 2 // append allocates ahead
	size := len(g.group) + points*perPoint
	for topic := range g.topics {
		size += perTopic + len(topic)
	}
	return size
}
