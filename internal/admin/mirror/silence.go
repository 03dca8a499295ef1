package mirror

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file judges whether the producers of a source have stopped, if the source cannot be made read-only. A topic that
// gets a record every five minutes is not at rest after ten quiet seconds.

const (
	// minSilence is how long the source's end offsets must stand still in any case. Timestamps come from the producers,
	// and need not be the times of their writes.
	minSilence = 10 * time.Second
	// A topic's history is searched for pauses from shortestPause to historySpan before its last write.
	shortestPause = 4 * time.Second
	historySpan   = 2 * time.Hour
	// pauseFactor is how many times its longest pause a topic must have been silent.
	pauseFactor = 2
	// atMaxTimestamp makes ListOffsets return the record with the highest timestamp (KIP-734).
	atMaxTimestamp = -3
)

// sourceWatch finds out for how long the end offsets of a source have stood still.
type sourceWatch struct {
	ends  map[kafka.UUID][]int64
	since time.Time // when ends was first seen
	// moved is the latest topic that was seen to grow.
	moved string
	// history is by topic. It is nil until it was read, and after a write.
	history map[string]writeHistory
}

func (w *sourceWatch) observe(topics []MirroredTopic, originals map[kafka.UUID]extension.SourceTopic, now time.Time) {
	ends := map[kafka.UUID][]int64{}
	for _, t := range topics {
		ends[t.ID] = originals[t.ID].Ends
		before, seen := w.ends[t.ID]
		if seen && slices.Equal(before, ends[t.ID]) {
			continue
		}
		w.since, w.history = now, nil
		// An end that was or is unknown, during an election, shows no write.
		if seen && !slices.Contains(before, -1) && !slices.Contains(ends[t.ID], -1) {
			w.moved = t.Topic
		}
	}
	w.ends = ends
}

// obstacle returns why the source has not been silent for the required time, or "".
func (w *sourceWatch) obstacle(required time.Duration, now time.Time) string {
	switch silence := now.Sub(w.since); {
	case silence >= required:
		return ""
	case w.moved != "":
		return fmt.Sprintf("the source still gets writes to topic %s, the last one %s ago; stop its producers", w.moved,
			humanize.Duration(silence))
	}
	return fmt.Sprintf("the source's end offsets have not yet stood still for %v", required)
}

// checkSilence adds the reasons to believe that the source still has producers.
func (p *promotion) checkSilence(ctx context.Context, c *MirrorComparison, originals map[kafka.UUID]extension.SourceTopic) {
	if len(p.pending) == 0 {
		return
	}
	w, now := &p.watch, time.Now()
	isFirstLook := w.ends == nil
	w.observe(p.pending, originals, now)
	c.SilenceMs = now.Sub(w.since).Milliseconds()
	obstacle := w.obstacle(cmp.Or(p.options.Silence, minSilence), now)
	if obstacle != "" {
		c.add(delaysPromotion, w.moved, "%s", obstacle)
	}
	// The history takes many requests. The first look reads it for a dry run, and to fail early.
	if needsHistory := p.options.Silence == 0 && (isFirstLook || obstacle == ""); !needsHistory {
		return
	}
	history := w.history
	if history == nil {
		var err error
		if history, err = readWriteHistory(ctx, p.client, p.pending); err != nil {
			c.add(delaysPromotion, "", "%v", err)
			return
		}
	}
	if hasCaughtUp := !slices.ContainsFunc(p.pending, func(t MirroredTopic) bool { return t.LagRecords != 0 }); hasCaughtUp {
		w.history = history
	}
	for _, t := range p.pending {
		h := history[t.Topic]
		if pauseFactor*h.longestPause <= minSilence {
			continue // the observed silence covers such pauses
		}
		// A timestamp can be in the future, but no write is later than the start of the observed silence.
		last := time.UnixMilli(min(h.last, w.since.UnixMilli()))
		atRest := last.Add(pauseFactor * h.longestPause)
		effect := delaysPromotion
		if atRest.After(p.deadline) {
			effect = preventsPromotion
		}
		if atRest.After(now) {
			c.add(effect, t.Topic, "topic %s was last written %s ago, and has had pauses of %s or more before, so a "+
				"producer may still run; if all its producers are stopped, pass --silence 10s", t.Topic,
				humanize.Duration(now.Sub(last)), humanize.Duration(h.longestPause))
		}
	}
}

// writeHistory is what the timestamps of a topic say about its producers.
type writeHistory struct {
	// last is the highest timestamp in Unix ms, or 0.
	last int64
	// longestPause is a lower bound on the longest recent time without a record in any partition.
	longestPause time.Duration
}

// readWriteHistory samples the history of mirrored topics. It looks up the next record after ever earlier times, each 1.5
// times as far from the last write. So of a pause of 60 s before that write, it finds at least 40 s.
func readWriteHistory(ctx context.Context, to kmsg.Requestor, topics []MirroredTopic) (map[string]writeHistory, error) {
	oldest, err := timestampsAt(ctx, to, eachPartition(topics, 0))
	if err != nil {
		return nil, err
	}
	newest, err := timestampsAt(ctx, to, eachPartition(topics, atMaxTimestamp))
	if err != nil {
		return nil, err
	}
	history := map[string]writeHistory{}
	for topic, timestamps := range newest {
		history[topic] = writeHistory{last: slices.Max(timestamps)}
	}
	for back := shortestPause; back <= historySpan; back += back / 2 {
		samples := admin.PartitionNumbers{}
		for _, t := range topics {
			sample := history[t.Topic].last - back.Milliseconds()
			// The time before a topic's first record is no pause of its producers.
			if len(oldest[t.Topic]) == 0 || sample <= slices.Min(oldest[t.Topic]) {
				continue
			}
			for id := range t.Partitions {
				samples[kafka.TopicPartition{Topic: t.Topic, Partition: id}] = sample
			}
		}
		if len(samples) == 0 {
			break
		}
		next, err := timestampsAt(ctx, to, samples)
		if err != nil {
			return nil, err
		}
		for topic, timestamps := range next {
			h := history[topic]
			pauseMs := min(slices.Min(timestamps), h.last) - samples[kafka.TopicPartition{Topic: topic}]
			h.longestPause = max(h.longestPause, time.Duration(pauseMs)*time.Millisecond)
			history[topic] = h
		}
	}
	return history, nil
}

// timestampsAt returns, by topic, the timestamp of each record that ListOffsets finds.
func timestampsAt(ctx context.Context, to kmsg.Requestor, timestamps admin.PartitionNumbers) (map[string][]int64, error) {
	resp, err := admin.NewListOffsets(timestamps).RequestWith(ctx, to)
	if err != nil {
		return nil, admin.WrapError("look up the recent writes", err)
	}
	found := map[string][]int64{}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return nil, admin.WrapError("look up the recent writes to topic "+t.Topic, err)
			}
			if p.Timestamp >= 0 {
				found[t.Topic] = append(found[t.Topic], p.Timestamp)
			}
		}
	}
	return found, nil
}
