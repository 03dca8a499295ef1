package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/candidate"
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
)

// RecoveryField returns the value of TagRecovery, or nil.
func RecoveryField(tags *kmsg.Tags) []byte { return taggedField(tags, TagRecovery) }

// SetLogReports adds reports, which may be empty, to the tags of a heartbeat request or response.
func SetLogReports(tags *kmsg.Tags, reports []candidate.Report) {
	field, _ := binary.Append([]byte{}, binary.BigEndian, reports) // cannot fail: all fields have a fixed size
	tags.Set(tagLogReports, field)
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
	size := binary.Size(candidate.Report{})
	if len(field)%size != 0 || len(field)/size > limit {
		return nil, true, fmt.Errorf("%d bytes of log reports are not up to %d reports of %d bytes", len(field), limit,
			size)
	}
	reports = make([]candidate.Report, len(field)/size)
	_, err = binary.Decode(field, binary.BigEndian, reports)
	return reports, true, err
}
