// Package rpc is the client side of the Kafka protocol, for requests between nodes.
//
// Connections, from the lowest level up:
//   - A [Dialer] opens a [Conn], which pipelines requests and ends at its first I/O error.
//   - A [Link] holds at most one Conn, and dials again after it has been dropped.
//   - A [Pool] holds one Link for each destination.
//
// Batching: a [Backlog] decides which waiting items share a request. A [Queue] hands its batches to a goroutine that
// the caller runs. A [Batcher] has a Backlog for each destination, and runs the sending goroutines itself.
//
// Nothing here retries a request or backs off. Whether a request may be sent twice depends on its API, so the callers
// decide that.
//
// Lock order: Link.dialing, then Conn.writing, then Conn.mu. The mutexes of Pool, Queue and Batcher are never held
// during a request.
package rpc
