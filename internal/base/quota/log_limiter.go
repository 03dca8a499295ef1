package quota

import (
	"sync"
	"time"
)

// LogLimiter bounds the rate of a repeated log message. The zero value is ready and safe for concurrent use.
type LogLimiter struct {
	mu                 sync.Mutex
	since              time.Time // start of the current one-second window
	logged, suppressed int
}

// Allow reports whether a message may be logged at now under a limit of perSecond. If it may, suppressed is the number
// of messages that were denied since the previous allowed one.
func (l *LogLimiter) Allow(now time.Time, perSecond int) (ok bool, suppressed int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.since).Abs() >= time.Second {
		l.since, l.logged = now, 0
	}
	if l.logged >= perSecond {
		l.suppressed++
		return false, 0
	}
	l.logged++
	suppressed, l.suppressed = l.suppressed, 0
	return true, suppressed
}
