package tier

import (
	"math/rand/v2"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	firstBackoff = 100 * time.Millisecond
	maxBackoff   = 30 * time.Second
)

// taskFailures counts the failing tasks of a Manager, whose mu guards it. An outage fails the task of every partition,
// so the events are limited for the broker as a whole.
type taskFailures struct {
	failing int // tasks whose last attempt failed
	// reported is set from a failure's event until failing is 0 again, which then gets an event too.
	reported bool
	failures quota.LogLimiter
}

// task tracks the failures of one background goroutine.
type task struct {
	m       *Manager
	pause   time.Duration
	failing bool
	// damageReported is set once a missing or corrupt object has been reported, until the task succeeds.
	damageReported bool
}

// finished records the outcome of an attempt and returns the jittered delay before a retry. subject names the
// partition, if any. A run of failures is reported when it begins, and again if damage turns out to be its cause.
func (t *task) finished(err error, subject events.Entry) time.Duration {
	limit := min(maxBackoff, max(t.m.o.Interval, time.Second))
	switch {
	case interrupted(err):
		// This is no failure, and its cause, such as a leader change, passes quickly.
		limit = time.Second
	case err == nil:
		if t.failing {
			t.m.reportSuccess()
		}
		t.failing = false
		t.damageReported = false
	default:
		t.failed(err, subject)
	}
	if err == nil {
		t.pause = 0
		return 0
	}
	t.pause = backoff.Next(t.pause, firstBackoff, limit)
	// The jitter keeps the partitions from all retrying at once after an outage.
	return t.pause/2 + rand.N(t.pause/2)
}

// failed counts the task as failing, and reports err if it is news.
func (t *task) failed(err error, subject events.Entry) {
	began := !t.failing
	if began {
		t.failing = true
		t.m.mu.Lock()
		t.m.failing++
		t.m.mu.Unlock()
	}
	// An outage ends by itself, but damage needs an operator. It must be reported even if it shows only after an
	// outage, or if the limit on reports has dropped the first one.
	newDamage := damaged(err) && !t.damageReported
	if !began && !newDamage {
		return
	}
	reported := t.m.reportFailure(err, subject)
	t.damageReported = reported && damaged(err)
}

// stop withdraws a task that has ended from the count of failing ones.
func (t *task) stop() {
	if t.failing {
		t.m.mu.Lock()
		defer t.m.mu.Unlock()
		t.m.failing--
	}
}

// reportFailure records an event with err as its cause. It returns false if the limit of one a second has dropped it.
func (m *Manager) reportFailure(err error, event events.Entry) bool {
	m.mu.Lock()
	due, _ := m.failures.Allow(time.Now(), 1)
	m.reported = m.reported || due
	m.mu.Unlock()
	if due {
		event.Reason, event.Cause, event.Info = events.RemoteStoreFailed, err.Error(), events.TierInfo{}
		m.o.Ledger.Record(m.o.Logger, event)
	}
	return due
}

// reportSuccess counts a task that no longer fails. After the last one it records an event, if a failure had one.
func (m *Manager) reportSuccess() {
	m.mu.Lock()
	m.failing--
	due := m.reported && m.failing == 0
	m.reported = m.reported && !due
	m.mu.Unlock()
	if due {
		m.o.Ledger.Record(m.o.Logger, events.Entry{Reason: events.RemoteStoreRecovered, Info: events.TierInfo{}})
	}
}
