package diskspace

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/vfs"
)

// lookInterval is the least time between two looks at a volume for the sake of a write; in between, what was written is
// counted. Far from the limits, WatchRoom's look every second is the only one.
const lookInterval = 20 * time.Millisecond

// Monitor is the free space of one log directory: it samples the volume, and admits clients' writes as the ladder says.
// All methods may be called concurrently, and on nil, which admits everything.
type Monitor struct {
	fs   vfs.FS
	path string

	// slack is how many bytes may still be admitted without a look at anything else.
	slack             atomic.Int64
	refused, throttle atomic.Int64 // writes refused; nanoseconds that writers were told to wait

	mu      sync.Mutex
	limits  Limits
	ladder  policy
	pacer   pacer
	looked  time.Time
	known   bool // the volume tells how much of it is free
	total   int64
	usable  int64 // when it was looked at
	granted int64 // slack as it was set last
	written int64 // admitted since, beyond granted
	ballast bool  // the file that keeps room for the next start is there
}

func NewMonitor(fsys vfs.FS, path string, limits Limits) *Monitor {
	r := &Monitor{fs: fsys, path: path, limits: limits}
	if limits == (Limits{}) {
		r.slack.Store(math.MaxInt64)
	}
	return r
}

// Admit lets a client write n bytes at now, and says how long it must then wait, or refuses with a *NoRoomError.
func (r *Monitor) Admit(n int, now func() time.Time) (time.Duration, error) {
	if r == nil || r.slack.Add(-int64(n)) > 0 {
		return 0, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	at := now()
	if at.Sub(r.looked) >= lookInterval {
		r.look(at)
	}
	if !r.known {
		return 0, nil
	}
	free := r.free()
	if r.ladder.settle(free) {
		r.grant(free)
	}
	if r.ladder.refuses(int64(n), free) {
		r.refused.Add(1)
		return 0, &FullError{Usable: max(0, free), Reserve: r.ladder.limits.Reserve}
	}
	r.written += int64(n)
	rate, slowed := r.ladder.rate(free)
	if !slowed {
		return 0, nil
	}
	wait := r.pacer.took(int64(n), rate, at)
	r.throttle.Add(int64(wait))
	return wait, nil
}

// free estimates what is left: the last sample less what was admitted since. mu is held.
func (r *Monitor) free() int64 {
	return r.usable - r.written - (r.granted - max(0, r.slack.Load()))
}

// grant sets what may be admitted without a look. mu is held.
func (r *Monitor) grant(free int64) {
	r.usable, r.written = free, 0
	r.granted = r.ladder.slack(free)
	r.slack.Store(r.granted)
}

// look samples the volume. mu is held.
func (r *Monitor) look(at time.Time) (changed bool) {
	r.looked = at
	if r.limits == (Limits{}) {
		r.ladder.level, r.known = Plenty, false
		r.slack.Store(math.MaxInt64)
		return false
	}
	total, usable, err := r.fs.Usage(r.path)
	if err != nil || total <= 0 {
		// Not knowing refuses nothing: the disk says itself when it is full.
		r.known = false
		r.slack.Store(math.MaxInt64)
		return false
	}
	r.known, r.total = true, total
	changed = r.ladder.observe(at, r.limits, total, usable)
	r.grant(usable)
	return changed
}

// Status is how much room a log directory has, and how that changes.
type Status struct {
	Path  string
	Level Level
	// Total and Usable are bytes of the volume, Limits those in force on it.
	Total, Usable int64
	Limits        Limits
	// BytesPerSecond is the bytes per second that the volume has been losing; negative: winning. HasPace says that it is known,
	// which takes some seconds.
	BytesPerSecond float64
	HasRate        bool
	// TimeLeft is when clients' writes will be refused at that pace, if HasTimeLeft.
	TimeLeft    time.Duration
	HasTimeLeft bool
	// Refused counts the writes that were refused since the start, and Throttled the time that writers were told to wait.
	Refused   int64
	Throttled time.Duration
}

func (r *Monitor) Describe() (Status, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := Status{Path: r.path, Level: r.ladder.level, Total: r.total, Usable: max(0, r.free()), Limits: r.ladder.limits,
		Refused: r.refused.Load(), Throttled: time.Duration(r.throttle.Load())}
	d.BytesPerSecond, d.HasRate = r.ladder.pace()
	d.TimeLeft, d.HasTimeLeft = r.ladder.timeLeft()
	return d, r.known
}

// SetLimits changes the limits. They apply from the next write on.
func (r *Monitor) SetLimits(limits Limits) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.limits != limits {
		r.limits, r.looked = limits, time.Time{}
		r.slack.Store(0)
	}
}

// Refresh samples the volume, restores the reserve file if there is space, and returns the level.
func (r *Monitor) Refresh(now time.Time) Level {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.look(now)
	r.tendBallast()
	return r.ladder.level
}
