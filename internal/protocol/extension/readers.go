package extension

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
)

// Retention by time waits for the declared readers of a topic (P21). docs/design/retention.md describes the design.

// HoldsRecords reports whether retention waits for the application in a topic, unless the topic opts out.
func (a *Application) HoldsRecords(topic string) bool {
	// The item * only grants access, so no group would ever count as the application's.
	hasGroups := slices.ContainsFunc(a.Groups, func(item string) bool { return item != "*" })
	return hasGroups && !a.TemporaryGroups && a.MayRead(topic) && a.CommitsIn(topic)
}

// HoldRecords reports whether any application does; see Application.HoldsRecords.
func (all Applications) HoldRecords(topic string) bool {
	return slices.ContainsFunc(all, func(a Application) bool { return a.HoldsRecords(topic) })
}

// ReaderWaitMs returns for how long retention waits, given a topic's retention.reader.wait.ms and retention.ms.
func ReaderWaitMs(setting, retentionMs int64) int64 {
	if setting < 0 {
		return max(retentionMs, 0)
	}
	return setting
}

// ReaderPositions is what one broker's coordinators know about the groups for which retention waits.
type ReaderPositions struct {
	// GroupShards and ShareShards have the partitions of __consumer_offsets and __share_group_state that Groups covers in full.
	GroupShards []int32          `json:"groupShards,omitempty"`
	ShareShards []int32          `json:"shareShards,omitempty"`
	Groups      []GroupPositions `json:"groups,omitempty"`
}

// GroupPositions is where a group is in one topic.
type GroupPositions struct {
	Group string `json:"group"`
	Topic string `json:"topic"`
	// Offsets has the committed offsets, or the start offsets of a share group, by partition. It is -1 or absent if there is none.
	Offsets map[int32]int64 `json:"offsets"`
}

// RetentionWait describes the records of one topic that are past retention.ms, and are kept for one reader.
type RetentionWait struct {
	Topic string `json:"topic"`
	// Application is empty while the positions of the readers are unknown. Group is empty if no group of the application has
	// begun to read the topic.
	Application string  `json:"application,omitempty"`
	Group       string  `json:"group,omitempty"`
	Partitions  []int32 `json:"partitions"` // sorted
	// Bytes is the size of the kept segments that the reader needs, in one replica.
	Bytes int64 `json:"bytes"`
	// LeftMs is the time until the first of them is deleted, and LimitMs the whole wait that the topic allows.
	LeftMs  int64 `json:"leftMs"`
	LimitMs int64 `json:"limitMs"`
	// EndsForSpace is set if LeftMs is a forecast of when a disk needs the space.
	EndsForSpace bool `json:"endsForSpace,omitempty"`
}

// Reader names the reader for a message, such as "application billing (group billing.eu)".
func (w RetentionWait) Reader() string {
	switch w.Group {
	case w.Application:
		if w.Application == "" {
			return "readers whose positions are unknown"
		}
		return "application " + w.Application
	case "":
		return "application " + w.Application + ", which has not begun to read"
	}
	return fmt.Sprintf("application %s (group %s)", w.Application, w.Group)
}

// Deadline says when the first of the records is deleted, such as "in 3d".
func (w RetentionWait) Deadline() string {
	text := "in " + humanize.Millis(w.LeftMs)
	if w.EndsForSpace {
		text += ", when a disk needs the space"
	}
	return text
}

// Describe says how much is kept, for whom and until when, as a clause.
func (w RetentionWait) Describe() string {
	return fmt.Sprintf("%s in %s are past retention.ms, and are kept for %s; deletion begins %s", humanize.Bytes(w.Bytes),
		humanize.Plural(len(w.Partitions), "partition"), w.Reader(), w.Deadline())
}

// MergeRetentionWaits returns one entry for each topic and reader, sorted by them.
func MergeRetentionWaits(waits []RetentionWait) (merged []RetentionWait) {
	compare := func(a, b RetentionWait) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Application, b.Application), cmp.Compare(a.Group, b.Group))
	}
	for _, w := range slices.SortedFunc(slices.Values(waits), compare) {
		if len(merged) == 0 || compare(merged[len(merged)-1], w) != 0 {
			w.Partitions = slices.Clone(w.Partitions)
			merged = append(merged, w)
			continue
		}
		sum := &merged[len(merged)-1]
		sum.Partitions = append(sum.Partitions, w.Partitions...)
		sum.Bytes += w.Bytes
		if w.LeftMs < sum.LeftMs {
			sum.LeftMs, sum.EndsForSpace = w.LeftMs, w.EndsForSpace
		}
	}
	for _, w := range merged {
		slices.Sort(w.Partitions)
	}
	return merged
}
