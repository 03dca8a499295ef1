package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// A replica that is reassigned to other brokers is normally redundant. But if it was cut off or down, it may have missed an
// unclean election or the rollback of a leader's disk, and have the only copy of committed records. A follower finds that out
// when it truncates, and this replica will never fetch again. So its log stays on the disk, without serving requests, until
// its leader epochs have been compared with the leader's. A restart in between only repeats the comparison.

// movedLogs holds the logs of reassigned replicas that have not been compared yet.
type movedLogs struct {
	added signal

	mu  sync.Mutex // changes also hold Manager.applying
	all map[kafka.TopicPartition]*movedLog
}

// movedLog is the log of a reassigned replica.
type movedLog struct {
	name    kafka.TopicPartition
	topicID kafka.UUID
	log     *log.Log
	// foundAtStart is set if the move happened while this broker was down. The metadata may then be older than the log in a way
	// that leader epochs do not show, so the log is kept for the grace period even if it agrees with the leader's.
	foundAtStart bool

	// failingSince is when the comparisons began to fail although the partition had a leader, or zero. Only
	// compareMovedLogs uses it.
	failingSince time.Time
	// stuck is set once they have failed for movedLogPatience. It has the latest error.
	stuck atomic.Pointer[StuckMove]
}

// movedLogPatience is how long the comparison of a moved log may fail before that is reported. It outlasts the restart of a
// leader.
const movedLogPatience = 5 * time.Minute

// movedLogLinger is how long the connections to the leaders stay open after the last comparison. The balancer moves replicas
// every second, and a connection with TLS and SASL costs far more than a comparison.
const movedLogLinger = 10 * time.Second

// StuckMove is a reassigned replica whose log stays on the disk, because it cannot be compared with the leader's.
type StuckMove struct {
	Topic     string
	Partition int32
	// Leader is the broker that was asked last, and Cause the error.
	Leader int32
	Cause  string
}

// StuckMoves returns the reassigned replicas whose comparison has failed for minutes, sorted by partition. It leaves out
// those whose partition has no leader.
func (m *Manager) StuckMoves() (all []StuckMove) {
	for _, moved := range m.moved.sorted() {
		if stuck := moved.stuck.Load(); stuck != nil {
			all = append(all, *stuck)
		}
	}
	return all
}

// comparisonFailed notes that a leader has not answered about a moved log, and warns once if that lasts.
func (m *Manager) comparisonFailed(moved *movedLog, leader int32, cause error) {
	if moved.failingSince.IsZero() {
		moved.failingSince = m.now()
	}
	if m.now().Sub(moved.failingSince) < movedLogPatience {
		return
	}
	stuck := &StuckMove{Topic: moved.name.Topic, Partition: moved.name.Partition, Leader: leader, Cause: cause.Error()}
	if isFirst := moved.stuck.Swap(stuck) == nil; isFirst {
		m.o.Logger.Warn("the log of a reassigned replica cannot be compared with the leader's; keeping it and retrying",
			"topic", stuck.Topic, "partition", stuck.Partition, "leader", leader, "cause", cause)
	}
}

func (s *movedLogs) add(moved *movedLog) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all[moved.name] = moved
	s.added.wake()
}

// remove reports whether moved was still in the set.
func (s *movedLogs) remove(moved *movedLog) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all[moved.name] != moved {
		return false
	}
	delete(s.all, moved.name)
	return true
}

// sorted returns the logs in a repeatable order.
func (s *movedLogs) sorted() []*movedLog {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.all), func(a, b *movedLog) int { return a.name.Compare(b.name) })
}

// findMovedLogs registers the logs that Load has opened although they are no longer assigned to this broker.
func (m *Manager) findMovedLogs(img *metadata.Image) {
	for _, l := range m.o.Dirs.Logs() {
		name := kafka.TopicPartition{Topic: l.Topic(), Partition: l.Partition()}
		if a, ok := assignmentOf(img, name); ok && !m.isReplica(a.state) {
			m.moved.add(&movedLog{name: name, topicID: a.topic.ID, log: l, foundAtStart: true})
		}
	}
}

// retire disposes of the log of a partition that was stopped because it is reassigned.
func (m *Manager) retire(p *Partition) {
	v := p.log().View()
	hasCommittedRecords := v.HighWatermark > v.LocalLogStartOffset
	v.Release()
	if hasCommittedRecords && m.o.Leader != nil {
		m.moved.add(&movedLog{name: p.name(), topicID: p.topicID, log: p.log()})
		return
	}
	m.deleteLog(p.name(), log.Delete)
}

// reviewMovedLogs ends the wait of the logs that no leader will be asked about. The caller holds m.applying.
func (m *Manager) reviewMovedLogs(img *metadata.Image) {
	for _, moved := range m.moved.sorted() {
		a, exists := assignmentOf(img, moved.name)
		switch {
		case !exists || a.topic.ID != moved.topicID:
			// The topic was deleted. A new one may need the directory's name.
			m.moved.remove(moved)
			m.discardLog(moved.name, moved.topicID)
		case m.isReplica(a.state):
			// The replica was moved back. It gets this log again, and compares it as a follower.
			m.moved.remove(moved)
		}
	}
}

// compareMovedLogs disposes of moved logs as their leaders respond, until ctx is done.
func (m *Manager) compareMovedLogs(ctx context.Context) {
	leaders := map[int32]Leader{}
	disconnect := func() {
		for _, leader := range leaders {
			leader.Close()
		}
		clear(leaders)
	}
	defer disconnect()
	var pause time.Duration
	var retry, unused <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-unused:
			disconnect()
			continue
		case <-m.moved.added:
			pause = 0
		case <-retry:
		}
		retry = nil
		if !m.compareMovedLogsOnce(ctx, leaders) {
			pause = backoff.Next(pause, firstBackoff, m.o.FetchBackoff)
			retry = time.After(pause)
		}
		unused = time.After(movedLogLinger)
	}
}

// compareMovedLogsOnce asks about each moved log once, and reports whether all were answered. It adds the connections that
// it opens to leaders, by broker ID.
func (m *Manager) compareMovedLogsOnce(ctx context.Context, leaders map[int32]Leader) (done bool) {
	done = true
	failed := map[int32]error{} // so that a hung leader costs one timeout
	for _, moved := range m.moved.sorted() {
		a, exists := assignmentOf(m.image.Load(), moved.name)
		if !exists || a.topic.ID != moved.topicID || !m.ledElsewhere(a.state) {
			// There is nobody to ask. A partition without a leader is reported as such, and the time starts
			// again with its next leader.
			moved.failingSince = time.Time{}
			moved.stuck.Store(nil)
			done = false
			continue
		}
		id := a.state.Leader
		if failed[id] != nil {
			m.comparisonFailed(moved, id, failed[id])
			done = false
			continue
		}
		if leaders[id] == nil {
			leaders[id] = m.o.Leader(id)
		}
		sharedEnd, err := m.sharedEnd(ctx, moved, leaders[id], a.state)
		if err != nil {
			// Other errors concern one partition, whose leader has usually not applied the move yet.
			if errors.Is(err, partitionstate.ErrLeaderFailed) {
				failed[id] = err
			}
			m.comparisonFailed(moved, id, err)
			done = false
			continue
		}
		m.disposeOf(moved, sharedEnd)
	}
	return done
}

// sharedEnd returns the offset up to which the leader has the history of the log's committed records (KIP-101). It is the
// high watermark if the leader has them all, and never below the first local record.
//
// Records above the high watermark are not compared. After a crash, some of them may have been committed, but a follower
// cannot tell that either. Their log is then one that was found at the start, and is kept.
func (m *Manager) sharedEnd(ctx context.Context, moved *movedLog, leader Leader, state *metadata.Partition) (int64, error) {
	v := moved.log.View()
	start, end, epochs := v.LocalLogStartOffset, v.HighWatermark, v.Epochs
	v.Release()
	q := FollowQuery{Topic: moved.name.Topic, TopicID: moved.topicID, Partition: moved.name.Partition}
	q.CurrentLeaderEpoch = state.LeaderEpoch
	for end > start {
		ours, known := epochs.TruncateFromEnd(end).Latest()
		if !known {
			return end, nil // records without a leader epoch cannot be compared
		}
		theirs, err := leader.EndOffset(ctx, q, ours.Epoch)
		switch {
		case err != nil:
			return 0, err
		case theirs.Epoch == ours.Epoch:
			return max(start, min(end, theirs.Offset)), nil
		}
		// The leader has no record of that epoch, so the one before it is tried.
		end = ours.StartOffset
	}
	return start, nil
}

// disposeOf deletes a moved log. Its committed records from sharedEnd on are reported, and kept for the grace period.
func (m *Manager) disposeOf(moved *movedLog, sharedEnd int64) {
	m.applying.Lock()
	defer m.applying.Unlock()
	// During the request, the replica may have been moved back, or its topic deleted.
	if m.isClosing() || !m.moved.remove(moved) {
		return
	}
	v := moved.log.View()
	highWatermark, end := v.HighWatermark, v.EndOffset
	v.Release()
	if sharedEnd < highWatermark {
		const cause = "the replica was moved away, and the leader's history differs"
		m.o.Logger.Warn("truncating below the high watermark: records that were acknowledged are lost",
			"topic", moved.name.Topic, "partition", moved.name.Partition, "from", end, "to", sharedEnd,
			"highWatermark", highWatermark, "cause", cause)
		if err := moved.log.TruncateTo(sharedEnd, cause); err != nil {
			// The records could not be set apart, so the whole log is kept.
			m.report("keep the log of a moved replica", m.o.Dirs.Discard(moved.name, cause))
			return
		}
	}
	if moved.foundAtStart {
		cause := "the replica was moved to another broker while this one was down"
		if sharedEnd == highWatermark && highWatermark < end {
			cause += fmt.Sprintf("; the records from offset %d on were not known to be committed, and may exist nowhere else",
				highWatermark)
		}
		m.report("keep the log of a moved replica", m.o.Dirs.Discard(moved.name, cause))
		return
	}
	m.deleteLog(moved.name, log.Delete)
}
