// Package reassign plans and executes partition reassignments (KIP-455) on a running Stele or Apache Kafka cluster, with
// replication throttles that it removes afterwards.
//
// Start with [Reassigner]. The planning in place.go is pure. Like package admin, it uses the caller's client and prints
// nothing, and the JSON form of its results is the command line's --output json.
package reassign
