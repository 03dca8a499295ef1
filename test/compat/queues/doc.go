// Package queues tests share groups (KIP-932) over the protocol. One script runs against Apache Kafka, whose responses
// are recorded in testdata/kafka.txt, and against Stele, whose responses must match. To record them again:
//
//	go test -tags interop ./test/compat/queues -run TestKafka -update
package queues
