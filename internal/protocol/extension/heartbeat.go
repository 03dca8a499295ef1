package extension

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
)

// The limits of a HeartbeatReport.
const (
	// MaxLogReports is the most logs in one report. A broker with more sends several heartbeats.
	MaxLogReports = 1000
	// MaxSilentBrokers limits the silent brokers in one heartbeat. It is the number of neighbors that a broker has.
	MaxSilentBrokers = 2
	// maxHeartbeatBytes bounds a report before it is decoded. A log takes up to 114 bytes, and a replica's load 46.
	maxHeartbeatBytes = 512 << 10
)

// HeartbeatReport is all that a broker adds to a BrokerHeartbeat request, in TagHeartbeat. It is a schema of package
// schema, so a new field must be a tagged one.
//
// Every heartbeat has a report, if only an empty one. The controller would otherwise take the broker for Apache Kafka,
// and could elect a leader without waiting for the broker's logs.
type HeartbeatReport struct {
	// FullDirectories has the IDs of the log directories that are down to the disk reserve.
	FullDirectories [][16]byte
	// StalledDisk is set if a log directory has stalled or is very slow.
	StalledDisk bool
	Silent      []SilentBroker
	// Logs has the broker's own replicas of partitions without a leader.
	Logs []LogReport
	// Load is nil between two samples.
	Load *LoadReport
}

// HeartbeatReportOf returns the report in req; present is false if there is none. It fails if the report is malformed
// or exceeds a limit.
func HeartbeatReportOf(req *kmsg.BrokerHeartbeatRequest) (report HeartbeatReport, present bool, err error) {
	value, present := TagHeartbeat.Lookup(&req.UnknownTags)
	switch {
	case !present:
	case len(value) > maxHeartbeatBytes:
		err = fmt.Errorf("the heartbeat report has %d bytes, and the limit is %d", len(value), maxHeartbeatBytes)
	case !TagHeartbeat.ReadStruct(&req.UnknownTags, &report):
		err = errors.New("the heartbeat report is malformed")
	case len(report.Logs) > MaxLogReports || len(report.Silent) > MaxSilentBrokers:
		err = fmt.Errorf("the heartbeat report has %d logs and %d silent brokers, and the limits are %d and %d",
			len(report.Logs), len(report.Silent), MaxLogReports, MaxSilentBrokers)
	}
	return report, present, err
}

// HeartbeatReply is what the controller adds to a BrokerHeartbeat response, in TagHeartbeat.
type HeartbeatReply struct {
	// Candidates has all replicas of the reported partitions that still have no leader.
	Candidates []LogReport
}

// SilentBroker is a broker incarnation that has not responded to pings for some time.
type SilentBroker struct {
	ID    int32
	Epoch int64
	For   time.Duration
}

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
	// Gap is absent in a report of release 0.1.0.
	Gap int64 `kafka:"tag=1"`
}

// EpochEnd is a leader epoch and the offset after its last record.
type EpochEnd struct {
	Epoch     int32
	EndOffset int64
}
