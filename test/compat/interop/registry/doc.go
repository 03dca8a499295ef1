// Package registry tests that Karapace, a schema registry that stores its data in Kafka, runs on Stele. The test needs
// the build tag interop; see `make registry`.
package registry
