// Package consumer reads records from Apache Kafka or Stele, standalone or as a member of a consumer group. It tracks
// the leader epoch of every position to detect log truncation (KIP-320), and never moves silently: if the next record
// of a partition does not follow the last one, a [ResetEvent] comes first. Start with [New], [Options] and either
// [Consumer.Process], which runs a handler for all partitions concurrently, or the loop [Consumer.Records]:
//
//	c, err := consumer.New(consumer.Options{
//		BootstrapServers: []string{"127.0.0.1:9092"},
//		GroupID:          "billing",
//		Topics:           []string{"orders"},
//		OnReset:          func(e consumer.ResetEvent) { log.Print(e) },
//	})
//	if err != nil {
//		return err
//	}
//	defer c.Close(context.Background())
//	for record, err := range c.Records(ctx) {
//		if err != nil {
//			log.Print(err) // the consumer retries; after a fatal error the loop ends
//			continue
//		}
//		handle(record)
//	}
//
// # Positions
//
// A partition's [Position] is the offset of the next record and the leader epoch of the previous one. It advances as
// iterators yield records; the next Poll returns again any records of a [Fetch] that were not yielded. With Process, it
// advances when a handler succeeds.
//
// [Consumer.Commit] commits the positions. By default they are also committed periodically during Poll, before
// partitions are revoked, and on Close. A commit carries the epoch of the last consumed record, not that of the
// current leader, so that the partition's next owner can validate it.
//
// After a leader change, the position is validated against the new leader's log. If the log was truncated below it,
// for example by an unclean leader election, the consumer resumes at the first divergent offset and emits a
// [ResetEvent]. With [ResetNone], Poll returns a [LogTruncationError] instead. OFFSET_OUT_OF_RANGE causes a reset
// only once the leader confirms that the position is invalid; transient causes, such as a lagging high watermark, are
// retried.
//
// # Records
//
// A [Record] is safe to keep. [Options.ReuseRecords] avoids the copy that this requires; a record is then valid only
// in the loop iteration that received it.
//
// # Groups
//
// A consumer with a subscription joins its group using the classic or the KIP-848 protocol. It loses its partitions
// if the program neither polls nor takes a record for max.poll.interval.ms.
//
// # Errors
//
// The consumer retries after most errors, and a loop may continue. It stops only with a [FatalError], which [IsFatal]
// recognizes: for example, another member with the same group.instance.id has replaced it. A broker's error code is
// an [ErrorCode].
//
// # Concurrency
//
// Only one goroutine at a time may poll; the other methods of [Consumer] are safe for concurrent use. Fetches,
// heartbeats and metadata refreshes run in the background until Close. The rebalance callbacks and OnReset run inside
// Poll, Process or Close, on the calling goroutine and with no lock held. An application that finishes processing its
// records before it polls again can therefore commit safely in OnRevoked.
//
// # Reading the source
//
// Start with machine.go: each assigned partition has a pure state machine that decides its position. requests.go and
// fetch.go send what the machines ask for, and buffer the records. poll.go and process.go deliver them, after the check
// in continuity.go. commit.go decides what is committed. group.go runs the membership, with classic.go or nextgen.go.
//
// A partition's buffer has no gaps and ends at the fetch position. Whatever moves a position increments the machine's
// generation, which invalidates buffered records and fetches in flight. Consumer.mu guards all shared state, and is
// never held during I/O or a callback; a commit takes Consumer.committer before it.
package consumer
