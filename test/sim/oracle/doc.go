// Package oracle decides whether a simulated cluster was allowed to lose a committed record:
//
//	A record may be lost only if no reachable copy was left, or the topic's settings or an operator chose the loss.
//
// A bug in the broker must not be able to excuse itself. The oracle therefore decodes segments, checkpoints and journals
// with its own code, and never sees a broker's log lines. test/lint checks its imports.
//
// A [Reader] turns a simulated disk into a [Copy] of a partition. The simulator saves a Copy before anything is removed from
// a log, which gives a [History] for each host. [Partition.JudgeLoss] compares the histories with the elections, and
// returns an [Excuse] or an error. The simulator counts every excuse, and gives it a ceiling.
//
// Nothing in this package is safe for concurrent use, unless it says so.
package oracle
