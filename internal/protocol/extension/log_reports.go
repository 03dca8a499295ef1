package extension

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// LogReport describes a replica of a partition without a leader. Package election gives the meaning of its fields. It is
// a schema of package schema, so a new field must be a tagged one.
type LogReport struct {
	TopicID       kafka.UUID
	Partition     int32
	LeaderEpoch   int32
	Broker        int32
	State         int8
	Required      bool
	LastEpoch     int32
	EndOffset     int64
	HighWatermark int64
	// Earlier has the leader epochs that precede LastEpoch, the latest first.
	Earlier []EpochEnd
	// SyncedBy is a broker epoch. Those are positive, so the field is absent if there is none.
	SyncedBy int64 `kafka:"tag=0"`
}

// EpochEnd is a leader epoch and the offset after its last record.
type EpochEnd struct {
	Epoch     int32
	EndOffset int64
}

type logReportList struct{ Reports []LogReport }

// SetLogReports adds reports, which may be empty, to the tags of a BrokerHeartbeat request or response, in the encoding
// of the version that the receiver has announced.
func SetLogReports(tags *kmsg.Tags, reports []LogReport, receiver Version) {
	if receiver < ExtensibleLogReports {
		setFixedLogReports(tags, reports)
		return
	}
	// An older controller may have become active since the announcement. Without the old field it would take this broker
	// for one of Apache Kafka, which never reports, and could elect a leader without waiting for its logs.
	setFixedLogReports(tags, nil)
	if len(reports) > 0 {
		TagLogReports.Set(tags, schema.Append(nil, &logReportList{reports}, 0))
	}
}

// LogReports returns what SetLogReports added, in either encoding; present is false if the sender added nothing. It fails
// if the field is malformed or has more than limit reports.
func LogReports(tags *kmsg.Tags, limit int) (reports []LogReport, present bool, err error) {
	value, isExtensible := TagLogReports.Lookup(tags)
	if !isExtensible {
		return fixedLogReports(tags, limit)
	}
	// The count is checked first, because decoding allocates the whole list.
	countPlusOne, _ := binary.Uvarint(value)
	if countPlusOne > 0 && countPlusOne-1 > uint64(limit) {
		return nil, true, fmt.Errorf("%d log reports are more than the limit of %d", countPlusOne-1, limit)
	}
	var list logReportList
	if _, err := schema.Decode(value, &list, 0); err != nil {
		return nil, true, fmt.Errorf("log reports: %w", err)
	}
	return list.Reports, true, nil
}

// The layout of TagFixedLogReports and TagFixedEarlierEpochs.
type (
	fixedLogReport struct {
		TopicID                        kafka.UUID
		Partition, LeaderEpoch, Broker int32
		State                          int8
		Required                       bool
		LastEpoch                      int32
		EndOffset, HighWatermark       int64
	}
	// fixedEarlierEpochs is padded with zero elements.
	fixedEarlierEpochs [4]EpochEnd
)

func setFixedLogReports(tags *kmsg.Tags, reports []LogReport) {
	logs := make([]fixedLogReport, len(reports))
	epochs := make([]fixedEarlierEpochs, len(reports))
	for i, r := range reports {
		logs[i] = fixedLogReport{
			r.TopicID, r.Partition, r.LeaderEpoch, r.Broker, r.State, r.Required, r.LastEpoch, r.EndOffset,
			r.HighWatermark,
		}
		copy(epochs[i][:], r.Earlier)
	}
	value, _ := binary.Append([]byte{}, binary.BigEndian, logs) // cannot fail: all fields have a fixed size
	TagFixedLogReports.Set(tags, value)
	if len(reports) > 0 {
		value, _ = binary.Append(nil, binary.BigEndian, epochs)
		TagFixedEarlierEpochs.Set(tags, value)
	}
}

func fixedLogReports(tags *kmsg.Tags, limit int) (reports []LogReport, present bool, err error) {
	value, present := TagFixedLogReports.Lookup(tags)
	if len(value) == 0 {
		return nil, present, nil
	}
	size := binary.Size(fixedLogReport{})
	count := len(value) / size
	if len(value)%size != 0 || count > limit {
		return nil, true, fmt.Errorf("%d bytes of log reports are not up to %d reports of %d bytes", len(value), limit,
			size)
	}
	logs := make([]fixedLogReport, count)
	if _, err := binary.Decode(value, binary.BigEndian, logs); err != nil {
		return nil, true, err
	}
	// A sender of the initial version has no such field.
	epochs := make([]fixedEarlierEpochs, count)
	if earlier := TagFixedEarlierEpochs.Get(tags); earlier != nil {
		if _, err := binary.Decode(earlier, binary.BigEndian, epochs); err != nil {
			return nil, true, fmt.Errorf("the leader epochs of %d log reports: %w", count, err)
		}
	}
	for i, l := range logs {
		reports = append(reports, LogReport{
			TopicID: l.TopicID, Partition: l.Partition, LeaderEpoch: l.LeaderEpoch, Broker: l.Broker, State: l.State,
			Required: l.Required, LastEpoch: l.LastEpoch, EndOffset: l.EndOffset, HighWatermark: l.HighWatermark,
			Earlier: WithoutPadding(epochs[i][:]),
		})
	}
	return reports, true, nil
}

// WithoutPadding returns epochs without its trailing zero elements, or nil if none is left.
func WithoutPadding(epochs []EpochEnd) []EpochEnd {
	for ; len(epochs) > 0; epochs = epochs[:len(epochs)-1] {
		if epochs[len(epochs)-1] != (EpochEnd{}) {
			return epochs
		}
	}
	return nil
}
