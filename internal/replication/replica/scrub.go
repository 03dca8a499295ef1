package replica

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/log"
)

// ScrubOptions holds the log.scrub.* settings.
type ScrubOptions struct {
	// BytesPerSecond limits the background scrub's reads. At 0 only segments in which a reader found corruption are
	// checked.
	BytesPerSecond int64
	// Interval is the minimum time between the starts of two passes.
	Interval time.Duration
}

// ScrubStats holds the statistics of scrubbing and repair.
type ScrubStats struct {
	Bytes    int64     // read since startup
	LastPass time.Time // end of the last complete pass; zero if none
	Damaged  int       // segments that await repair
	Repaired int64     // segments since startup
	// DiscardedBytes is the size of the records in Manager.Discarded.
	DiscardedBytes int64
}

const (
	// scrubPoll is how often an idle or throttled scrubber looks for work and for changed settings.
	scrubPoll = time.Second
	// minScrubRead is the least that a read counts as, so that small segments do not cause many seeks per second.
	minScrubRead = 64 << 10
)

// scrubPosition is an offset of a partition.
type scrubPosition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Offset    int64  `json:"offset"`
}

func (s scrubPosition) compare(p *Partition) int {
	return cmp.Or(cmp.Compare(s.Topic, p.topic), cmp.Compare(s.Partition, p.id))
}

func compareScrubPositions(a, b scrubPosition) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
}

// scrubProgress is the content of log.ScrubCheckpoint.
type scrubProgress struct {
	Started  time.Time       `json:"started,omitzero"`  // of the current or last pass
	Finished time.Time       `json:"finished,omitzero"` // of the last complete pass
	Next     *scrubPosition  `json:"next,omitempty"`    // nil between passes
	Damaged  []scrubPosition `json:"damaged,omitempty"` // segments, which are checked again at startup
}

// scrubber has two goroutines: one checks all segments in turn, and the other repairs.
type scrubber struct {
	m         *Manager
	options   atomic.Pointer[ScrubOptions]
	bytes     atomic.Int64
	ranges    atomic.Pointer[[]DamagedRange]
	allowance quota.Bucket // owned by the scrub goroutine

	mu       sync.Mutex
	progress scrubProgress
	saving   sync.Mutex // orders writes of the checkpoint; acquired before mu
}

// startScrubber starts scrubbing and repair, after the logs were loaded.
func (m *Manager) startScrubber(img *metadata.Image) {
	s := &m.scrubber
	s.configure(img)
	var saved scrubProgress
	if json.Unmarshal(m.o.Dirs.ReadScrubCheckpoint(), &saved) == nil { // otherwise a new pass starts
		s.update(func(p *scrubProgress) { *p = saved })
	}
	ctx, stop := context.WithCancel(context.Background())
	m.stopped.Go(func() {
		<-m.closing
		stop()
	})
	m.stopped.Go(func() { s.scrub(ctx) })
	m.stopped.Go(func() { s.repair(ctx) })
}

func (s *scrubber) configure(img *metadata.Image) {
	var o ScrubOptions
	if s.m.o.Scrub != nil {
		o = s.m.o.Scrub(img)
	}
	s.options.Store(&o)
}

// DamagedRange is the offsets [From, To) of a local replica, which include all damaged batches of one segment.
type DamagedRange struct {
	Topic     string
	Partition int32
	From, To  int64
	// Unrepaired is set if several attempts have found no other copy.
	Unrepaired bool
}

// Damaged returns the damage that awaits repair, sorted. The caller must not modify the slice.
func (m *Manager) Damaged() []DamagedRange {
	if ranges := m.scrubber.ranges.Load(); ranges != nil {
		return *ranges
	}
	return nil
}

// ScrubStats returns a snapshot of the statistics.
func (m *Manager) ScrubStats() ScrubStats {
	s := &m.scrubber
	progress := s.snapshot()
	stats := ScrubStats{Bytes: s.bytes.Load(), LastPass: progress.Finished, Damaged: len(progress.Damaged),
		Repaired: m.counters.logs[log.EventRepaired].Load()}
	for _, d := range m.Discarded() {
		stats.DiscardedBytes += d.Bytes
	}
	return stats
}

func (s *scrubber) snapshot() scrubProgress {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.progress
}

func (s *scrubber) update(change func(*scrubProgress)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.progress)
}

// save writes the checkpoint. A failure only repeats work after a restart.
func (s *scrubber) save() {
	s.saving.Lock()
	defer s.saving.Unlock()
	data, err := json.Marshal(s.snapshot())
	if err == nil {
		err = s.m.o.Dirs.WriteScrubCheckpoint(data)
	}
	if err != nil {
		s.m.o.Logger.Warn("failed to save the progress of the scrub", "cause", err)
	}
}

// sleep waits for d and reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
	return ctx.Err() == nil
}

// scrub runs passes until ctx is done.
func (s *scrubber) scrub(ctx context.Context) {
	for wait := s.m.o.InitialDelay; sleep(ctx, wait); wait = scrubPoll {
		o, progress, now := s.options.Load(), s.snapshot(), s.m.now()
		// The absolute value keeps a clock that was set back from postponing the pass.
		betweenPasses := progress.Next == nil
		resting := betweenPasses && now.Sub(progress.Started).Abs() < o.Interval
		if o.BytesPerSecond <= 0 || resting {
			continue
		}
		if betweenPasses {
			progress.Next = &scrubPosition{}
			s.update(func(p *scrubProgress) { p.Started, p.Next = now, progress.Next })
		}
		if s.pass(ctx, *progress.Next) {
			s.update(func(p *scrubProgress) { p.Finished, p.Next = s.m.now(), nil })
		}
		s.save()
	}
}

// pass checks the segments from a position onwards, in the order of the partitions. It reports whether it completed.
func (s *scrubber) pass(ctx context.Context, from scrubPosition) bool {
	all := slices.DeleteFunc(s.m.partitions(), func(p *Partition) bool { return from.compare(p) > 0 })
	slices.SortFunc(all, comparePartitions)
	saved := s.m.now()
	for _, p := range all {
		at := scrubPosition{Topic: p.topic, Partition: p.id}
		if from.compare(p) == 0 {
			// The previous pass was interrupted within this partition.
			at = from
		}
		// The end is fixed now, because producers may be faster than the scrub.
		for end := p.Positions().End; at.Offset < end && p.Err() == nil; {
			s.update(func(progress *scrubProgress) { progress.Next = new(at) })
			if now := s.m.now(); now.Sub(saved).Abs() >= s.m.o.CheckpointInterval {
				// A pass can take days, and a restart should not repeat it.
				saved = now
				s.save()
			}
			next, err := p.log().Scrub(at.Offset, func(bytes int) error { return s.throttle(ctx, bytes) })
			if ctx.Err() != nil || errors.Is(err, errScrubDisabled) {
				return false
			}
			if s.failed(p, err) || next <= at.Offset {
				// One partition that fails or makes no progress must not keep the scrub from the others.
				break
			}
			at.Offset = next
		}
	}
	return true
}

// failed handles the result of log.Log.Scrub and reports whether it is an error.
func (s *scrubber) failed(p *Partition, err error) bool {
	// A closed log was deleted or moved, which is no failure.
	if err != nil && err != log.ErrClosed {
		s.m.o.Logger.Warn("scrub failed; skipping the segment", "topic", p.topic, "partition", p.id,
			"cause", p.failedIO(err))
	}
	return err != nil
}

// errScrubDisabled interrupts a pass, so that no segment stays open. The pass resumes at the start of that segment.
var errScrubDisabled = errors.New("the scrub is disabled")

// throttle waits until the rate allows a read.
func (s *scrubber) throttle(ctx context.Context, bytes int) error {
	for ctx.Err() == nil {
		rate := s.options.Load().BytesPerSecond
		if rate <= 0 {
			return errScrubDisabled
		}
		s.allowance.Refill(s.m.now(), float64(rate), 0)
		wait := min(scrubPoll, s.allowance.Delay())
		if wait < time.Millisecond {
			// The read is charged afterwards, as debt, because it may be larger than what a second allows.
			s.allowance.Take(float64(max(bytes, minScrubRead)))
			s.bytes.Add(int64(bytes))
			return nil
		}
		sleep(ctx, wait)
	}
	return ctx.Err()
}
