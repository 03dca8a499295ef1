// Package share holds the two state machines behind the delivery of records to share groups (KIP-932). Both are pure:
// they use no clock, goroutine, lock or IO. Group membership is in package group.
//
// A [Partition] tracks the in-flight records of one group in one topic partition. It lives on the partition's leader,
// where package sharepartition drives it. A [Shard] is the share coordinator of one __share_group_state partition. It
// stores the durable part of each Partition, and package coordinator drives it.
//
// The state of an offset only grows in the order (delivery count, delivery state), and the start offset only rises.
// Writes are therefore idempotent and commute, so a leader may retry them freely. Only a new state epoch or a log
// truncation moves the state back; see [Shard.Handle].
package share
