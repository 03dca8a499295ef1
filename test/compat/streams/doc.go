// Package streams compares streams groups (KIP-1071) with Apache Kafka's, request by request.
//
// testdata/kafka.txt holds summaries of Kafka's responses to a script, so that Stele is checked without Java. With the
// tag interop, TestKafka verifies that file against a real Kafka, or rewrites it with -update.
package streams
