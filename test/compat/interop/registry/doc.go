// Package registry has the foreign judges of the schema registry: Karapace, which shares its topic's format, and Apache Avro's Java
// library. The tests need the build tag interop, and run in `make registry`.
package registry
