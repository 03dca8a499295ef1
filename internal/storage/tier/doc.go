// Package tier keeps the older segments of a partition in an object store (KIP-405). The store is the source of truth:
// each partition has one [Manifest], which its leader replaces by compare-and-swap. See docs/design/tiered-storage.md.
//
// Start with [Manifest] for the state, [Bucket] for the layout, and worker.lead for the leader's work.
//
// worker.go has the states of a partition's goroutine. owner.go decides which cluster may write, elected.go and
// claim.go what a new leader does, and compare.go whether two copies are the same. backup.go extends the
// uploads to all topics and to active segments, and download.go restores from them; see docs/design/backup.md.
// capture.go uploads a log as it was at a restore point, history.go keeps what earlier points need, and manifest_at.go
// finds it. content_check.go reads the objects back, and heartbeat.go shows a restore that the owner still runs.
// read_ahead.go reads a whole log with concurrent requests, and restore_time.go estimates how long a restore takes.
//
// # Invariants
//
//   - Only records below the high watermark are uploaded, and a manifest's entries never overlap.
//   - A manifest's owner never decreases. A leader claims the manifest before it uploads anything.
//   - Every other partition object is immutable, and its key is never reused. An object that a committed manifest has
//     released is never referenced again, unless an operator has overruled the writer that released it.
//   - A replica reads from the manifest only up to the last offset at which both have the same leader epoch.
//   - A local record is deleted because it is remote only after the two were compared by content (P13).
//   - Uploaded records are removed only by retention, DeleteRecords, an unclean election or an operator. In the last
//     two cases their objects are kept for the grace period.
//   - The manifest of a backup is saved before a commit drops anything from it. No object is released while a saved
//     manifest within the backup's retention refers to it.
//   - A missing or unreadable manifest never causes a deletion, local or remote.
//
// invariants.go asserts those that concern one commit of a manifest.
//
// # Locks
//
// Manager.mu, Partition.mu, admission.mu and cache.mu are leaf locks, never held during a request to the store.
// Capture.mu comes before Partition.mu.
package tier
