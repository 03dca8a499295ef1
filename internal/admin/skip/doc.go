// Package skip moves a consumer group past one record on which its consumer fails, on Stele or Apache Kafka.
//
// The difficulty is that such a group is rarely empty: a supervisor restarts the consumer, and other members are healthy.
// A coordinator then rejects an administrator's OffsetCommit. It does accept a TxnOffsetCommit that names no member,
// because producers from before KIP-447 send those. So the skip is one transaction:
//
//  1. Copy the record to another topic, if that is wanted.
//  2. Add the offset after the record. While that offset is pending, a starting consumer waits for the outcome.
//  3. Abort if the group has passed the record by itself. A member's commit after this check is later in the
//     coordinator's log, and so wins over the transaction. The group therefore does not move backwards.
//  4. Remove the member that owns the partition, which still has the old position in memory.
//  5. Commit, and watch whether a consumer writes the old offset back.
//
// Like package admin, it uses the caller's client and prints nothing. Start reading at [Prepare] and [Plan.Execute].
package skip
