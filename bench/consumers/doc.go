// Package consumers benchmarks the consumer package, kgo and the Java consumer on the same topic:
//
//	go test -bench . -benchtime 5x ./bench/consumers
//
// The Java consumer needs test/compat/interop/install.sh. The benchmark starts a Stele process unless BENCH_BROKER=host:port
// names a running broker.
package consumers
