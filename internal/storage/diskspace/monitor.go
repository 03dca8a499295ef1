package diskspace

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
)

// sampleInterval is the minimum time between free-space samples triggered by writes. In between, usage is estimated
// from admitted bytes. Far from the limits, only Refresh samples.
const sampleInterval = 20 * time.Millisecond

// Monitor samples the free space of one log directory and admits writes. It is safe for concurrent use. A nil Monitor
// admits everything.
type Monitor struct {
	fs   vfs.FS
	path string

	// slack is the number of bytes that the lock-free fast path may still admit.
	slack              atomic.Int64
	rejected, throttle atomic.Int64 // rejected writes; total throttle time in nanoseconds

	mu        sync.Mutex
	limits    Limits
	policy    policy
	pacer     pacer
	sampledAt time.Time
	known     bool // the last sample succeeded
	total     int64
	usable    int64 // free bytes at the last sample
	granted   int64 // initial value of slack
	written   int64 // bytes admitted beyond granted
	ballast   bool  // the reserve file has been written
}

// NewMonitor returns a monitor for the volume that contains path.
func NewMonitor(fsys vfs.FS, path string, limits Limits) *Monitor {
	r := &Monitor{fs: fsys, path: path, limits: limits}
	if limits == (Limits{}) {
		r.slack.Store(math.MaxInt64)
	}
	return r
}

// Admit accounts for a write of n bytes and returns the throttle time, or a *FullError if the write would use the
// reserve.
func (r *Monitor) Admit(n int, now func() time.Time) (time.Duration, error) {
	if r == nil || r.slack.Add(-int64(n)) > 0 {
		return 0, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	at := now()
	if at.Sub(r.sampledAt) >= sampleInterval {
		r.sample(at)
	}
	if !r.known {
		return 0, nil
	}
	free := r.free()
	if r.policy.settle(free) {
		r.grant(free)
	}
	if r.policy.rejects(int64(n), free) {
		r.rejected.Add(1)
		return 0, &FullError{Usable: max(0, free), Reserve: r.policy.limits.Reserve}
	}
	r.written += int64(n)
	rate, slowed := r.policy.rate(free)
	if !slowed {
		return 0, nil
	}
	wait := r.pacer.took(int64(n), rate, at)
	r.throttle.Add(int64(wait))
	return wait, nil
}

// free returns the last sample minus the bytes admitted since. The caller holds mu.
func (r *Monitor) free() int64 {
	return r.usable - r.written - (r.granted - max(0, r.slack.Load()))
}

// grant resets the fast path's allowance. The caller holds mu.
func (r *Monitor) grant(free int64) {
	r.usable, r.written = free, 0
	r.granted = r.policy.slack(free)
	r.slack.Store(r.granted)
}

// sample reads the volume's free space and reports whether the level changed. The caller holds mu.
func (r *Monitor) sample(at time.Time) (changed bool) {
	r.sampledAt = at
	if r.limits == (Limits{}) {
		r.policy.level, r.known = Plenty, false
		r.slack.Store(math.MaxInt64)
		return false
	}
	total, usable, err := r.fs.Usage(r.path)
	if err != nil || total <= 0 {
		// Free space is unknown: admit all writes and rely on ENOSPC.
		r.known = false
		r.slack.Store(math.MaxInt64)
		return false
	}
	r.known, r.total = true, total
	changed = r.policy.observe(at, r.limits, total, usable)
	r.grant(usable)
	return changed
}

// Status describes a log directory's free space and its trend.
type Status struct {
	Path  string
	Level Level
	// Total and Usable are the volume's size and free space in bytes. Limits are the effective thresholds.
	Total, Usable int64
	Limits        Limits
	// BytesPerSecond is the fill rate, negative if space is being freed. It is valid if HasRate is set, after about ten
	// seconds.
	BytesPerSecond float64
	HasRate        bool
	Observed       time.Duration // the period over which the rate was measured
	// TimeLeft forecasts the time until writes are rejected. It is valid if HasTimeLeft is set.
	TimeLeft    time.Duration
	HasTimeLeft bool
	// Rejected counts rejected writes and Throttled sums throttle time, both since startup.
	Rejected  int64
	Throttled time.Duration
}

// Describe returns the current status without I/O. It returns false if free space is unknown.
func (r *Monitor) Describe() (Status, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := Status{Path: r.path, Level: r.policy.level, Total: r.total, Usable: max(0, r.free()), Limits: r.policy.limits,
		Rejected: r.rejected.Load(), Throttled: time.Duration(r.throttle.Load())}
	d.BytesPerSecond, d.HasRate = r.policy.fillRate()
	d.Observed = r.policy.observed()
	d.TimeLeft, d.HasTimeLeft = r.policy.timeLeft()
	return d, r.known
}

// SetLimits changes the limits. They apply from the next write on.
func (r *Monitor) SetLimits(limits Limits) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.limits != limits {
		r.limits, r.sampledAt = limits, time.Time{}
		r.slack.Store(0)
	}
}

// Refresh samples the volume, restores the reserve file if there is space, and returns the level.
func (r *Monitor) Refresh(now time.Time) Level {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sample(now)
	r.ensureBallast()
	return r.policy.level
}

// RoomToCompact reads the volume's free space, and returns how many bytes compaction may write before it has freed any.
// It returns math.MaxInt64 if the limits are off or the free space is unknown.
func (r *Monitor) RoomToCompact() int64 {
	if r == nil {
		return math.MaxInt64
	}
	r.mu.Lock()
	limits, level := r.limits, r.policy.level
	r.mu.Unlock()
	if limits == (Limits{}) {
		return math.MaxInt64
	}
	total, free, err := r.fs.Usage(r.path)
	if err != nil || total <= 0 {
		return math.MaxInt64
	}
	limits = limits.resolve(total)
	if free <= limits.Reserve || level == Reserve {
		// Producers are rejected already, and only compaction may be able to end that. Half stays for internal writes.
		return free / 2
	}
	// Half of what lies between the soft limit and the reserve stays for the producers that write during the pass.
	forProducers := max(0, min(free, limits.Soft)-limits.Reserve) / 2
	return free - limits.Reserve - forProducers
}
