// Package consumers measures the consumer package beside kgo's and the Java consumer, on the same topic of the same node:
//
//	go test -bench . -benchtime 5x ./bench/consumers
//
// The Java consumer needs what test/interop/install.sh brings.
// The node is a process of its own. With BENCH_BROKER=host:port it is one that runs already, Apache Kafka for instance.
package consumers
