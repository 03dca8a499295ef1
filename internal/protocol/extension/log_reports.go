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

// SetLogReports adds reports, which may be empty, to the tags of a BrokerHeartbeat request or response.
func SetLogReports(tags *kmsg.Tags, reports []LogReport) {
	TagLogReports.Set(tags, schema.Append(nil, &logReportList{reports}, 0))
}

// LogReports returns what SetLogReports added; present is false if the sender added nothing. It fails if the field is
// malformed or has more than limit reports.
func LogReports(tags *kmsg.Tags, limit int) (reports []LogReport, present bool, err error) {
	value, present := TagLogReports.Lookup(tags)
	if !present {
		return nil, false, nil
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
