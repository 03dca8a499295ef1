package share

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// A Key identifies a share partition: one topic partition as seen by one share group.
type Key struct {
	Group     string     `json:"groupId"`
	TopicID   kafka.UUID `json:"topicId"`
	Partition int32      `json:"partition"`
}

// String returns the coordinator key, "group:topicId:partition". Its hash selects the coordinator, as in Kafka.
func (k Key) String() string {
	return k.Group + ":" + k.TopicID.String() + ":" + strconv.Itoa(int(k.Partition))
}

// ParseKey parses a coordinator key. The group id may contain colons. The error wraps ErrInvalidRequest.
func ParseKey(text string) (Key, error) {
	parts := strings.Split(text, ":")
	if n := len(parts); n >= 3 {
		group := strings.Join(parts[:n-2], ":")
		id, idErr := kafka.ParseUUID(parts[n-2])
		partition, err := strconv.ParseInt(parts[n-1], 10, 32)
		if strings.TrimSpace(group) != "" && idErr == nil && err == nil {
			return Key{group, id, int32(partition)}, nil
		}
	}
	return Key{}, fmt.Errorf("%w: a share coordinator key has the form group:topicId:partition", ErrInvalidRequest)
}

func (k Key) compare(o Key) int {
	return cmp.Or(strings.Compare(k.Group, o.Group), k.TopicID.Compare(o.TopicID),
		cmp.Compare(k.Partition, o.Partition))
}

// DeliveryState is the state of an offset, with the values of Kafka's protocol.
type DeliveryState int8

// The delivery states. Acquired is stored as Available, because locks do not outlive their leader.
const (
	Available DeliveryState = iota
	Acquired
	Acknowledged
	Archiving // waiting to be written to the dead letter queue (KIP-1191)
	Archived
)

func (s DeliveryState) String() string {
	if s < Available || s > Archived {
		return strconv.Itoa(int(s))
	}
	return [...]string{"available", "acquired", "acknowledged", "archiving", "archived"}[s]
}

func (s DeliveryState) complete() bool { return s == Acknowledged || s == Archived }

// A Range is the offsets from First to Last, inclusive, with the same delivery state and count.
type Range struct {
	First int64         `json:"firstOffset"`
	Last  int64         `json:"lastOffset"`
	State DeliveryState `json:"deliveryState"`
	Count int16         `json:"deliveryCount"`
}

// Len returns the number of offsets.
func (r Range) Len() int64 { return r.Last - r.First + 1 }

func (r Range) supersedes(o Range) bool {
	return r.Count > o.Count || (r.Count == o.Count && r.State > o.State)
}

// Unset is the value of a start offset, leader epoch or count that is not known.
const Unset = -1

// State is the durable state of a share partition, in the layout of Kafka's ShareSnapshotValue. It is immutable.
type State struct {
	SnapshotEpoch int32 `json:"snapshotEpoch"`
	StateEpoch    int32 `json:"stateEpoch"`  // group epoch of the last initialization
	LeaderEpoch   int32 `json:"leaderEpoch"` // of the last leader that read the state; Unset before that
	StartOffset   int64 `json:"startOffset"` // Unset until a leader applies share.auto.offset.reset
	// Complete counts the acknowledged and archived offsets from StartOffset on (KIP-1226).
	Complete  int32 `json:"deliveryCompleteCount" kafka:"tag=0,default=-1"`
	CreatedAt int64 `json:"createTimestamp"` // Unix ms
	WrittenAt int64 `json:"writeTimestamp"`  // Unix ms
	// Ranges are sorted and disjoint. Other offsets from StartOffset on have never been delivered.
	Ranges []Range `json:"stateBatches"`
	// Epochs is the end of the leader epoch history of the log that the offsets refer to. Kafka skips this field,
	// which is extension.TagShareSnapshotEpochs.
	Epochs []leaderepoch.Entry `json:"leaderEpochs,omitempty" kafka:"tag=32010"`
	// Owner is charged for the state. Kafka skips this field too, which is extension.TagOwner.
	Owner fair.Owner `json:"steleOwner,omitempty" kafka:"tag=32060"`
	// MirrorPeriod is extension.TagMirrorPeriod. It is set by a delivery or a reset.
	MirrorPeriod int32 `json:"steleMirrorPeriod,omitempty" kafka:"tag=32110"`
}

// end returns the offset after the last one that the state has information about.
func (s *State) end() int64 {
	if n := len(s.Ranges); n > 0 {
		return max(s.StartOffset, s.Ranges[n-1].Last+1)
	}
	return s.StartOffset
}

// narrowWindow is the number of offsets, from the start offset on, whose state a coordinator always has room for.
const narrowWindow = 16

// rangesAfterWindow counts the ranges that no change within the narrow window can have created.
func (s *State) rangesAfterWindow() int {
	n := len(s.Ranges)
	return n - sort.Search(n, func(i int) bool { return s.Ranges[i].First-narrowWindow > s.StartOffset })
}

// merge returns sorted, disjoint ranges without the offsets below start. base must be sorted and disjoint; changes may
// be in any order. Where ranges overlap, the higher delivery count wins, and then the higher state.
func merge(base, changes []Range, start int64) []Range {
	for {
		n := min(1, len(changes))
		for n < len(changes) && changes[n].First > changes[n-1].Last {
			n++
		}
		if base, changes = mergeSorted(base, changes[:n], start), changes[n:]; len(changes) == 0 {
			return base
		}
	}
}

func mergeSorted(a, b []Range, at int64) []Range {
	out := make([]Range, 0, len(a)+len(b))
	for {
		for len(a) > 0 && a[0].Last < max(at, a[0].First) {
			a = a[1:]
		}
		for len(b) > 0 && b[0].Last < max(at, b[0].First) {
			b = b[1:]
		}
		if len(a) == 0 || (len(b) > 0 && max(at, b[0].First) < max(at, a[0].First)) {
			a, b = b, a
		}
		if len(a) == 0 {
			return out
		}
		next := a[0]
		next.First = max(at, next.First)
		switch {
		case len(b) == 0:
		case b[0].First > next.First:
			next.Last = min(next.Last, b[0].First-1)
		case b[0].supersedes(next):
			next = Range{next.First, min(next.Last, b[0].Last), b[0].State, b[0].Count}
		default:
			next.Last = min(next.Last, b[0].Last)
		}
		if out, at = appendRange(out, next), next.Last+1; next.Last == math.MaxInt64 {
			return out
		}
	}
}

// appendRange appends r, or extends the last range if r continues it.
func appendRange(list []Range, r Range) []Range {
	if n := len(list) - 1; n >= 0 && list[n].Last+1 == r.First && list[n].State == r.State && list[n].Count == r.Count {
		list[n].Last = r.Last
		return list
	}
	return append(list, r)
}

// divergence returns the first offset that may hold another record in the log with the given leader epochs than in the
// log that the state refers to. It returns s.end() if there is none, or if the state has no history to compare.
func (s *State) divergence(log leaderepoch.Cache) int64 {
	end := s.end()
	if n := len(s.Epochs); n == 0 || s.Epochs[n-1].Epoch != s.LeaderEpoch {
		return end // a Kafka broker has led the partition since the history was stored
	}
	for _, e := range slices.Backward(s.Epochs) {
		found, foundEnd := log.EndOffsetFor(e.Epoch, math.MaxInt64)
		switch {
		case found < 0:
			return end
		case e.StartOffset >= end: // no delivered record has this epoch, but it may be the only one stored
			end = min(end, foundEnd)
			continue
		case found == e.Epoch:
			return min(end, foundEnd) // both logs have this epoch, so they agree below its end (P4)
		}
		end = min(e.StartOffset, foundEnd)
	}
	if earliest, ok := log.Earliest(); ok && end < s.end() {
		// The logs differ, and share no epoch that is still known: the log has only records from before the start of the
		// stored history. Any of them may be another than the one that the group has seen or skipped at its offset.
		return min(end, earliest.StartOffset)
	}
	return end
}

// truncate drops all information about the offsets from end on. s must be a private copy.
func (s *State) truncate(end int64) {
	var kept []Range
	complete := int64(0)
	for _, r := range s.Ranges {
		r.Last = min(r.Last, end-1)
		if r.First <= r.Last {
			if kept = append(kept, r); r.State.complete() {
				complete += r.Len()
			}
		}
	}
	s.StartOffset, s.Ranges, s.Complete = min(s.StartOffset, end), kept, int32(min(complete, math.MaxInt32))
}
