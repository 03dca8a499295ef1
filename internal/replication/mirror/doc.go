// Package mirror copies the records of mirrored topics from their source cluster, for the partitions that this broker leads.
// It is a consumer of the source, and appends the batches unchanged. See docs/design/mirroring.md. Topics, settings and group
// offsets are not its concern, and it sends nothing to the controller: it only reports a status.
//
// Start with [Manager.Apply]. Then follow a partition through the files:
//
//   - link.go looks up the partition's leader at the source, and gives a task to the fetcher of that broker.
//   - fetcher.go has the one connection to that broker, and sends the requests of all its tasks.
//   - task.go takes the partition through its phases, and compare.go decides whether it has the source's history.
//   - partition.go keeps what outlives a task, and computes the status.
//   - point.go keeps the records of the link's restore point, and goes back to it. point_keeper.go stores that point.
//
// # Invariants
//
// A task lasts for one connection, one leader epoch of the source, and one leader epoch and state of the topic here. Any error
// ends it. The next task compares the two logs again before it appends, so no retry can skip that.
//
// A partition has at most one task that may change its log. Outside the state rewinding, no record is removed because the
// source has a different one.
//
// # Concurrency
//
// The Manager owns one goroutine for each link, which owns one for each broker of the source. A broker without mirrored
// partitions has none. The lock order is Manager.applying, then partition.writing, then the locks of package replica.
// partition.mu, link.mu, PointKeeper.mu and Manager.mu are leaf locks, and are never held during IO.
package mirror
