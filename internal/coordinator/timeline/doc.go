// Package timeline holds the building blocks of the group and transaction coordinator state machines. Start with
// [Effects], the output of an event, then [Table] and [Journal], which keep replicated state that can be rolled back to
// an earlier offset. Committed changes are never rolled back.
//
// The package uses no clock, goroutine or IO. Only [Memory] is safe for concurrent use; its mutex is a leaf lock.
package timeline
