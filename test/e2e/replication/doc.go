// Package replication tests replication and failover with real processes, which it kills and pauses. Each test runs
// its own cluster of one controller and two or three brokers. The harness is in cluster_test.go.
package replication
