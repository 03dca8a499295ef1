package interbroker

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestHistorySumsTheTopicsOfAGroupAndNotesUnknownPartitions(t *testing.T) {
	t.Parallel()
	now := time.UnixMilli(1_000_000)
	lagOf := map[string]extension.Lag{
		"new": {Records: 2, Delay: time.Second}, "old": {Records: 5, Delay: time.Minute},
		"leaderless": {Records: -1, Delay: -1},
	}
	var commits []group.Position
	for topic := range lagOf {
		commits = append(commits, group.Position{Group: "g", TopicPartition: kafka.TopicPartition{Topic: topic}})
	}
	var h lagHistory
	h.add(now, sumLags(commits, Lags{}, now, func(c group.Position) extension.Lag { return lagOf[c.Topic] }))

	points, topics := h.of("g")
	want := []extension.LagPoint{{Time: now.UnixMilli(), Records: 7, Seconds: 60, Incomplete: true}}
	if !slices.Equal(points, want) || !slices.Equal(topics, []string{"new", "old"}) {
		t.Errorf("got %+v of topics %v, want %+v of new and old", points, topics, want)
	}
}

func TestHistoryForgetsOldPoints(t *testing.T) {
	t.Parallel()
	var h lagHistory
	now := time.Unix(0, 0)
	for range 2 * historyLength / sampleInterval {
		now = now.Add(sampleInterval)
		h.add(now, Lags{Topics: []TopicLag{{Group: "g", Topic: "t"}}})
	}
	if points, _ := h.of("g"); points[0].Time != now.Add(-historyLength).UnixMilli() {
		t.Errorf("the oldest point is at %d, want it %s before %d", points[0].Time, historyLength, now.UnixMilli())
	}
	h.add(now.Add(historyLength+time.Second), Lags{})
	if len(h.groups) != 0 {
		t.Errorf("%d groups are kept without recent samples, want none", len(h.groups))
	}
}

func TestHistoryKeepsTheGroupsThatHadTheMostLag(t *testing.T) {
	t.Parallel()
	var h lagHistory
	now := time.Unix(0, 0)
	// sample measures the given groups, and a thousand with little lag that are new each time.
	sample := func(after time.Duration, lags ...TopicLag) {
		now = now.Add(after)
		for i := range 1000 {
			lags = append(lags, TopicLag{Group: fmt.Sprint("flood-", now.Unix(), "-", i), Topic: "t", Records: 1})
		}
		h.add(now, Lags{Topics: lags})
		size := 0
		for _, g := range h.groups {
			size += g.size()
		}
		if size > historyBytes {
			t.Fatalf("%d groups take %d bytes, want at most %d", len(h.groups), size, historyBytes)
		}
	}
	sample(0, TopicLag{Group: "recovered", Records: 900}, TopicLag{Group: "deleted", Records: 900})
	sample(sampleInterval, TopicLag{Group: "recovered"}, TopicLag{Group: "late", Records: 2}, TopicLag{Group: "idle"})
	sample(abandonedAfter, TopicLag{Group: "recovered"}, TopicLag{Group: "late", Records: 2}, TopicLag{Group: "idle"})
	for id, want := range map[string]int{"recovered": 3, "late": 2, "deleted": 0, "idle": 0} {
		if points, _ := h.of(id); len(points) != want {
			t.Errorf("group %s has %d points, want %d", id, len(points), want)
		}
	}
}
