// Package partitionstate is the replication state machine of one partition: roles, the ISR, the high watermark and
// truncation.
//
// It is pure: time and broker state are arguments, and package replica performs the IO. Start with [State], and with
// [State.NextRole] for the roles. A State is not safe for concurrent use; a [Role] is immutable once published.
//
// The high watermark of a leader never decreases and never advances past the log end offset of a member of the maximal
// ISR. invariants.go asserts this and the other invariants in test builds.
package partitionstate
