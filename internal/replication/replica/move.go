package replica

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/history"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

// Errors returned by MoveReplica.
var (
	// ErrReplicaNotHere means that this broker has no replica yet. The directory is remembered as the preferred one.
	ErrReplicaNotHere = errors.New("this broker has no replica of the partition")
	// ErrUnknownLogDir, ErrCordonedLogDir and ErrTopicNameTooLong are aliases of log errors.
	ErrUnknownLogDir    = log.ErrUnknownLogDir
	ErrCordonedLogDir   = log.ErrCordoned
	ErrTopicNameTooLong = log.ErrTopicNameTooLong
)

// move relocates a replica to another log directory (KIP-113). A future replica fetches from the current one and
// replaces it once it has caught up and the controller has committed the directory assignment.
type move struct {
	m      *Manager
	p      *Partition
	dest   string
	destID kafka.UUID // if zero, the controller is not notified
	source Leader
	cancel context.CancelCauseFunc // aborts the move
	done   chan struct{}

	reportedAt time.Time // when the assignment to dest was last sent to the controller; zero if never
	lastError  string    // last logged error
}

// moves tracks the running moves, and the preferred directories of partitions that are not hosted yet.
type moves struct {
	mu            sync.Mutex
	all           map[*Partition]*move
	preferredDirs map[kafka.TopicPartition]string
	slots         chan struct{}
	ctx           context.Context
	cancel        context.CancelFunc
	running       sync.WaitGroup
	ended         bool
}

func newMoves(threads int) *moves {
	s := &moves{
		all: map[*Partition]*move{}, preferredDirs: map[kafka.TopicPartition]string{},
		slots: make(chan struct{}, threads),
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	return s
}

func (s *moves) close() {
	s.mu.Lock()
	s.ended = true
	s.mu.Unlock()
	s.cancel()
	s.running.Wait()
}

// MoveReplica starts moving a replica to the log directory at path and returns immediately. It aborts any move to a
// different directory, so passing the current directory cancels a move. Errors: ErrTopicNameTooLong, ErrUnknownLogDir,
// ErrCordonedLogDir, ErrReplicaNotHere, partitionstate.ErrUnknownTopicOrPartition, *log.StorageError.
func (m *Manager) MoveReplica(topic string, partition int32, path string) error {
	tp := kafka.TopicPartition{Topic: topic, Partition: partition}
	if err := m.o.Dirs.CheckFuture(tp, path); err != nil {
		return err
	}
	p, err := m.Partition(topic, partition)
	switch {
	case errors.Is(err, partitionstate.ErrNotLeaderOrFollower):
		// A reassignment tool names the directory before the reassignment creates the replica (KIP-113).
		m.moves.mu.Lock()
		m.moves.preferredDirs[tp] = path
		m.moves.mu.Unlock()
		return ErrReplicaNotHere
	case err != nil:
		return err
	}
	m.applying.Lock() // prevents a concurrent drop
	defer m.applying.Unlock()
	if err := p.Err(); err != nil {
		// It was dropped between the lookup and the lock.
		return err
	}
	if mv := m.moveOf(p); mv != nil {
		if mv.dest == path {
			// A repeated request must not discard what has been copied.
			return nil
		}
		m.endMove(p, "a different log directory was requested")
	}
	if p.directory() == path {
		// The replica is there already. If a move was running, the request has canceled it.
		return nil
	}
	start := p.Positions().LogStart
	if _, err := m.o.Dirs.CreateFuture(tp, path, start); err != nil {
		return err
	}
	m.o.Logger.Info("log directory move started", "topic", topic, "partition", partition, "from", p.directory(),
		"to", path, "logStart", start,
		"endOffset", p.Positions().End)
	m.beginMove(p, path)
	return nil
}

func (m *Manager) moveOf(p *Partition) *move {
	m.moves.mu.Lock()
	defer m.moves.mu.Unlock()
	return m.moves.all[p]
}

// beginMove starts replicating p to its existing future replica.
func (m *Manager) beginMove(p *Partition, path string) {
	mv := &move{m: m, p: p, dest: path, source: m.Local(), done: make(chan struct{})}
	for id, at := range m.o.Directories {
		if at == path {
			mv.destID = id
		}
	}
	ctx, cancel := context.WithCancelCause(m.moves.ctx)
	mv.cancel = cancel
	m.moves.mu.Lock()
	defer m.moves.mu.Unlock()
	if m.moves.ended {
		// Close has begun. The future replica stays on disk, and the move resumes after a restart.
		cancel(nil)
		return
	}
	m.moves.all[p] = mv
	m.moves.running.Go(func() {
		defer close(mv.done)
		defer cancel(nil)
		// On shutdown, keep the future replica so that the move resumes after a restart.
		if cause := mv.run(ctx); cause != nil && m.moves.ctx.Err() == nil {
			mv.abort(cause)
		}
		m.moves.mu.Lock()
		defer m.moves.mu.Unlock()
		delete(m.moves.all, p)
	})
}

// resumeMoves resumes moves interrupted by a restart and starts those requested before the replica existed.
func (m *Manager) resumeMoves(changed []assignment) {
	m.moves.mu.Lock()
	none := len(m.moves.preferredDirs) == 0
	m.moves.mu.Unlock()
	if futures := m.o.Dirs.Futures(); none && len(futures) == 0 {
		// This is the usual case, in which Apply need not look at each partition.
		return
	}
	for _, a := range changed {
		p := m.hosted(a)
		if p == nil || p.Err() != nil {
			continue
		}
		tp := p.name()
		m.moves.mu.Lock()
		preferredDir, hasPreferred := m.moves.preferredDirs[tp]
		delete(m.moves.preferredDirs, tp)
		running := m.moves.all[p] != nil
		m.moves.mu.Unlock()
		if running {
			continue
		}
		if l, ok := m.o.Dirs.Future(tp); ok {
			// The future replica is from before a restart.
			path := l.LogDir()
			m.o.Logger.Info("log directory move resumed", "topic", p.topic, "partition", p.id, "from", p.directory(),
				"to", path)
			m.beginMove(p, path)
		} else if hasPreferred && preferredDir != p.directory() {
			if _, err := m.o.Dirs.CreateFuture(tp, preferredDir, p.Positions().LogStart); err != nil {
				m.o.Logger.Warn("failed to create future replica", "topic", p.topic, "partition", p.id,
					"to", preferredDir, "cause", err)
				continue
			}
			m.beginMove(p, preferredDir)
		}
	}
}

// endMove aborts p's move, if any, and waits for its goroutine to exit.
func (m *Manager) endMove(p *Partition, cause string) {
	if mv := m.moveOf(p); mv != nil {
		mv.cancel(errors.New(cause))
		<-mv.done
	}
}

// abort deletes the future replica and reverts the directory assignment.
func (mv *move) abort(cause error) {
	m, p := mv.m, mv.p
	m.o.Logger.Info("log directory move aborted", "topic", p.topic, "partition", p.id, "to", mv.dest, "cause", cause)
	if err := m.o.Dirs.DropFuture(p.name()); err != nil {
		m.o.Logger.Warn("failed to delete future replica", "topic", p.topic, "partition", p.id, "error", err)
	}
	if !mv.reportedAt.IsZero() {
		// The controller may have committed the destination, where there is no log now.
		mv.report(p.directory())
	}
}

// report assigns the replica to the log directory at path, unless the replica has stopped. A stopped replica may have been
// reported as lost, and a later report would let the controller keep a leader that serves nothing.
func (mv *move) report(path string) {
	mv.m.reporting.Lock()
	defer mv.m.reporting.Unlock()
	if mv.p.Err() == nil {
		mv.m.assignDirectory(mv.p, path)
	}
}

// reportDirectory sends the replica's current directory to the controller.
func (m *Manager) reportDirectory(p *Partition) {
	m.reporting.Lock()
	defer m.reporting.Unlock()
	m.assignDirectory(p, p.directory())
}

// assignDirectory asks the controller to assign the replica to the log directory at path. The caller holds m.reporting.
func (m *Manager) assignDirectory(p *Partition, path string) {
	for id, at := range m.o.Directories {
		if at == path && m.o.DirectoryAssigned != nil {
			m.o.DirectoryAssigned(p.topicID, p.id, id)
		}
	}
}

// run replicates until the future replica is promoted, or returns the error that ended the move.
func (mv *move) run(ctx context.Context) error {
	// Compaction could remove tombstones that the future replica has yet to copy, which would make it start again.
	mv.p.log().PauseCleaning(true)
	defer func() { mv.p.log().PauseCleaning(false) }()
	defer mv.source.Close()
	pause := time.Duration(0)
	for ctx.Err() == nil && mv.p.Err() == nil {
		if held := mv.m.moveRate.pause(mv.m.now()); held > 0 {
			sleep(ctx, held)
			continue
		}
		future, ok := mv.m.o.Dirs.Future(mv.p.name())
		if !ok {
			return errors.New("future replica no longer exists")
		}
		step, err := mv.round(ctx, future)
		switch {
		case mv.p.directory() == mv.dest:
			// The round has promoted the future replica. A report of the old directory may have followed the assignment, as
			// when its full disk had space again, and the controller keeps the latest report.
			mv.report(mv.dest)
			return nil
		case ctx.Err() != nil:
			// The move was aborted, which is also the cause of any error of this round.
		case step == partitionstate.FollowFail:
			mv.warn("replication failed", err)
			return err
		case err != nil:
			mv.warn("replication failed; retrying", err)
			pause = backoff.Next(pause, firstBackoff, mv.m.o.FetchBackoff)
		default:
			pause, mv.lastError = 0, ""
		}
		if pause > 0 {
			sleep(ctx, pause)
		}
	}
	<-ctx.Done() // the code that stopped the partition also cancels the move
	return context.Cause(ctx)
}

// warn logs an error, unless it repeats the previous one.
func (mv *move) warn(what string, err error) {
	reason := fmt.Sprint(err)
	if reason == mv.lastError {
		return
	}
	mv.lastError = reason
	mv.m.o.Logger.Warn("log directory move: "+what, "topic", mv.p.topic, "partition", mv.p.id, "to", mv.dest,
		"cause", reason)
}

// query returns the future replica's next fetch, with its offsets and epochs.
func (mv *move) query(future *log.Log) (q FollowQuery, pos partitionstate.Positions, epochs leaderepoch.Cache) {
	v := future.View()
	defer v.Release()
	return mv.p.queryFor(v, mv.p.Role().LeaderEpoch), positionsOf(v), v.Epochs
}

// round promotes the future replica if it is ready, and otherwise performs one fetch.
func (mv *move) round(ctx context.Context, future *log.Log) (partitionstate.FollowStep, error) {
	// Hold a slot for one round only, so that all moves progress: DeleteRecords waits for every future replica.
	select {
	case mv.m.moves.slots <- struct{}{}:
		defer func() { <-mv.m.moves.slots }()
	case <-ctx.Done():
		return partitionstate.FollowIgnore, nil
	}
	if logStart := mv.p.Positions().LogStart; startsAbove(future, logStart) {
		return mv.failure(startAgain(future, logStart))
	}
	q, pos, epochs := mv.query(future)
	// The controller is asked only once the copy has caught up, so that the metadata names a nearly complete log.
	if pos.End == mv.p.Positions().End && mv.accepted() {
		promoted, err := mv.promote(future)
		if err != nil {
			return mv.failure(err)
		}
		if promoted {
			return partitionstate.FollowIgnore, nil
		}
	}
	responses, err := mv.source.Fetch(ctx, []FollowQuery{q}, nil)
	if err != nil || len(responses) != 1 {
		return partitionstate.FollowBackoff, err
	}
	a := &responses[0]
	lostAllEpochs := q.LastFetchedEpoch == partitionstate.NoEpoch && endsInRemoteTier(pos)
	lostDivergingEpoch := a.Diverging && partitionstate.EpochLost(a.DivergingEpoch.Epoch, pos, epochs)
	if lostAllEpochs || lostDivergingEpoch {
		// Only a rebuild restores the epochs of a future replica.
		return mv.failure(future.TruncateTo(pos.LogStart, "the leader epochs of its remote records are lost"))
	}
	switch step := partitionstate.Follow(q.FollowPosition, q.FollowPosition, a.FollowResponse); step {
	case partitionstate.FollowAppend:
		return mv.appendFetched(future, q, a)
	case partitionstate.FollowTruncate:
		truncation := partitionstate.TruncationFor(a.DivergingEpoch, epochs, pos.HighWatermark, pos.End)
		return mv.failure(mv.p.truncateDiverged(future, truncation.To, "diverged from the current replica"))
	case partitionstate.FollowRange:
		return mv.outOfRange(ctx, future, q)
	case partitionstate.FollowTiered:
		// The future replica shares the remote records, so it only needs the state at their end.
		state, err := mv.p.remoteState(ctx, mv.source, q, false)
		if err != nil {
			return partitionstate.FollowBackoff, err
		}
		defer mv.p.wait.all() // DeleteRecords also waits for the future replica
		return mv.failure(startAfter(future, state))
	case partitionstate.FollowIgnore:
		return step, nil
	default:
		return partitionstate.FollowBackoff, a.Err // retry until the role settles or the partition stops
	}
}

// startsAbove reports whether the future replica lacks the records at the current replica's log start offset. That offset
// moves back if a new leader has missed a DeleteRecords request, and the current replica then fetches the records again.
// The future replica only fetches at its end, so it would never get them.
func startsAbove(future *log.Log, logStart int64) bool {
	v := future.View()
	defer v.Release()
	if v.PresumesRemote() {
		// A crash has lost its log start offset. The records below its first segment need not be in the remote tier.
		return v.LocalLogStartOffset > logStart
	}
	return v.LogStartOffset > logStart
}

// startAgain empties the future replica, so that it fetches from logStart on.
func startAgain(future *log.Log, logStart int64) error {
	// Otherwise the truncation would report committed records as lost, although the current replica has them.
	future.SetHighWatermark(positionsOfLog(future).LogStart)
	return future.TruncateFullyAndStartAt(logStart, "the current replica's log start offset has moved back")
}

// outOfRange handles OFFSET_OUT_OF_RANGE by comparing the future replica with the offsets of the current one.
func (mv *move) outOfRange(ctx context.Context, future *log.Log, q FollowQuery) (partitionstate.FollowStep, error) {
	latest, earliest, err := fetchRange(ctx, mv.source, q)
	if err != nil {
		return partitionstate.FollowBackoff, err
	}
	switch step, to := partitionstate.OutOfRange(q.FetchOffset, latest, earliest); step {
	case partitionstate.RangeTruncate:
		return mv.failure(mv.p.truncateDiverged(future, to, "beyond the current replica's log end offset"))
	case partitionstate.RangeStartOver:
		return mv.failure(future.TruncateFullyAndStartAt(to, "below the current replica's log start offset"))
	case partitionstate.RangeUnknown:
		return partitionstate.FollowBackoff, errRangeUnknown
	default:
		return partitionstate.FollowBackoff, errInRange
	}
}

// appendFetched appends fetched records, then updates the high watermark and log start offset.
func (mv *move) appendFetched(future *log.Log, q FollowQuery, a *Followed) (partitionstate.FollowStep, error) {
	defer mv.p.wait.all() // DeleteRecords also waits for the future replica
	if ok, err := mv.p.prepareCopy(future, a); !ok || err != nil {
		return mv.failure(err)
	}
	if len(a.Records) > 0 {
		mv.m.moveRate.charge(len(a.Records), mv.m.now())
		if err := appendReplicated(future, (*log.Log).AppendAsFollower, a.Records, q.CurrentLeaderEpoch,
			a.LogStart); err != nil {
			return mv.failure(err)
		}
	}
	return mv.failure(mv.updateBounds(future, a.HighWatermark, a.LogStart))
}

// updateBounds updates the future replica's high watermark and log start offset.
func (mv *move) updateBounds(future *log.Log, hw, start int64) error {
	pos := positionsOfLog(future)
	pos.HighWatermark = partitionstate.FollowerHighWatermark(hw, pos)
	future.SetHighWatermark(pos.HighWatermark)
	if start > pos.End {
		// The source has deleted everything replicated so far.
		return future.TruncateFullyAndStartAt(start, "below the current replica's log start offset")
	}
	if next, ok := partitionstate.FollowerLogStart(start, pos); ok {
		return future.AdvanceLogStart(next, "the current replica's log start offset")
	}
	return nil
}

// failure maps a future replica's error, which may be nil, to the next step. The caller must hold no locks.
func (mv *move) failure(err error) (partitionstate.FollowStep, error) {
	var storage *log.StorageError
	switch {
	case err == nil:
		return partitionstate.FollowAppend, nil
	case errors.As(err, &storage) && storage.Offline:
		mv.m.DirectoryOffline(storage.Dir, storage)
	case log.IsFull(err) && !errors.Is(err, errPromote):
		// Space may become free. After a failed promotion, however, the future replica is discarded.
		return partitionstate.FollowBackoff, err
	}
	return partitionstate.FollowFail, err
}

// reportInterval is how long a move waits for its directory assignment before it sends the assignment again.
const reportInterval = 5 * time.Second

// accepted reports whether the controller has assigned the replica to dest, and requests the assignment if that is due.
func (mv *move) accepted() bool {
	if mv.destID == (kafka.UUID{}) || mv.m.o.DirectoryAssigned == nil {
		// The metadata does not track directories, so there is nothing to wait for.
		return true
	}
	// Another report for this replica can replace the assignment, as when its full disk has space again. A move that asked
	// only once would then wait until the broker restarts.
	if now := mv.m.now(); now.Sub(mv.reportedAt) >= reportInterval {
		mv.reportedAt = now
		mv.report(mv.dest)
	}
	if t, ok := mv.m.image.Load().TopicByID(mv.p.topicID); ok {
		if state, ok := t.Partition(mv.p.id); ok {
			at, _ := state.Directory(mv.m.o.BrokerID)
			return at == mv.destID
		}
	}
	return false
}

// lastBytes limits the bytes replicated during promotion, while appends are blocked.
const lastBytes = 4 << 20

// promote replaces the current log with the future replica, blocking appends, role changes and high watermark updates
// meanwhile. It returns false if the future replica is too far behind or has diverged.
func (mv *move) promote(future *log.Log) (promoted bool, err error) {
	// Do the large first fsync before taking the locks.
	if err := future.Flush(); err != nil {
		return false, err
	}
	p := mv.p
	p.roleMu.Lock()
	p.mu.Lock()
	defer func() {
		p.mu.Unlock()
		p.roleMu.Unlock()
		p.wait.all()
	}()
	if err := p.Err(); err != nil {
		return false, err
	}
	old := p.log()
	v := old.View()
	defer v.Release()
	if startsAbove(future, v.LogStartOffset) {
		return false, nil // the next round starts again
	}
	// Check for divergence first: appending a batch of the latest epoch would hide records that the source has
	// truncated.
	if q, _, _ := mv.query(future); divergesFrom(v, q) {
		return false, nil // the next fetch detects the divergence
	}
	before := future.View()
	missed := before.Missed(v.Removal)
	before.Release()
	if missed {
		return false, nil // the next fetch restarts the future replica
	}
	if err := future.ContinueCopy(v.Removal); err != nil {
		return false, err
	}
	if reliedTo := v.ReliedTo(); positionsOfLog(future).End < reliedTo {
		// The current replica was compacted since the last fetch, beyond the end of the future one.
		if err := future.InheritCompaction(reliedTo); err != nil {
			return false, err
		}
	}
	if complete, err := mv.copyRest(future, v); !complete || err != nil {
		return false, err
	}
	if err := mv.updateBounds(future, v.HighWatermark, v.LogStartOffset); err != nil {
		return false, err
	}
	w := future.View()
	same := w.EndOffset == v.EndOffset && w.LogStartOffset == v.LogStartOffset &&
		epochsMatch(w.Epochs, v.Epochs, v.LogStartOffset, v.EndOffset)
	w.Release()
	if !same {
		return false, nil // the next fetch detects the divergence
	}
	// The copied batches do not tell of epochs without records, such as a new leader's own.
	if err := future.AdoptEpochs(v.Epochs); err != nil {
		return false, err
	}
	from := p.directory()
	err = p.m.o.Dirs.Promote(p.name(), p.use)
	if err != nil {
		return false, fmt.Errorf("%w: %w", errPromote, err)
	}
	p.advanceLocked(p.m.now()) // records that awaited a flush are now durable
	role := p.role.Load()
	p.m.o.Logger.Info("log directory move completed", "topic", p.topic, "partition", p.id, "from", from, "to", mv.dest,
		"leaderEpoch", role.LeaderEpoch, "logStart", v.LogStartOffset, "highWatermark", v.HighWatermark,
		"endOffset", v.EndOffset)
	return true, nil
}

// divergesFrom reports whether the log that q continues may have records that source lacks.
func divergesFrom(source *log.View, q FollowQuery) bool {
	if q.LastFetchedEpoch == partitionstate.NoEpoch || q.FetchOffset <= source.LogStartOffset {
		// There is no epoch to compare, or no offset that both logs have.
		return false
	}
	current := history.Log{Epochs: source.Epochs, End: source.EndOffset}
	verdict := history.ComparePosition(current, q.LastFetchedEpoch, q.FetchOffset)
	if verdict.Relation == history.Unknown || verdict.Relation == history.Diverges {
		return true
	}
	// If the source has lost that epoch, its end was only a guess.
	return partitionstate.EpochLost(q.LastFetchedEpoch, positionsOf(source), source.Epochs)
}

// copyRest appends the records of source that the future replica lacks. It gives up after lastBytes, because producers
// are blocked meanwhile.
func (mv *move) copyRest(future *log.Log, source *log.View) (complete bool, err error) {
	for left := lastBytes; ; {
		end := positionsOfLog(future).End
		if end >= source.EndOffset {
			return true, nil
		}
		if left <= 0 {
			return false, nil
		}
		data, err := source.Read(end, source.EndOffset, localMaxBytes, true)
		if err != nil {
			return false, err
		}
		records, err := data.ReadAll(nil)
		if err != nil {
			return false, err
		}
		left -= len(records)
		leaderEpoch := mv.p.Role().LeaderEpoch
		err = appendReplicated(future, (*log.Log).AppendAsFollower, records, leaderEpoch, source.LogStartOffset)
		if err != nil {
			return false, err
		}
	}
}

var errPromote = errors.New("failed to promote future replica")

// epochsMatch reports whether a future replica's epochs match the log's in [start, end), ignoring empty epochs.
func epochsMatch(future, log leaderepoch.Cache, start, end int64) bool {
	if start == end {
		// There are no records whose epochs could differ.
		return true
	}
	for _, e := range future.TruncateFromEnd(end).Entries() {
		// An entry at the log start offset may have been moved there, and so need not have a batch.
		if actual, _ := log.ForOffset(e.StartOffset); e.StartOffset > start && actual != e.Epoch {
			return false
		}
	}
	verdict := history.Compare(history.Log{Epochs: future, End: end}, history.Log{Epochs: log, End: end})
	writtenWithoutEpochs := future.TruncateFromEnd(end).Len() == 0 && log.TruncateFromEnd(end).Len() == 0
	return verdict.Relation == history.Same || writtenWithoutEpochs
}
