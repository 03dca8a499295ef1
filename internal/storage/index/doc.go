// Package index reads and writes Kafka's offset, time and transaction index formats.
//
// Indexes are derived from segments and can always be rebuilt. Start with [Offsets]. The types have no locks: package
// log appends to an index only under its writer lock, and readers use immutable copies.
package index
