// Package restore gives the records in a store to a cluster: it restores topics, groups and settings as they were at a
// restore point, and resolves conflicts between a cluster and its store. See docs/design/backup.md.
//
// Start with [Plan] and [PlanResolution], which change nothing. Like package admin, it is a client of the cluster, so it
// is authorized and audited like any other.
//
// A plan chooses the point (point.go) and the topics (topics.go), derives the groups' offsets from the coordinators' topics
// (replay.go, groups.go), and checks the cluster (checks.go). [Restore.Run] is in execute.go.
package restore
