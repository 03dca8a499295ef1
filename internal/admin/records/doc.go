// Package records reads ranges of records from their leaders, and explains why a producer is stalled. Start reading at
// ScanRecords and StreamRecords.
//
// It follows the conventions of package admin.
package records
