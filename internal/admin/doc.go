// Package admin implements the operator's queries and operations against a running Stele or Apache Kafka cluster:
// descriptions, consumer group diagnosis, events, transactions, quorum changes and partition reassignment.
//
// Functions take the caller's client, so they run with the caller's credentials, and return values; nothing is printed.
// The JSON form of the result types is the command line's --output json and must stay compatible. Unknown numbers
// are -1. A result that lacks the data of some brokers is returned together with the reason, in a field or result named
// missing.
//
// Functions may query brokers concurrently, but wait for their goroutines before they return. Dialer is safe for
// concurrent use; EventReader, Explainer and Reassigner are not. Direct documents its own rules.
//
// Start reading at DescribeCluster for a typical query, Explainer for diagnosis, and Reassigner for reassignment.
package admin
