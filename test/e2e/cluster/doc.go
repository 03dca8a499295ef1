// Package cluster tests clusters of in-process nodes through the command line and the Kafka protocol.
package cluster
