package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
)

// Stele's tagged fields (KIP-482) for partitions without a leader. Apache Kafka ignores them.
const (
	// tagLogReports holds candidate.Report values, with fixed-size big-endian fields. A BrokerHeartbeat request has the
	// broker's own logs; an empty field shows that the broker can report. The response has all replicas of those
	// partitions that still have no leader.
	tagLogReports = 32010
	// TagRecovery holds a topic name in a DescribeCluster request. The response has a JSON object that maps the
	// topic's leaderless partitions to their candidate.Status.
	TagRecovery = 32011
	// tagEarlierEpochs has the candidate.EarlierEpochs of each report in tagLogReports. It is a field of its own because
	// earlier releases neither send nor accept it there.
	tagEarlierEpochs = 32012
)

// logReport is an element of tagLogReports.
type logReport struct {
	Partition                kafka.TopicIDPartition
	LeaderEpoch, Broker      int32
	State                    candidate.State
	Required                 bool
	LastEpoch                int32
	EndOffset, HighWatermark int64
}

// RecoveryField returns the value of TagRecovery, or nil.
func RecoveryField(tags *kmsg.Tags) []byte { return taggedField(tags, TagRecovery) }

// SetLogReports adds reports, which may be empty, to the tags of a heartbeat request or response.
func SetLogReports(tags *kmsg.Tags, reports []candidate.Report) {
	logs, epochs := make([]logReport, len(reports)), make([]candidate.EarlierEpochs, len(reports))
	for i, r := range reports {
		logs[i] = logReport{
			r.Partition, r.LeaderEpoch, r.Broker, r.State, r.Required, r.LastEpoch, r.EndOffset, r.HighWatermark,
		}
		epochs[i] = r.Earlier
	}
	field, _ := binary.Append([]byte{}, binary.BigEndian, logs) // cannot fail: all fields have a fixed size
	tags.Set(tagLogReports, field)
	if len(reports) > 0 {
		field, _ = binary.Append(nil, binary.BigEndian, epochs)
		tags.Set(tagEarlierEpochs, field)
	}
}

// LogReports returns what SetLogReports added; present is false if the sender added nothing. It fails if the field is
// malformed or has more than limit reports.
func LogReports(tags *kmsg.Tags, limit int) (reports []candidate.Report, present bool, err error) {
	var field []byte
	tags.Each(func(tag uint32, value []byte) {
		if tag == tagLogReports {
			field, present = value, true
		}
	})
	if len(field) == 0 {
		return nil, present, nil
	}
	size := binary.Size(logReport{})
	if len(field)%size != 0 || len(field)/size > limit {
		return nil, true, fmt.Errorf("%d bytes of log reports are not up to %d reports of %d bytes", len(field), limit,
			size)
	}
	logs, epochs := make([]logReport, len(field)/size), make([]candidate.EarlierEpochs, len(field)/size)
	if _, err := binary.Decode(field, binary.BigEndian, logs); err != nil {
		return nil, true, err
	}
	if earlier := taggedField(tags, tagEarlierEpochs); earlier != nil {
		if _, err := binary.Decode(earlier, binary.BigEndian, epochs); err != nil {
			return nil, true, fmt.Errorf("the leader epochs of %d log reports: %w", len(logs), err)
		}
	}
	for i, l := range logs {
		reports = append(reports, candidate.Report{Partition: l.Partition, LeaderEpoch: l.LeaderEpoch, Log: candidate.Log{
			Broker: l.Broker, State: l.State, Required: l.Required, LastEpoch: l.LastEpoch, EndOffset: l.EndOffset,
			HighWatermark: l.HighWatermark, Earlier: epochs[i],
		}})
	}
	return reports, true, nil
}
