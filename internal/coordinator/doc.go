// Package coordinator runs the group, transaction and share state machines on the partitions of their internal topics.
// It loads a shard when this broker becomes the partition's leader, feeds it events, appends its records under the
// expected leader epoch, and sends replies once the high watermark has passed them. Start with host.go, then shard.go.
//
// One goroutine owns each shard. Records are replayed before they are appended, so the next request sees them. If the
// append fails, the shard is rolled back to the batch's base offset and every operation in the batch fails. Queued
// events share one batch; there is no linger time.
//
// All mutexes are leaf locks, and none is held during IO or while a shard runs.
package coordinator
