// Package parsers gives the same broker, topic and group settings to Kafka's configuration classes and to Stele's, and
// compares which values they accept. The tests have the build tag interop because they need a JDK and Maven.
package parsers
