package extension

import "github.com/stelelog/stele/internal/base/kafka"

// MaxReplicaLoads is the most replicas in one LoadReport.
const MaxReplicaLoads = 2000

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
