// Package kafka defines the identifiers that every other package shares: UUIDs, partitions, the names of internal
// topics and the rules for topic names. All types are comparable values and all functions are pure.
package kafka

// Names of internal topics.
const (
	GroupTopic       = "__consumer_offsets"
	TransactionTopic = "__transaction_state"
	ShareTopic       = "__share_group_state"
	MetadataTopic    = "__cluster_metadata"
)
