// Package kafkatests runs Apache Kafka's own integration tests, from its published jars, against Stele processes. See
// README.md.
package kafkatests
