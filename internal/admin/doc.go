// Package admin implements the operator's queries and operations against a running Stele or Apache Kafka cluster:
// descriptions, events, transactions and quorum changes. Its subpackages build on it.
//
// Functions take the caller's client, so they run with the caller's credentials, and return values; nothing is printed.
// The JSON form of the result types is the command line's --output json and must stay compatible. Unknown numbers
// are -1. A result that lacks the data of some brokers is returned together with the reason, in a field or result named
// missing.
//
// Functions may query brokers concurrently, but wait for their goroutines before they return. Dialer is safe for
// concurrent use; EventReader is not. Direct documents its own rules.
//
// A query is written once, for a kmsg.Requestor; queries.go says how the three kinds of them differ.
//
// Start reading at DescribeCluster for a typical query.
package admin
