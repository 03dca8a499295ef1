// Package producer tracks the idempotent and transactional producers of one partition (KIP-98), and reads and writes
// Kafka's producer snapshot format.
//
// Start with [Table]: Check validates a batch before an append, and Appended applies it afterwards. The state is a
// function of the batches in the log, so replay restores it. A Table is not safe for concurrent use.
package producer
