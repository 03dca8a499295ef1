package restorepoint

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Status is what a broker knows about the cluster's restore points. Every broker judges by itself whether they are
// overdue, so that a taker which does nothing is noticed.
type Status struct {
	// RecoveryPoint, Obstacle and Overdue are as in extension.TierBroker.
	RecoveryPoint int64
	Obstacle      string
	Overdue       bool
	// Age is that of RecoveryPoint or, if this broker knows none, for how long it has expected one. It is 0 while
	// nothing is backed up.
	Age time.Duration
}

// Status returns the current status.
func (s *Service) Status() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	status := Status{RecoveryPoint: s.backedUpUntil, Obstacle: s.obstacle}
	if s.expectedSince.IsZero() || !s.backsUp() {
		return status
	}
	expectedFor := time.Since(s.expectedSince)
	status.Age = expectedFor
	if s.backedUpUntil >= 0 {
		status.Age = time.Since(s.backedUpUntilAt)
	}
	// A cluster that was stopped for a day has an old restore point, but has had no time for a new point.
	status.Overdue = min(status.Age, expectedFor) > s.interval()
	return status
}

// IsLate reports whether the points have been waiting for the upload of a partition for longer than they allow for.
func (s *Service) IsLate(partition kafka.TopicPartition) bool {
	return s.participant.awaitedFor(partition) > uploadTime(s.interval())
}

// noteStep learns from the taker until when the cluster is backed up.
func (s *Service) noteStep(step extension.PointStep) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if step.Action == extension.HoldPoint {
		s.heldAt = time.Now()
	}
	changed := s.setBackedUpUntilLocked(step.RecoveryPoint)
	if changed && step.Action == extension.FinishPoint {
		// The new point is from this attempt. Judged by its timestamp, it would always be overdue on a broker whose clock is
		// ahead of the taker's clock.
		s.backedUpUntilAt = s.heldAt
	}
}

func (s *Service) setBackedUpUntilLocked(backedUpUntil int64) (changed bool) {
	if backedUpUntil == s.backedUpUntil {
		return false
	}
	age := max(0, s.o.Now().Sub(time.UnixMilli(backedUpUntil)))
	s.backedUpUntil, s.backedUpUntilAt = backedUpUntil, time.Now().Add(-age)
	return true
}

func (s *Service) setObstacle(obstacle string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.obstacle = obstacle
}

// watch records an event when the backup becomes overdue, and one when it has caught up. It has a goroutine of its own,
// because a store that does not respond blocks the taker.
func (s *Service) watch(ctx context.Context) {
	var breach breachEvents
	for range chans.Ticks(ctx, checkInterval) {
		img := s.o.Image()
		servesApplications := s.o.Tier.WhyApplicationsWait(img) == ""
		s.expectPoints(s.backsUp() && servesApplications && s.o.Tier.StoresAnyTopic(img))
		if event, due := breach.next(s.Status(), time.Now()); due {
			s.o.Ledger.Record(s.o.Logger, event)
		}
	}
}

func (s *Service) expectPoints(expected bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !expected {
		s.expectedSince = time.Time{}
	} else if s.expectedSince.IsZero() {
		s.expectedSince = time.Now()
	}
}

// breachEventInterval is the least time between a broker's events about an overdue backup. With an interval that the store
// can barely keep, there would otherwise be two events for every point.
const breachEventInterval = time.Minute

// breachEvents decides when an overdue backup is an event.
type breachEvents struct {
	// open is set from the event about an overdue backup, at began, until the event that it has caught up.
	open  bool
	began time.Time
}

// next returns the event that is due at the time now, if any.
func (b *breachEvents) next(status Status, now time.Time) (event events.Entry, due bool) {
	switch {
	case status.Overdue && !b.open && now.Sub(b.began) >= breachEventInterval:
		b.open, b.began = true, now
		cause := "a restore would lose at least " + humanize.Duration(status.Age.Round(time.Second))
		return events.Entry{Reason: events.BackupOverdue, Cause: cause, Info: events.TierInfo{}}, true
	case !status.Overdue && b.open:
		b.open = false
		return events.Entry{Reason: events.BackupCaughtUp, Info: events.TierInfo{}}, true
	}
	return event, false
}
