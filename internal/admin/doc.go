// Package admin is the client with which an operator's commands reach a running Stele or Apache Kafka cluster: its
// connections, its retries, its errors, and the queries about brokers and partitions that every subject needs. The
// operations themselves are in the subpackages, one for each subject, such as groups and topics.
//
// These conventions hold for the subpackages too. Functions take the caller's client, so they run with the caller's
// credentials, and return values; nothing is printed. The JSON form of the result types is the command line's
// --output json and must stay compatible. Unknown numbers are -1. A result that lacks the data of some brokers is
// returned together with the reason, in a field or result named missing.
//
// Functions may query brokers concurrently, but wait for their goroutines before they return. Dialer is safe for
// concurrent use. Direct documents its own rules.
//
// A query is written once, for a kmsg.Requestor; queries.go says how the three kinds of them differ.
package admin
