package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/replication/replica"
	ledgerevents "github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/sim/oracle"
)

// A replica that truncates committed records must record a warning event with their offsets, and must keep the records for the
// grace period. This file finds such truncations without relying on either: it looks at a replica's offsets before each change
// of a segment file. If the high watermark was 90 and the log now ends at 70, the committed offsets [70, 90) were truncated.

// observation is the state of a replica when the simulator last looked at it.
type observation struct {
	partitionstate.Positions
	replica *replica.Partition
	at      time.Time
	// diverged is set if the leader has reported a divergence, and the replica's end offset has not changed since.
	diverged bool
}

// truncation is the removal of the committed offsets [from, to) from a replica.
type truncation struct {
	topicPartition
	offsetRange
	by      *process
	topicID kafka.UUID
	// The log end offset moved back between these two times.
	after, before time.Time
	// restartsCopy is set if the replica emptied its log, although the leader had reported no divergence.
	restartsCopy bool
	records      []oracle.Sought
	notKept      []oracle.Sought
}

// diskError is a failure that the simulator has injected into a file operation.
type diskError struct {
	at   time.Time
	path string
	err  error
}

// parsePartition parses a name such as orders-0, for which oracle.IsPartition is true.
func parsePartition(name string) topicPartition {
	dash := strings.LastIndexByte(name, '-')
	number, err := strconv.ParseInt(name[dash+1:], 10, 32)
	must(err)
	return topicPartition{name[:dash], int32(number)}
}

// dirName returns the name of the partition's directory.
func (tp topicPartition) dirName() string { return fmt.Sprintf("%s-%d", tp.topic, tp.partition) }

// observeBefore observes the replica whose segment a file operation is about to change.
func (l *process) observeBefore(op vfs.Operation) {
	if op.Kind != vfs.OpWrite && op.Kind != vfs.OpTruncate && op.Kind != vfs.OpRename {
		return
	}
	partition, file := partitionOfPath(op.Name)
	n := l.node.Load()
	if !strings.Contains(file, ".log") || n == nil || n.Replicas() == nil {
		return
	}
	tp := parsePartition(partition)
	if one, err := n.Replicas().Partition(tp.topic, tp.partition); err == nil {
		l.observe(one, false)
	}
}

// observe records a truncation if a replica ends below the high watermark that it had at the previous call. diverged says that
// the leader has just reported a divergence.
func (l *process) observe(one *replica.Partition, diverged bool) {
	h := l.h
	h.mu.Lock()
	defer h.mu.Unlock()
	// A killed process runs on for a moment, on a copy of the disks that nobody will read.
	if h.process != l || l.node.Load() == nil {
		return
	}
	key := kafka.TopicIDPartition{TopicID: one.TopicID(), Partition: one.ID()}
	was, now := l.observed[key], one.Positions()
	if was.replica != one {
		was = observation{} // the replica was removed from this broker, and created again
	}
	l.observed[key] = observation{
		Positions: now, replica: one, at: time.Now(), diverged: diverged || (was.diverged && now.End == was.End),
	}
	committed := offsetRange{from: max(now.End, was.LogStart, was.LocalLogStart), to: was.HighWatermark}
	if committed.from >= committed.to {
		return
	}
	t := truncation{
		topicPartition: topicPartition{one.Topic(), one.ID()}, offsetRange: committed, by: l, topicID: one.TopicID(),
		after: was.at, before: time.Now(), restartsCopy: now.End == now.LogStart && !was.diverged,
	}
	t.records = h.truncatedRecordsLocked(t)
	t.notKept = h.reader.Discarded(h.disks, t.dirName()).Missing(t.records)
	h.truncations = append(h.truncations, t)
}

// truncatedRecordsLocked returns the records of a truncation, from the latest saved copy that reaches the old high watermark.
// The caller holds h.mu.
func (h *host) truncatedRecordsLocked(t truncation) []oracle.Sought {
	isOtherTopic := func(l oracle.Log) bool { return l.Topic != t.topicID }
	for _, saved := range slices.Backward(h.past[t.dirName()]) {
		if saved.Until.Before(t.by.began) || saved.ByFault {
			break
		}
		if c := slices.DeleteFunc(slices.Clone(saved.Before), isOtherTopic); c.End() >= t.to {
			return c.Records(t.from, t.to)
		}
	}
	return nil
}

func (h *host) committedTruncations() []truncation {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.truncations)
}

// checkTruncations checks that every truncation of committed records has its event, and has kept the records.
func (w *world) checkTruncations() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range w.hosts {
		for _, t := range h.committedTruncations() {
			if err := w.checkTruncation(t); err != nil {
				return fmt.Errorf("node %d truncated the committed offsets [%d, %d) of %s at %s: %w", h.id, t.from, t.to,
					t.dirName(), t.before.Sub(w.lines.began), err)
			}
		}
	}
	return nil
}

func (w *world) checkTruncation(t truncation) error {
	// A follower that may have missed a tombstone empties its log, and copies the same history again. That loses nothing.
	copiesAgain := t.restartsCopy && w.compacts(w.partition(t.topicID, t.partition))
	event := t.event()
	switch {
	case event == nil && (t.metDiskError(syscall.EIO) || t.metDiskError(syscall.ENOSPC)):
		w.coverage.excuse(diskFailed)
	case event == nil:
		return errors.New("want a truncation event with these offsets, but the node has recorded none")
	case !event.Warning && !copiesAgain:
		return fmt.Errorf("want a warning, but the event is routine: %+v", *event)
	}
	switch {
	case len(t.notKept) == 0:
		if event != nil && len(t.records) > 0 {
			w.coverage.hit("truncate: committed records, reported and kept")
		}
	case copiesAgain:
		w.coverage.excuse(copiedAgain)
	case t.metDiskError(syscall.ENOSPC):
		w.coverage.excuse(diskFull)
	default:
		return fmt.Errorf("want the records kept for the grace period, but %d of %d are not, from offset %d on",
			len(t.notKept), len(t.records), t.notKept[0].Offset)
	}
	return nil
}

// event returns the first event of the truncating process that covers the truncated offsets, or nil.
func (t truncation) event() *ledgerevents.Event {
	var first *ledgerevents.Event
	for _, e := range t.by.node.Load().Ledger().OfKinds(ledgerevents.Truncation) {
		// The event goes from the old log end offset to the new log end offset.
		change := ledgerevents.Decode[ledgerevents.TruncationInfo](e)
		covers := e.Topic == t.topic && e.Partition == t.partition && change.To <= t.from && t.to <= change.From
		if covers && !e.Time.Before(t.after) && (first == nil || e.Sequence < first.Sequence) {
			first = e
		}
	}
	return first
}

// metDiskError reports whether the simulator made a file operation of the process fail with err during the truncation.
func (t truncation) metDiskError(err error) bool {
	// On a slow disk, the file operations of one truncation are spread over several seconds.
	const margin = 10 * time.Second
	t.by.h.mu.Lock()
	defer t.by.h.mu.Unlock()
	return slices.ContainsFunc(t.by.diskErrors, func(d diskError) bool {
		isDuring := d.at.After(t.after.Add(-margin)) && d.at.Before(t.before.Add(margin))
		return isDuring && errors.Is(d.err, err) && !strings.HasPrefix(d.path, "/meta")
	})
}
