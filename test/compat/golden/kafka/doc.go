// Package kafka supports takeover tests. It runs a workload against Apache Kafka, captures the client-visible state,
// and packs data directories. The record command uses it for the golden directory, and the interop tests with a live
// Kafka.
package kafka
