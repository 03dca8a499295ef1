package mirror

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// phase is the progress of a task. It takes them in this order, and returns to checking after each truncation.
type phase int8

const (
	checking   phase = iota // the offsets and leader epochs are yet to be compared with the source's
	consulting              // they differ at fetchOffset, which is only in the remote tier, so a truncation needs the store
	settling                // they fit, and the in-sync followers are yet to show that they have no other records
	comparing               // the task fetches the source's copy of the last batch
	copying                 // the log is a prefix of the source's, and the task fetches from its end
	watching                // the topic is paused, and the task only looks up the source's end offset
)

// task is one attempt to copy a partition. It belongs to the goroutine of its link, and then to that of one fetcher. The
// methods that return an error are steps, which are called through run.
type task struct {
	p    *partition
	goal goal

	leader      replica.MirrorLeader
	sourceEpoch int32 // the leader epoch in which the source is asked
	phase       phase
	// local is the log as it was when the phase checking began.
	local replica.MirroredLog
	// end is the log end offset, and lastEpoch the epoch with which the source looks for a divergence, or -1.
	end       int64
	lastEpoch int32
	// fetchOffset equals end in the phase copying, and may be lower before.
	fetchOffset int64
	// unlessCompacted is a divergence that is real if the source has a batch between its offset and end, or nil.
	unlessCompacted *divergence
	sourceStart     int64
	deletion        deletion // the oldest that followLogStart has yet to follow
	// endedEpoch is the mirror's last epoch at the check with its end at the source, if the source has a later one. Otherwise
	// its Epoch is -1.
	endedEpoch partitionstate.OffsetAndEpoch
	// lastEnded is the source's last epoch before its current one, with its end. Its Epoch is -1 if that is unknown.
	lastEnded partitionstate.OffsetAndEpoch
	// caughtUp is set if the log had all records of the source at the last response.
	caughtUp bool
}

// run performs a step with the right to change the log. If the step fails, the task ends. run reports whether it goes on.
func (t *task) run(step func() error) (alive bool) {
	t.p.writing.Lock()
	defer t.p.writing.Unlock()
	if !t.p.isRunBy(t) {
		return false
	}
	if err := step(); err != nil {
		t.abandon(err)
		return false
	}
	return true
}

// abandon gives the partition back to its link, unless the task has ended already.
func (t *task) abandon(cause error) {
	l := t.goal.link
	if t.p.release(t, cause, time.Now()) {
		l.reportSome(t.p, events.MirrorInterrupted, cause.Error())
	}
	chans.Notify(l.woken)
}

func (t *task) isGettingReady() bool { return t.phase < comparing }

// begin is the first step, once the leader at the source is known.
func (t *task) begin(sourceEpoch int32) error {
	hosted, err := t.goal.link.o.Replicas.PartitionByID(t.p.id.TopicID, t.p.id.Partition)
	if err != nil {
		return err
	}
	t.leader = hosted.AsMirrorLeader(t.goal.leaderEpoch)
	t.sourceEpoch = sourceEpoch
	t.endedEpoch.Epoch = partitionstate.NoEpoch
	t.lastEnded.Epoch = partitionstate.NoEpoch
	t.p.sawSourceEpoch(sourceEpoch)
	if !t.goal.topic.Copying() {
		t.phase = watching
		return t.describeLog()
	}
	return nil
}

// describeLog precedes the requests of the phase checking.
func (t *task) describeLog() (err error) {
	t.local, err = t.leader.Describe()
	if err != nil {
		return err
	}
	t.end = t.local.End
	t.lastEpoch = partitionstate.NoEpoch
	if latest, hasEpoch := t.local.Epochs.Latest(); hasEpoch {
		t.lastEpoch = latest.Epoch
	}
	t.p.noteLog(&t.local, time.Now())
	return nil
}

// check is the step of the phase checking.
func (t *task) check(source sourceLog) error {
	if source.start > t.end {
		return t.skipTo(source.start)
	}
	t.sourceStart = source.start
	t.endedEpoch.Epoch = partitionstate.NoEpoch
	if t.lastEpoch != partitionstate.NoEpoch && t.lastEpoch < t.sourceEpoch {
		t.endedEpoch = source.end
	}
	t.unlessCompacted = nil
	t.fetchOffset = t.end
	switch d := compareEpochs(&t.local, source); {
	case d != nil && mayBeHiddenByCompaction(d, &t.local, source):
		t.unlessCompacted = d
		t.fetchOffset = max(d.from, source.start)
		t.lastEpoch = partitionstate.NoEpoch // the source would only repeat its verdict
	case d != nil:
		return t.diverge(d)
	case t.local.LastBatch != nil && source.start < t.end:
		t.fetchOffset = t.end - 1
	}
	t.phase = settling
	if t.goal.topic.State == extension.MirrorRewinding {
		// An earlier leader may have truncated this log, and have failed before it had cut back the remote one.
		return t.leader.Rewind(t.end, "the mirror follows the history of its source")
	}
	return nil
}

// skipTo continues at the source's log start offset, after retention or DeleteRecords there has overtaken the mirror.
func (t *task) skipTo(sourceStart int64) error {
	if err := t.checkSkip(sourceStart, time.Now()); err != nil {
		return err
	}
	if err := t.leader.SkipTo(sourceStart); err != nil {
		return err
	}
	t.goal.link.counters.missed.Add(t.p.noteSkipped(t.end, sourceStart))
	return nil
}

// diverge truncates the log if the topic's state allows that, and otherwise returns the failure.
func (t *task) diverge(d *divergence) error {
	// A replica that led before the topic became a mirror can have an epoch of its own, without a record.
	removesRecords := d.from < t.end
	if removesRecords && t.goal.topic.State != extension.MirrorRewinding {
		return &d.failure
	}
	if d.mayBeStale && !t.p.hasLasted(time.Now()) {
		d.endsInRewind = true // the time may be up a moment later, when the task is released
		return &d.failure
	}
	if t.local.LogStart < d.from && d.from < t.local.LocalLogStart {
		// Rewind would empty the log, and all that the remote tier has would be copied again.
		t.phase = consulting
		t.fetchOffset = d.from
		return nil
	}
	t.phase = checking
	return t.leader.Rewind(d.from, divergedReason)
}

// divergedReason is the cause in the events and notes of a truncation.
const divergedReason = "the source does not have these records"

// rewindRemote takes the phase consulting. It waits for the store outside the step, which must not hold up a change of goal.
func (t *task) rewindRemote(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	state, err := t.leader.RemoteStateBelow(ctx, t.fetchOffset)
	t.run(func() error {
		if err != nil {
			return fmt.Errorf("cannot truncate the remote log to the source's history: %w", err)
		}
		t.phase = checking
		if state == nil {
			return t.leader.Rewind(t.fetchOffset, divergedReason)
		}
		t.p.noteCopiedTo(t.fetchOffset)
		return t.leader.RewindToRemote(state, divergedReason)
	})
}

// tend is the step that needs no response. respondedAt is the time of the fetcher's last one.
func (t *task) tend(respondedAt time.Time) error {
	if t.phase == settling && t.leader.FollowersAgree() {
		t.phase = comparing
	}
	if t.phase != copying {
		return nil
	}
	// A response leaves out the partitions for which nothing has changed.
	t.p.noteContact(respondedAt, t.caughtUp)
	if t.goal.topic.State == extension.MirrorRewinding && t.leader.RewindIsComplete() {
		t.p.noteRewound()
	}
	// This is not tied to a response, because the high watermark may have to reach that offset first.
	return t.followLogStart()
}

// startsEpoch reports whether records end in another leader epoch than the log does.
func (t *task) startsEpoch(records []byte) bool {
	_, lastEpoch, _ := t.measure(records)
	return lastEpoch != t.lastEpoch
}

// measure returns the size of the whole batches in records, and the leader epoch in which the log ends after them.
func (t *task) measure(records []byte) (bytes int, lastEpoch int32, err error) {
	lastEpoch = t.lastEpoch
	for b, err := range record.Batches(records) {
		if err != nil {
			return bytes, lastEpoch, err
		}
		bytes += len(b)
		lastEpoch = b.PartitionLeaderEpoch()
	}
	return bytes, lastEpoch, nil
}

// errPositionRejected makes the next task find out what has happened to the source's log.
var errPositionRejected = errors.New("the source's log no longer continues at the mirror's end offset")

// applyFetched is the step for a partition of a Fetch response that has arrived at the time now.
func (t *task) applyFetched(fetched *kmsg.FetchResponseTopicPartition, now time.Time) error {
	if fetched.ErrorCode == kerr.OffsetOutOfRange.Code || fetched.DivergingEpoch.Epoch >= 0 {
		return errPositionRejected
	}
	if err := sourceError(fetched.ErrorCode); err != nil {
		return err
	}
	records := fetched.RecordBatches
	if err := checkFormat(records); err != nil {
		return err
	}
	if err := checkOffsets(records, t.fetchOffset, fetched.HighWatermark); err != nil {
		return err
	}
	if t.phase == comparing {
		var err error
		if records, err = t.compare(records); err != nil {
			return err
		}
	}
	if t.phase == comparing && fetched.HighWatermark < t.end {
		// That is normal for a moment after the source has elected a leader.
		return fmt.Errorf("the source's high watermark %d is below the mirror's end offset %d", fetched.HighWatermark, t.end)
	}
	if t.phase != copying {
		return nil
	}
	t.sourceStart = max(t.sourceStart, fetched.LogStartOffset)
	if t.mayHaveMissedTombstones(records, now) {
		return t.rebuild(fetched.HighWatermark)
	}
	if t.leader.Config().Cleanup.Compacts() && lacksOffsets(records, t.end) {
		// A source does not tell consumers how far it has compacted. It can have relied on any committed record.
		if err := t.leader.InheritCompaction(fetched.HighWatermark); err != nil {
			return appendError(err)
		}
	}
	if err := t.append(records); err != nil {
		return err
	}
	t.caughtUp = t.end >= fetched.HighWatermark
	t.p.noteContact(now, t.caughtUp)
	// A new leader of the source may report a lower high watermark than the one up to which the mirror has read.
	return t.sawSourceEnd(max(fetched.HighWatermark, t.end), now)
}

// compare is the step of the phase comparing. It returns the records that follow the log.
func (t *task) compare(records []byte) (rest []byte, err error) {
	if t.fetchOffset == t.end {
		t.phase = copying // the two logs have no batch in common
		return records, nil
	}
	for theirs, err := range record.Batches(records) {
		if err != nil {
			return nil, appendError(err)
		}
		overlaps := theirs.BaseOffset() < t.end
		d := t.unlessCompacted
		if d == nil {
			d = compareContent(&t.local, theirs)
		}
		if d != nil && overlaps {
			return nil, t.diverge(d)
		}
		t.phase = copying
		t.fetchOffset = t.end
		if overlaps {
			return records[len(theirs):], nil
		}
		return records, nil
	}
	// The source's high watermark is still below the batch, or the response had no room for it.
	return nil, nil
}

// append appends the whole batches of records.
func (t *task) append(records []byte) error {
	bytes, lastEpoch, err := t.measure(records)
	if err != nil {
		return appendError(err)
	}
	if bytes == 0 {
		return nil
	}
	end, err := t.leader.Append(records[:bytes], t.end, t.sourceStart)
	if err != nil {
		return appendError(err)
	}
	if lastEpoch >= t.goal.leaderEpoch {
		// A restore raises the source's epochs at a stroke. The controller raises ours when it hears of that.
		t.p.sawSourceEpoch(lastEpoch)
		return fmt.Errorf("the source has reached leader epoch %d; waiting for an epoch above %d here",
			lastEpoch, t.goal.leaderEpoch)
	}
	t.end = end
	t.fetchOffset = end
	t.lastEpoch = lastEpoch
	t.goal.link.counters.bytes.Add(int64(bytes))
	return nil
}

// appendError turns the errors that no retry can overcome into a failure.
func appendError(err error) error {
	_, offsetFalls := errors.AsType[*log.UnexpectedOffsetError](err)
	_, epochFalls := errors.AsType[*log.UnexpectedEpochError](err)
	if offsetFalls || epochFalls {
		detail := fmt.Sprintf("The source has sent a batch that does not continue the mirrored ones: %v.", err)
		return &failure{cause: extension.MirrorInvalidRecords, detail: detail}
	}
	return fmt.Errorf("cannot append the source's records: %w", err)
}

// mayHaveMissedTombstones reports whether records lack offsets that can have been tombstones or transaction markers for
// records of this log. Appending them would keep a deleted key, or leave a transaction open for ever.
func (t *task) mayHaveMissedTombstones(records []byte, now time.Time) bool {
	config := t.leader.Config()
	if !config.Cleanup.Compacts() || !lacksOffsets(records, t.end) {
		return false
	}
	hasRecords := t.leader.Positions().LogStart < t.end
	return hasRecords && t.p.wasCutOffFor(saturate.Millis(config.DeleteRetentionMs), now)
}

// rebuild empties the log, so that it is copied again.
func (t *task) rebuild(sourceEnd int64) error {
	const cause = "the mirror was behind for longer than delete.retention.ms, and the source has compacted records that it lacks"
	if err := t.leader.Rebuild(max(sourceEnd, t.end+1), cause); err != nil {
		return err
	}
	t.p.noteCopiedTo(t.end)
	t.phase = checking
	t.goal.link.counters.rebuilds.Add(1)
	t.goal.link.report(t.p, events.MirrorRebuilt, cause)
	return nil
}

// sawSourceEnd is the step that ends every successful exchange with the source. end is its high watermark.
func (t *task) sawSourceEnd(end int64, now time.Time) error {
	pos := t.leader.Positions()
	if end < pos.End {
		// The logs of a paused topic are not compared. Its lag must not pass for 0.
		return fmt.Errorf("the source's log ends at offset %d, below the mirror's end offset %d", end, pos.End)
	}
	t.leader.SetSourceEnd(t.lastEpochAtSource(end))
	if t.p.noteSourceEnd(end, pos.HighWatermark, now) {
		t.goal.link.reportSome(t.p, events.MirrorContinued, "")
	}
	return nil
}

// lastEpochAtSource says which positions of consumers are valid from the log's last epoch on. sourceEnd is the source's high
// watermark.
func (t *task) lastEpochAtSource(sourceEnd int64) partitionstate.SourceEpoch {
	known := partitionstate.SourceEpoch{Epoch: t.lastEpoch, End: sourceEnd}
	switch {
	case t.lastEpoch == partitionstate.NoEpoch:
	// An empty log has no epoch to describe.
	case t.lastEpoch == t.sourceEpoch:
		// The source still writes in that epoch. A consumer that has read there since sourceEnd was seen would be reset.
		known.End = math.MaxInt64
	case t.lastEpoch == t.lastEnded.Epoch:
		known.End = t.lastEnded.Offset
		known.Next = t.sourceEpoch
	case t.lastEpoch == t.endedEpoch.Epoch:
		// A position in that epoch beyond its end, as in the tail that a failback has removed, must not pass for valid.
		known.End = t.endedEpoch.Offset
	}
	return known
}
