// Package api implements the Kafka API handlers of brokers and controllers. Start with the API table in apis.go,
// then produce.go and fetch.go. Connections and dispatch are in package network.
//
// A handler authorizes the request, calls the replica manager, a coordinator or the controller, and builds the
// response. Every API checks ACLs. Internal errors become protocol error codes in one table, in errors.go.
//
// Handlers run concurrently on connection goroutines and read immutable metadata images. The mutexes of
// topicCreation and brokerWatch are leaves.
package api
