// Package differential sends the same request sequences to Apache Kafka and Stele and compares the responses field by
// field; see README.md. Code that runs a broker requires the interop build tag. [Accepted] does not, so that the
// compatibility documentation can be generated from it.
package differential
