// Package tier keeps the older segments of a partition in an object store (KIP-405). The store is the source of truth:
// each partition has one [Manifest], which its leader replaces by compare-and-swap. See docs/design/tiered-storage.md.
//
// Start with [Manifest] for the state, [Bucket] for the layout, and Partition.lead for the leader's work.
//
// # Invariants
//
//   - Only records below the last stable offset are uploaded, and a manifest's entries never overlap.
//   - A manifest's owner never decreases. A leader claims the manifest before it uploads anything.
//   - Every other partition object is immutable, and its key is never reused. An object that a committed manifest does
//     not reference is never referenced again.
//   - A replica relies on the manifest only up to the last offset at which both have the same leader epoch.
//   - A missing or unreadable manifest never causes a deletion, local or remote.
//
// # Locks
//
// Manager.mu, Partition.mu and cache.mu are leaf locks, never held during a request to the store.
package tier
