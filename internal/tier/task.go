package tier

import (
	"math/rand/v2"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/ledger"
)

const (
	firstBackoff = 100 * time.Millisecond
	maxBackoff   = 30 * time.Second
)

// task tracks the failures of one background goroutine.
type task struct {
	m       *Manager
	pause   time.Duration
	failing bool
}

// finished records the outcome of an attempt and returns the jittered delay before a retry. subject names the
// partition, if any. Failures are reported once per task, and at most once a second per broker.
func (t *task) finished(err error, subject ledger.Entry) time.Duration {
	m, limit := t.m, min(maxBackoff, max(t.m.o.Interval, time.Second))
	switch {
	case interrupted(err):
		limit = time.Second
	case t.failing != (err != nil):
		t.failing = err != nil
		m.report(err, subject)
	}
	if err == nil {
		t.pause = 0
		return 0
	}
	t.pause = backoff.Next(t.pause, firstBackoff, limit)
	return t.pause/2 + rand.N(t.pause/2)
}

// stop withdraws a task that has ended from the count of failing ones.
func (t *task) stop() {
	if t.failing {
		t.m.mu.Lock()
		defer t.m.mu.Unlock()
		t.m.failing--
	}
}

// report counts a task that has begun to fail or, if err is nil, has recovered.
func (m *Manager) report(err error, event ledger.Entry) {
	m.mu.Lock()
	var due bool
	if err != nil {
		m.failing++
		due, _ = m.failures.Allow(time.Now(), 1)
		m.reported = m.reported || due
		event.Reason, event.Cause = ledger.RemoteStoreFailed, err.Error()
	} else {
		m.failing--
		due = m.reported && m.failing == 0
		m.reported = m.reported && !due
		event = ledger.Entry{Reason: ledger.RemoteStoreRecovered}
	}
	m.mu.Unlock()
	if due {
		event.Info = ledger.TierInfo{}
		ledger.Record(m.o.Logger, event)
	}
}
