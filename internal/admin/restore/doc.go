// Package restore gives the records in a store to a cluster: it restores topics, settings and committed offsets from the
// remote tier, and resolves conflicts between a cluster and its store. See docs/design/tiered-storage.md.
//
// Start with [Plan] and [PlanResolution], which change nothing. Like package admin, it is a client of the cluster, so it
// is authorized and audited like any other.
package restore
