package log

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/quota"
)

// CleanerOptions holds the log.cleaner.* settings.
type CleanerOptions struct {
	Threads           int           // log.cleaner.threads
	DedupeBufferBytes int64         // log.cleaner.dedupe.buffer.size, shared by all threads
	LoadFactor        float64       // log.cleaner.io.buffer.load.factor
	MaxBytesPerSecond float64       // log.cleaner.io.max.bytes.per.second, read and written; 0: no limit
	Backoff           time.Duration // log.cleaner.backoff.ms
}

// NewCleanerOptions returns the options for a broker's effective settings. A disabled cleaner has no threads.
func NewCleanerOptions(broker config.BrokerValues) CleanerOptions {
	o := CleanerOptions{
		Threads:           broker.Int(config.LogCleanerThreads),
		DedupeBufferBytes: broker.Long(config.LogCleanerDedupeBufferSize),
		LoadFactor:        broker.Double(config.LogCleanerIoBufferLoadFactor),
		MaxBytesPerSecond: broker.Double(config.LogCleanerIoMaxBytesPerSecond),
		Backoff:           broker.Duration(config.LogCleanerBackoffMs),
	}
	if !broker.Bool(config.LogCleanerEnable) {
		o.Threads = 0
	}
	return o
}

// DefaultCleanerOptions returns the options if nothing is set.
func DefaultCleanerOptions() CleanerOptions { return NewCleanerOptions(config.Defaults().Values()) }

// CleanerStats holds the cleaner's statistics since startup.
type CleanerStats struct {
	Threads                 int // 0 if the cleaner is disabled
	Passes                  int64
	BytesRead, BytesWritten int64 // segment sizes before and after cleaning
	LastPass                time.Duration
	MaxDirtyRatio           float64 // as of the last scan for work
	UncleanableBytes        int64
	Uncleanable             map[kafka.TopicPartition]Uncleanable
	LastTime                time.Time // end of the last pass; zero if none
}

// Uncleanable describes why compaction of a log has stopped. It is retried after a repair or a restart, or
// once there is the space that it lacked.
type Uncleanable struct {
	Dir    string
	Offset int64
	Cause  string
	// NeededBytes is the disk space that the pass lacked room for, or 0 if it met corrupt data.
	NeededBytes int64
}

// Cleaner compacts logs with cleanup.policy=compact, dirtiest first. It is safe for concurrent use.
type Cleaner struct {
	dirs  *Dirs
	now   func() time.Time
	sleep func(context.Context, time.Duration) error // replaced in tests

	mu          sync.Mutex
	o           CleanerOptions
	busy        map[*Log]bool
	uncleanable map[*Log]Uncleanable
	measured    map[*Log]time.Time // when the NeededBytes of an uncleanable log were determined
	stats       CleanerStats
	allowance   quota.Bucket  // limits bytes read and written
	changed     chan struct{} // signals an options change
}

// NewCleaner returns an idle cleaner. Call Run or CleanOne to compact.
func NewCleaner(dirs *Dirs, o CleanerOptions) *Cleaner {
	return &Cleaner{
		dirs: dirs, now: dirs.o.Now, sleep: sleepFor, o: o, busy: map[*Log]bool{}, uncleanable: map[*Log]Uncleanable{},
		measured: map[*Log]time.Time{}, changed: make(chan struct{}, 1),
	}
}

func sleepFor(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// SetOptions restarts the cleaner threads if the options differ, so that a long backoff or throttle delay under the
// old options does not outlast them. A pass in progress is aborted and repeated.
func (c *Cleaner) SetOptions(o CleanerOptions) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.o == o {
		return
	}
	c.o = o
	c.allowance = quota.Bucket{}
	select {
	case c.changed <- struct{}{}:
	default: // a restart is already pending, and will read the new options
	}
}

func (c *Cleaner) options() CleanerOptions {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.o
}

// Run compacts logs until ctx is done, then waits for the cleaner threads to exit.
func (c *Cleaner) Run(ctx context.Context) {
	for ctx.Err() == nil {
		var threads sync.WaitGroup
		current, stop := context.WithCancel(ctx)
		for range c.options().Threads {
			threads.Go(func() { c.thread(current) })
		}
		select {
		case <-c.changed:
		case <-ctx.Done():
		}
		stop()
		threads.Wait()
	}
}

// thread cleans logs in a loop and backs off when idle or after an error.
func (c *Cleaner) thread(ctx context.Context) {
	for ctx.Err() == nil {
		if cleaned, _ := c.CleanOne(ctx); cleaned {
			continue
		}
		if c.sleep(ctx, max(c.options().Backoff, time.Millisecond)) != nil {
			return
		}
	}
}

// Stats returns a snapshot of the statistics.
func (c *Cleaner) Stats() CleanerStats {
	threads := c.options().Threads
	logs := c.dirs.Logs()
	c.mu.Lock()
	defer c.mu.Unlock()
	// A salvaged or deleted log would otherwise be reported until a cleaner thread next looks for work.
	c.forget(logs)
	s := c.stats
	s.Threads = threads
	s.Uncleanable = map[kafka.TopicPartition]Uncleanable{}
	for l, why := range c.uncleanable {
		s.Uncleanable[l.tp()] = why
		s.UncleanableBytes += l.Size()
	}
	return s
}

// CleanOne compacts the dirtiest eligible log and reports whether a pass completed.
func (c *Cleaner) CleanOne(ctx context.Context) (cleaned bool, err error) {
	now := c.dirs.o.Clocks.Agree(c.now())
	for _, l := range c.dirs.Logs() {
		if err := l.rollIfOverdue(now); err != nil {
			c.dirs.o.Logger.Warn("failed to close a segment that is past max.compaction.lag.ms; this will be retried",
				"topic", l.o.Topic, "partition", l.o.Partition, "error", err)
		}
	}
	l, d := c.choose(now)
	if l == nil {
		return false, nil
	}
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.busy, l)
	}()
	cleaned, err = c.pass(ctx, l, d, now)
	if isShortage(err) {
		// A shortage neither takes the directory offline nor marks the log as uncleanable, so nothing else tells
		// the operator why the log keeps growing.
		c.dirs.o.Logger.Warn("compaction lacks disk space or file descriptors and will be retried; "+
			"free some space or raise the limit on open files",
			"topic", l.o.Topic, "partition", l.o.Partition, "error", err)
	}
	return cleaned, err
}

// pass compacts l, which the caller has claimed at the time now, and reports whether the pass completed. It can
// complete and yet return an error, if the checkpoint cannot be written afterwards.
func (c *Cleaner) pass(ctx context.Context, l *Log, d Dirtiness, now time.Time) (cleaned bool, err error) {
	ld := c.dirs.dirOf(l)
	// Flush first. Recovery treats offset gaps above the recovery point as data loss. Also, a commit marker may be in
	// the active segment: losing it would leave records superseded by an uncommitted transaction.
	if err := l.Flush(); err != nil {
		return false, err
	}
	if err := c.dirs.savePositions(ld); err != nil {
		return false, c.failed(ld, err)
	}
	o := c.options()
	result, err := l.clean(d, cleanOptions{
		now:       now,
		mapBytes:  o.DedupeBufferBytes / int64(max(o.Threads, 1)),
		mapLoad:   o.LoadFactor,
		cancelled: ctx.Done(),
		throttle:  func(bytes int) error { return c.throttle(ctx, bytes) },
	})
	if corrupt, ok := errors.AsType[*uncleanableError](err); ok {
		// The log would stay the dirtiest one and be chosen again and again, at the expense of all others.
		c.markUncleanable(l, corrupt)
	}
	if shortage, ok := errors.AsType[*noRoomError](err); ok {
		c.awaitRoom(l, shortage)
	}
	if err != nil {
		return false, err
	}
	c.mu.Lock()
	c.stopAwaitingRoom(l)
	c.stats.Passes++
	c.stats.BytesRead += result.BytesBefore
	c.stats.BytesWritten += result.BytesAfter
	c.stats.LastPass = c.dirs.o.Clocks.Agree(c.now()).Sub(now)
	c.stats.LastTime = c.now()
	c.mu.Unlock()
	return true, c.failed(ld, c.dirs.saveCleanedTo(ld))
}

// failed takes ld offline after a checkpoint write error other than a shortage, and returns err.
func (c *Cleaner) failed(ld *logDir, err error) error {
	if err != nil && ld.failure() == nil && !isShortage(err) {
		c.dirs.MarkOffline(ld.path, err)
	}
	return err
}

// choose claims the dirtiest log that no other thread is cleaning.
func (c *Cleaner) choose(now time.Time) (best *Log, dirt Dirtiness) {
	logs := c.dirs.Logs()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.forget(logs)
	c.stats.MaxDirtyRatio = 0
	for _, l := range logs {
		// A repair may have removed the obstacle. While a thread has claimed the log, the flag is left for it, because
		// it tells that thread that its Dirtiness is out of date.
		if !c.busy[l] && l.damage.repaired.Swap(false) {
			delete(c.uncleanable, l)
		}
		conf := l.config.Load()
		if !conf.Cleanup.Compacts() {
			c.stopAwaitingRoom(l)
			continue
		}
		available := !c.isStopped(l, now) && !c.busy[l] && l.broken.Load() == nil
		if !available {
			continue
		}
		d, reset, err := l.Dirtiness(now)
		if err != nil {
			// A log that was closed or cannot be read must not keep the others from being cleaned.
			continue
		}
		if reset {
			// Once the log has grown past the checkpoint, it would pass for valid, and hide dirty records.
			c.dirs.o.Logger.Warn("cleaner checkpoint out of range; cleaning from the log start offset",
				"topic", l.o.Topic, "partition", l.o.Partition,
				"checkpoint", l.compaction.cleanedTo.Load(), "logStart", d.FirstDirty)
			l.compaction.cleanedTo.Store(-1)
		}
		c.stats.MaxDirtyRatio = max(c.stats.MaxDirtyRatio, d.Ratio())
		if !d.Cleanable(conf.MinCleanableRatio) {
			c.stopAwaitingRoom(l) // retention may have deleted the dirty segments
			continue
		}
		if best == nil || d.Ratio() > dirt.Ratio() {
			best, dirt = l, d
		}
	}
	if best != nil {
		c.busy[best] = true
	}
	return best, dirt
}

// forget removes deleted logs from the uncleanable set.
func (c *Cleaner) forget(logs []*Log) {
	if len(c.uncleanable) == 0 {
		return
	}
	open := make(map[*Log]bool, len(logs))
	for _, l := range logs {
		open[l] = true
	}
	maps.DeleteFunc(c.uncleanable, func(l *Log, _ Uncleanable) bool { return !open[l] })
	maps.DeleteFunc(c.measured, func(l *Log, _ time.Time) bool { return !open[l] })
}

func (c *Cleaner) markUncleanable(l *Log, why *uncleanableError) {
	c.mu.Lock()
	c.uncleanable[l] = Uncleanable{Dir: l.logDir, Offset: why.Offset, Cause: why.Err.Error()}
	c.mu.Unlock()
	// The scrub determines the extent of the damage, which can then be repaired from another replica.
	l.Suspect(why.Offset)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.event(Event{Kind: EventUncleanable, From: why.Offset, To: l.leo, Cause: why.Err.Error()})
}

// throttleAhead is the delay that may accumulate before the cleaner sleeps.
const throttleAhead = 300 * time.Millisecond

// throttle accounts for bytes read or written and sleeps if the rate limit is exceeded.
func (c *Cleaner) throttle(ctx context.Context, bytes int) error {
	c.mu.Lock()
	rate := c.o.MaxBytesPerSecond
	if rate <= 0 {
		c.mu.Unlock()
		return nil
	}
	c.allowance.Refill(c.now(), rate, 0)
	c.allowance.Take(float64(bytes))
	ahead := c.allowance.Delay()
	c.mu.Unlock()
	if ahead <= throttleAhead {
		return nil
	}
	return c.sleep(ctx, ahead)
}
