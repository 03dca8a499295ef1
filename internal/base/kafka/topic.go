// Package kafka defines the identifiers that every other package shares: UUIDs, partitions, the names of internal
// topics and the rules for topic names. All types are comparable values and all functions are pure.
package kafka

import (
	"cmp"
	"fmt"
)

// Names of internal topics.
const (
	GroupTopic       = "__consumer_offsets"
	TransactionTopic = "__transaction_state"
	ShareTopic       = "__share_group_state"
	EventTopic       = "__stele_events"
	MetadataTopic    = "__cluster_metadata"
)

// TopicPartition identifies a partition by topic name.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// String returns "topic-partition", which is also the name of the partition's directory.
func (tp TopicPartition) String() string { return fmt.Sprintf("%s-%d", tp.Topic, tp.Partition) }

// Compare orders partitions by topic name, then by index.
func (tp TopicPartition) Compare(other TopicPartition) int {
	return cmp.Or(cmp.Compare(tp.Topic, other.Topic), cmp.Compare(tp.Partition, other.Partition))
}

// Leadership is the time in which one broker leads a partition in one leader epoch.
type Leadership struct {
	TopicPartition
	LeaderEpoch int32
}

// TopicIDPartition identifies a partition by topic id (KIP-516), so it never matches a recreated topic.
type TopicIDPartition struct {
	TopicID   UUID
	Partition int32
}

// ValidTopicName returns the reason why name is invalid, or "" if it is valid.
func ValidTopicName(name string) string {
	switch {
	case name == "":
		return "Topic name is invalid: the empty string is not allowed"
	case name == "." || name == "..":
		return "Topic name is invalid: '.' or '..' is not allowed"
	case len(name) > 249:
		return "Topic name is invalid: it is longer than 249 characters"
	}
	for _, r := range name {
		if !((r >= 'a' && r <= 'z') || (r >= 'A' && r <= 'Z') || (r >= '0' && r <= '9') || r == '.' || r == '_' || r == '-') {
			return "Topic name is invalid: '" + name +
				"' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
		}
	}
	return ""
}

// MaxRecordsPerRequest limits the metadata records that one administrative request may generate, as in Kafka.
const MaxRecordsPerRequest = 10000

// OwnedByCluster reports whether the brokers write a topic for their own use. Such a topic is neither tiered nor backed
// up, and a restored cluster creates its own.
func OwnedByCluster(topic string) bool {
	return topic == GroupTopic || topic == TransactionTopic || topic == ShareTopic || topic == EventTopic
}
