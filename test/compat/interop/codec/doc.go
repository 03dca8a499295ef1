// Package codec checks Stele's encoding of protocol messages and internal records against Kafka's generated classes.
// The tests have the build tag interop because they need a JDK and Maven.
package codec
