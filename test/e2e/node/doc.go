// Package node tests a stele process from outside, with raw protocol requests of any version over loopback sockets.
// Start with process_test.go and client_test.go.
//
// Most tests run in parallel on a shared node and create their own topics; tests that stop or restart a node start
// their own. Set STELE_NODE_TARGET=host:port to replace the shared node with another broker, for example to check the
// tests' expectations against Apache Kafka.
package node
