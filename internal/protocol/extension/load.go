package extension

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// MaxReplicaLoads is the most replicas in one LoadReport.
const MaxReplicaLoads = 2000

// maxLoadReportBytes bounds a LoadReport before it is decoded. A replica takes 46 bytes.
const maxLoadReportBytes = 256 << 10

// LoadReport is one part of a broker's sample of its disks and replicas, for the balancer. A heartbeat carries at most one.
// It is a schema of package schema, so a new field must be a tagged one.
type LoadReport struct {
	// Part counts from 0, and is below Parts. A sample of which a part is lost is discarded.
	Part, Parts int32
	// Directories and InternalTopics are set in part 0.
	Directories    []DirectoryLoad
	InternalTopics []InternalTopicGoal
	// Replicas omits those without bytes and traffic.
	Replicas []ReplicaLoad
}

// DirectoryLoad describes the volume of an online log directory, in bytes.
type DirectoryLoad struct {
	ID             kafka.UUID
	Capacity, Free int64
	// Releasing is the size of the replicas that were removed so recently that their files may still exist.
	Releasing int64
	// Full is set if the directory is down to the disk reserve.
	Full bool
	// Discarded is the size of the records that are kept for the grace period, and are deleted if space runs short. It
	// is part of neither Free nor Releasing.
	Discarded int64 `kafka:"tag=0"`
}

// InternalTopicGoal is what a broker's settings say about an internal topic. A dedicated controller need not have them.
type InternalTopicGoal struct {
	Topic  string
	Factor int16
	// MinISR is min.insync.replicas at that replication factor, or 0 if the topic has no setting for it.
	MinISR int16
}

// ReplicaLoad describes one replica.
type ReplicaLoad struct {
	TopicID   kafka.UUID
	Partition int32
	Size      int64 // bytes on the broker's disk
	// WriteRate and ReadRate are the bytes per second of producers and consumers at this broker, averaged over minutes.
	WriteRate, ReadRate int64
	InSync              bool
}

// SetLoadReport adds a report to a heartbeat.
func SetLoadReport(req *kmsg.BrokerHeartbeatRequest, report *LoadReport) {
	TagLoadReport.Set(&req.UnknownTags, schema.Append(nil, report, 0))
}

// LoadReportOf returns what SetLoadReport added, or nil. It fails if the field is malformed or too large.
func LoadReportOf(req *kmsg.BrokerHeartbeatRequest) (*LoadReport, error) {
	value, present := TagLoadReport.Lookup(&req.UnknownTags)
	if !present {
		return nil, nil
	}
	if len(value) > maxLoadReportBytes {
		return nil, fmt.Errorf("a load report of %d bytes is larger than the limit of %d", len(value), maxLoadReportBytes)
	}
	report := new(LoadReport)
	if _, err := schema.Decode(value, report, 0); err != nil {
		return nil, fmt.Errorf("load report: %w", err)
	}
	return report, nil
}
