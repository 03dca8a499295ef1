package extension

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// A log that has lost its end continues after a gap, so that no offset is used twice (P20). This file has the size of that
// gap. docs/design/gaps.md describes the design.

const (
	// MinGap is the smallest number of offsets in a gap.
	MinGap = 100_000
	// maxGapEstimate keeps a wrong clock from using up the offsets of a partition.
	maxGapEstimate = 1 << 40
	// gapMargin is by how much the writes in an unknown period may have exceeded the known ones.
	gapMargin = 10
	// maxExtrapolation is by how much the unknown period may count as longer than the known ones. Otherwise a topic that was filled
	// within a minute last year would get the gap of a year at that rate.
	maxExtrapolation = 100
	// minUnknownPeriod allows for the age of the latest knowledge about a log.
	minUnknownPeriod = time.Minute
)

// WritePeriod is the number of offsets by which a log has grown within a period.
type WritePeriod struct {
	Length  time.Duration
	Offsets int64
	// HasElection is set if a leader epoch has begun within the period.
	HasElection bool
}

// EstimateGap returns how many offsets a log may have used in a period about which nothing is known. It is at least MinGap.
// history has consecutive periods before the unknown one, oldest first.
//
// The result is ten times the most that the log has grown in any period as long as the unknown one. If a log has got 3,000
// records in its busiest minute and 50,000 in its busiest hour, the gap is 100,000 after a minute and 500,000 after an hour.
func EstimateGap(history []WritePeriod, unknown time.Duration) int64 {
	unknown = max(unknown, minUnknownPeriod)
	// An earlier gap is no sign of traffic. If it counted, each gap would be ten times as wide as the one before.
	history = slices.DeleteFunc(slices.Clone(history), func(p WritePeriod) bool {
		return p.Length <= 0 || (p.HasElection && p.Offsets >= MinGap)
	})
	most := 0.0
	for first := range history {
		offsets, covered := growthWithin(history[first:], unknown)
		if isAllHistory := first == 0 && covered < unknown; isAllHistory {
			offsets *= min(float64(unknown)/float64(covered), maxExtrapolation)
		}
		most = max(most, offsets)
	}
	return int64(min(max(gapMargin*most, MinGap), maxGapEstimate))
}

// growthWithin returns the offsets that were written in the first part of history, and the length of that part, which is at most
// window.
func growthWithin(history []WritePeriod, window time.Duration) (offsets float64, covered time.Duration) {
	for _, p := range history {
		part := min(p.Length, window-covered)
		offsets += float64(p.Offsets) * float64(part) / float64(p.Length)
		covered += part
	}
	return offsets, covered
}

// StateAdvice tells the operator which applications must discard their local state, because the topics have lost their
// ends. It returns "" if no declared application keeps such state.
//
// Kafka Streams notices lost records by OFFSET_OUT_OF_RANGE at the offset in its state directory. That offset is valid in a gap.
func (all Applications) StateAdvice(topics []string) string {
	var names []string
	for i := range all {
		if a := &all[i]; a.Kind == KindStreams && slices.ContainsFunc(topics, a.MayRead) {
			names = append(names, a.Name)
		}
	}
	if len(names) == 0 {
		return ""
	}
	return fmt.Sprintf("stop every instance of %s and delete its state directory (state.dir), which may include the results "+
		"of records that are gone", strings.Join(names, ", "))
}

// OffsetRange is the offsets [From, To).
type OffsetRange struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}
