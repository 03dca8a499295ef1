// Package core is the replication state machine of one partition: roles, the ISR, the high watermark and truncation.
//
// It is pure: time and broker state are arguments, and package replica performs the IO. Start with [State]. A State is
// not safe for concurrent use; a [Role] is immutable once published. The high watermark of a leader never decreases
// and never passes the log end offset of a member of the maximal ISR.
package core
