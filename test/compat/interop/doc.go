// Package interop tests Stele with third-party clients and Apache Kafka's tools; see README.md. The tests have the
// build tag interop because they need a JDK, Maven, kcat and confluent-kafka. run.sh installs those and runs them.
package interop
