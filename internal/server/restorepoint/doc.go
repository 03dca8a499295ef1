// Package restorepoint takes restore points: the metadata and the high watermarks of all partitions at one instant (P17).
// See docs/design/backup.md.
//
// Every broker runs a [Service]. The unfenced broker with the lowest ID is the taker: taker.go decides when it takes a
// point, and attempt.go has the protocol. Every broker, the taker included, is a participant, which serves the steps of
// that protocol in participant.go. status.go says how current the backup is, and substitute.go when another
// broker takes the points because the taker stores none.
//
// Every broker also runs a [LinkService], in the files named links*.go. It uses the same hold, but returns each point to the
// links of other clusters that have asked for it. See docs/design/forced-promotion.md.
//
// # Invariants
//
//   - A partition counts as exact in a point only if its leader was holding at the point's instant, and still led it in
//     the same leader epoch in metadata that was read after the instant.
//   - A point is stored only after the records up to all its positions.
//   - No hold lasts longer than holdLimit allows, whatever the other brokers do.
//
// # Locks
//
// Service.mu, LinkService.mu and participant.mu are never held together, nor during a wait.
package restorepoint
