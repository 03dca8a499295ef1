// Package watch runs doctor continuously inside a cluster, turns its findings into incidents, and notifies people of them.
// docs/design/watching.md describes the design.
//
// Start with [Watcher.Run]. Every broker has a Watcher with a copy of the incidents. One of them runs the checks, and
// exchange.go says which. Nothing here needs the quorum, a topic or a working disk.
//
// Watcher.mu is a leaf lock, and is never held across IO or while logging.
package watch

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/diagnosis/report"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Options connects a Watcher to its broker. All fields are required.
type Options struct {
	Broker    int32
	ClusterID string
	// ClusterName returns the current value of the setting cluster.name.
	ClusterName func() string
	// Interval is doctor.interval.ms. With 0, the Watcher only keeps a copy of the incidents.
	Interval time.Duration
	// Collect takes a snapshot of the cluster; see snapshot.Collect.
	Collect func(context.Context, rules.Options) (*rules.Snapshot, error)
	// Peers returns the other registered brokers, fenced or not. Exchange calls Watcher.Exchange on one of them.
	Peers    func() []int32
	Exchange func(ctx context.Context, peer int32, request extension.WatchExchange) (extension.WatchExchange, error)
	// Receivers returns the current receivers of notifications.
	Receivers func() []notify.Receiver
	Sender    notify.Sender

	FS     vfs.FS
	Dir    string // for extension.FileWatchState
	Ledger *events.Ledger
	Logger *slog.Logger
}

// Watcher is one broker's part in watching the cluster. It is safe for concurrent use.
type Watcher struct {
	opts   Options
	toSave chan struct{}

	mu    sync.Mutex
	state state
	// tracker is nil unless this broker runs the checks.
	tracker *tracker
	// hasFailed and applications are results of this broker's latest check.
	hasFailed    bool
	applications []applications.Status
	// roundBegan is when Run last began a round.
	roundBegan time.Time
	// heardFrom is the broker that has last said that it runs the checks, at heardAt.
	heardFrom int32
	heardAt   time.Time
	attempts  map[string]attempt // the latest of this broker, by receiver
}

// Open returns a Watcher with the incidents that this broker has saved. Without a readable file it starts empty.
func Open(o Options) *Watcher {
	w := &Watcher{opts: o, toSave: make(chan struct{}, 1), attempts: map[string]attempt{}}
	var saved extension.WatchState
	data, err := vfs.ReadFile(o.FS, w.path())
	if err == nil {
		err = document.Decode(data, &saved)
	}
	if err == nil {
		w.state.WatchState = saved
	} else if !errors.Is(err, fs.ErrNotExist) {
		o.Logger.Warn("failed to read the past findings; they are copied from the other brokers, if there are any",
			"file", w.path(), "cause", err)
	}
	return w
}

func (w *Watcher) path() string { return filepath.Join(w.opts.Dir, extension.FileWatchState) }

// Run takes part in the watching until ctx ends.
func (w *Watcher) Run(ctx context.Context) {
	if w.opts.Interval == 0 {
		return
	}
	for range chans.Ticks(ctx, w.opts.Interval) {
		if !w.beginRound(ctx) {
			continue
		}
		w.check(ctx)
		w.deliver(ctx)
		// A broker that is being stopped must still say what it has delivered, or its successor would send that again.
		w.exchangeWithAll(context.WithoutCancel(ctx))
		chans.Notify(w.toSave)
	}
}

// KeepSaved writes the incidents to the disk whenever they have changed, and a last time when ctx ends. It needs its own
// goroutine, because a stalled disk is one of the problems to report.
func (w *Watcher) KeepSaved(ctx context.Context) {
	// The times of the applications' writes change with every check. A crash may lose that much of them.
	const writesInterval = 10 * time.Minute
	saved, savedAt := new(state).digest(), time.Now()
	hasWarned := false
	for isLast := false; !isLast; {
		select {
		case <-w.toSave:
		case <-ctx.Done():
			isLast = true
		}
		w.mu.Lock()
		current := state{w.state.clone()}
		w.mu.Unlock()
		areWritesDue := len(current.SilentSince) > 0 && (isLast || time.Since(savedAt) >= writesInterval)
		if current.digest() == saved && !areWritesDue {
			continue
		}
		err := vfs.WriteFileAtomic(w.opts.FS, w.path(), document.Encode(current.WatchState))
		if err == nil {
			saved, savedAt = current.digest(), time.Now()
		} else if !hasWarned {
			w.opts.Logger.Warn("failed to save the findings; this will be retried", "file", w.path(), "cause", err)
		}
		hasWarned = err != nil
	}
}

// checkTimeout limits one snapshot. It is longer than the default of the command, because nobody is waiting.
const checkTimeout = 8 * time.Second

// check runs doctor once, and records what has changed.
func (w *Watcher) check(ctx context.Context) {
	o := observation{now: time.Now().UTC().Truncate(time.Millisecond)}
	var snapshot *rules.Snapshot
	err := admin.CatchPanic(func() (err error) {
		snapshot, err = w.opts.Collect(ctx, rules.Options{Timeout: checkTimeout})
		if err == nil {
			o.report = snapshot.Diagnose()
			o.silentSince = snapshot.SilentSince(o.report)
		}
		return err
	})
	if ctx.Err() != nil {
		return
	}
	if err != nil {
		o.hasFailed = true
		o.report.Unchecked = []rules.Unchecked{{Subject: "anything", Reason: err.Error()}}
		o.report.Findings = rules.FailedCheck(w.opts.Broker, err, w.Status(extension.IncidentQuery{}).LatestCheck)
	}
	o.wouldShow = func(f extension.IncidentFinding) bool { return err == nil && snapshot.WouldShow(o.report, f) }
	reachedController := err == nil && snapshot.Quorum != nil
	for _, incident := range w.apply(o, reachedController) {
		w.record(incident)
	}
}

func (w *Watcher) apply(o observation, reachedController bool) (changed []extension.Incident) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.tracker == nil {
		return nil // another broker has taken over during the check
	}
	s := &w.state
	if s.KnownSince.IsZero() {
		s.KnownSince = o.now
	}
	s.Watcher, s.CheckedAt = w.opts.Broker, o.now
	w.hasFailed, w.applications = o.hasFailed, o.report.Applications
	if o.silentSince != nil {
		s.SilentSince = o.silentSince
	}
	if reachedController {
		s.ReachedControllerAt = o.now
	}
	s.Incomplete = report.Clip(o.report.Incomplete())
	// Nearly every outage leaves something unchecked, and has an incident of its own.
	s.IncompleteChecks = countWhile(s.Incomplete != "" && !explainsGaps(o.report), s.IncompleteChecks)
	changed = w.tracker.observe(s, o)
	if len(changed) > 0 {
		s.trim(o.now)
	}
	return changed
}

// explainsGaps reports whether a finding shows why a broker or a partition could not be queried.
func explainsGaps(r rules.Report) bool {
	return hasOutage(r) || slices.ContainsFunc(r.Findings, func(f rules.Finding) bool { return f.Severity == rules.Critical })
}

// record writes the event and the log line of a change.
func (w *Watcher) record(incident extension.Incident) {
	info := events.FindingInfo{Incident: incident.ID, Check: incident.Cause.Check, Advice: incident.Cause.Advice}
	reason := events.WarningFound
	if !incident.IsOpen() {
		reason = events.FindingEnded
		info.Advice = ""
	} else if incident.Severity == string(rules.Critical) {
		reason = events.CriticalFound
	}
	w.opts.Ledger.Record(w.opts.Logger, events.Entry{Reason: reason, Cause: incident.Cause.Summary, Info: info})
}

// Status serves call.Incidents.
func (w *Watcher) Status(q extension.IncidentQuery) extension.WatchStatus {
	receivers := w.opts.Receivers()
	w.mu.Lock()
	defer w.mu.Unlock()
	status := extension.WatchStatus{
		IntervalMs: w.opts.Interval.Milliseconds(), LatestCheck: w.state.LatestCheck, Incidents: []extension.Incident{},
		KnownSince: w.state.CompleteSince(),
	}
	status.Receivers = w.state.statusOf(receivers)
	for _, incident := range w.state.Incidents {
		endedInPeriod := !q.Since.IsZero() && !incident.Ended.Before(q.Since)
		startedTooLate := !q.Until.IsZero() && incident.Started.After(q.Until)
		if (incident.IsOpen() || endedInPeriod) && !startedTooLate {
			status.Incidents = append(status.Incidents, incident.Incident)
		}
	}
	return status
}
