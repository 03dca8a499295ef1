package consumer

import (
	"cmp"
	"fmt"
	"strconv"
)

// Optional is a value that may be unknown. The zero value is unknown. Values are compared with ==.
type Optional[T comparable] struct {
	value T
	known bool
}

// Known returns an Optional that holds value.
func Known[T comparable](value T) Optional[T] { return Optional[T]{value: value, known: true} }

// Get returns the value and whether it is known.
func (o Optional[T]) Get() (value T, known bool) { return o.value, o.known }

// String returns the formatted value, or "unknown".
func (o Optional[T]) String() string {
	if !o.known {
		return "unknown"
	}
	return fmt.Sprint(o.value)
}

// toWire returns the value, or -1 if it is unknown.
func toWire[T int32 | int64](o Optional[T]) T {
	if !o.known {
		return -1
	}
	return o.value
}

// fromWire converts a protocol value, treating any negative one as unknown.
func fromWire[T int32 | int64](v T) Optional[T] {
	if v < 0 {
		return Optional[T]{}
	}
	return Known(v)
}

// Epoch is a leader epoch, which may be unknown.
type Epoch = Optional[int32]

// Offset is an offset that may be unknown.
type Offset = Optional[int64]

// TopicPartition identifies a partition by topic name and index.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// String returns the partition in the form "orders-0".
func (tp TopicPartition) String() string {
	return tp.Topic + "-" + strconv.Itoa(int(tp.Partition))
}

func compareTopicPartitions(a, b TopicPartition) int {
	if c := cmp.Compare(a.Topic, b.Topic); c != 0 {
		return c
	}
	return cmp.Compare(a.Partition, b.Partition)
}

// Position is an offset in a partition, with the leader epoch needed to detect truncation below it (KIP-320).
type Position struct {
	Offset int64 // offset of the next record; not negative
	// Epoch is the leader epoch of the last record before Offset. If it is unknown, the position cannot be validated.
	Epoch Epoch
}

// String returns "offset@epoch", or only the offset if the epoch is unknown.
func (p Position) String() string {
	if e, ok := p.Epoch.Get(); ok {
		return fmt.Sprintf("%d@%d", p.Offset, e)
	}
	return strconv.FormatInt(p.Offset, 10)
}
