package restorepoint

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/backoff"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// A point is attempted at least minAttempts times, and for a tenth of the interval, before it is saved incomplete.
	minAttempts = 3
	// The pause between attempts doubles from firstPause to maxPause, so that failing holds delay few writes.
	firstPause = 100 * time.Millisecond
	maxPause   = 5 * time.Second
	// maxErrorPause is the longest time until the store or the controller is tried again.
	maxErrorPause = 10 * time.Second
	// storeWait is how long a client waits for this broker's store. A request to the store times out later than most commands.
	storeWait = 5 * time.Second
)

// uploadTime returns the part of an interval that is set aside for uploads. With an interval of five minutes, the point
// of 12:00 is followed by the point of 12:04, which should be in the store by 12:05.
func uploadTime(interval time.Duration) time.Duration { return interval / 5 }

// taker is the state of the broker that takes the points.
type taker struct {
	*Service
	writer *tier.PointWriter
	// due is when the next point is taken, unless the settings then differ from planned.
	due     time.Time
	planned schedule
	// seen is the metadata at the previous check for a due point, or nil.
	seen *metadata.Image
	// pause is the last wait after a point that has failed or was incomplete. It is 0 after a success.
	pause time.Duration
	// expected is the latest point in the store, unless another broker has stored a point since.
	expected pointVersion
}

// schedule has the facts whose change makes a point due at once.
type schedule struct {
	interval   time.Duration
	backsUp    bool
	hasTopics  bool
	storeEpoch int64
}

// takePoints takes points until ctx is done or another broker takes them. latest is the point that a substitute has last seen.
func (s *Service) takePoints(ctx context.Context, latest pointVersion) {
	t := &taker{Service: s, writer: s.o.Tier.NewPointWriter(), expected: latest}
	defer t.writer.Close()
	for ctx.Err() == nil && s.takesPoints() {
		t.takeIfDue(ctx, s.pendingRequest())
		wait := min(checkInterval, s.interval())
		if left := time.Until(t.due); left > 0 {
			wait = min(wait, left)
		}
		select {
		case <-ctx.Done():
		case <-s.requested:
		case <-time.After(wait):
		}
	}
	s.setObstacle("")
}

// takeIfDue takes a point if it is time for one, or if r is not nil. It answers r.
func (t *taker) takeIfDue(ctx context.Context, r *request) {
	img := t.o.Image()
	current := schedule{t.interval(), t.backsUp(), t.o.Tier.StoresAnyTopic(img), t.o.Tier.Settings().Incarnation}
	if current != t.planned {
		t.planned, t.due = current, time.Time{}
	}
	// A restore and a quorum recovery learn of revocations from the latest point, which must not lack one for long (P22).
	if t.seen != nil && (hasRevokedACL(t.seen, img) || (t.o.Credentials && hasChangedPassword(t.seen, img))) {
		t.due = time.Time{}
	}
	t.seen = img
	if r == nil && time.Now().Before(t.due) {
		return
	}
	// A substitute goes on only for as long as it stores each point that is due. Otherwise the next broker gets its turn.
	before, wasDue := t.expected, !time.Now().Before(t.due)
	defer func() {
		if wasDue && t.expected == before {
			t.isSubstitute.Store(false)
		}
	}()
	if t.restoring(img) {
		t.setObstacle(errRestoring.Error())
		t.answer(r, extension.CreatedPoint{}, errRestoring)
		return
	}
	if !t.needsPoints(ctx) {
		t.due = time.Now().Add(current.interval)
		t.setObstacle("")
		t.answer(r, extension.CreatedPoint{}, errors.New("the cluster has no topic that is backed up"))
		return
	}
	if err := t.takePoint(ctx, r); err != nil {
		t.pause = backoff.Next(t.pause, firstPause, min(maxErrorPause, current.interval/2))
		t.due = time.Now().Add(t.pause)
		t.setObstacle(err.Error())
		_, storeFails := errors.AsType[storeError](err)
		t.answer(r, extension.CreatedPoint{Obstacle: err.Error(), StoreFails: storeFails}, nil)
	}
}

// storeError is a failure of this broker to read or write the restore points.
type storeError struct{ error }

// useStore calls f, and lets Create see if the store fails or hangs.
func (t *taker) useStore(f func() error) error {
	t.storeAwaitedSince.Store(new(time.Now()))
	defer t.storeAwaitedSince.Store(nil)
	err := f()
	// A conflict shows only that another broker has stored a point meanwhile.
	if err == nil || errors.Is(err, tier.ErrConflict) {
		return err
	}
	return storeError{err}
}

// hasChangedPassword reports whether a SCRAM credential of an earlier image was deleted or changed.
func hasChangedPassword(earlier, later *metadata.Image) bool {
	for key, before := range earlier.ScramCredentials().All() {
		if after, _ := later.ScramCredentials().Get(key); !reflect.DeepEqual(before, after) {
			return true
		}
	}
	return false
}

// hasRevokedACL reports whether an ALLOW of an earlier image was deleted, or a DENY was added.
func hasRevokedACL(earlier, later *metadata.Image) bool {
	hasMore := func(img, other *metadata.Image, permission int8) bool {
		for id, acl := range img.ACLs().All() {
			if _, isInBoth := other.ACLs().Get(id); !isInBoth && acl.PermissionType == permission {
				return true
			}
		}
		return false
	}
	return earlier != later && (hasMore(earlier, later, metadata.ACLAllow) || hasMore(later, earlier, metadata.ACLDeny))
}

// needsPoints reports whether the cluster has anything to record.
func (t *taker) needsPoints(ctx context.Context) bool {
	if t.planned.hasTopics || !t.planned.backsUp {
		return t.planned.hasTopics
	}
	// After the last topic is deleted, the latest point would keep that topic's records in the store for ever. But a new
	// cluster with the wrong store must not write a point there, which a restore would take for its backup.
	hasPoints, err := t.writer.HasPoints(ctx)
	return err == nil && hasPoints
}

// takePoint stores a point, complete or not, and plans the next point. It answers r unless it fails.
func (t *taker) takePoint(ctx context.Context, r *request) error {
	if err := t.useStore(func() error { return t.writer.Begin(ctx) }); err != nil {
		return err
	}
	if isRelieved := !t.isTaker() && latestOf(t.writer.Points()) != t.expected; isRelieved && r == nil {
		return nil
	}
	t.o.Tier.SendHeartbeat(ctx) // a restore waits much longer for an owner that has points, but no heartbeat
	t.noteStoredPoints()
	if r != nil {
		if id, err := findNamed(t.writer.Points(), r.CreatePoint); id != "" || err != nil {
			t.answer(r, extension.CreatedPoint{ID: id}, err)
			r = nil
		}
	}
	// A point that is due is taken even after a rejection, or a script that repeats its request would stop the backup.
	if r == nil && time.Now().Before(t.due) {
		return nil
	}
	a, err := t.findInstant(ctx)
	if err != nil {
		return err
	}
	a.upload(ctx, max(t.planned.interval, time.Minute))
	point, obstacle := a.result()
	if r != nil && point.Complete {
		point.Name, point.Token = r.Name, r.Token
	}
	err = t.useStore(func() error { return t.writer.Add(ctx, point) })
	t.noteStoredPoints()
	a.finish(ctx)
	if err != nil {
		return err
	}
	t.expected = latestOf(t.writer.Points())
	t.setObstacle(obstacle)
	t.planNext(a.instant, obstacle == "")
	if point.Complete {
		t.answer(r, extension.CreatedPoint{ID: point.ID}, nil)
	} else {
		t.answer(r, extension.CreatedPoint{Obstacle: obstacle}, nil)
	}
	return nil
}

// findNamed returns the ID of the point that an earlier copy of the request has created, or "". It returns an error if
// the request must be rejected.
func findNamed(points []tier.PointInfo, asked extension.CreatePoint) (id string, err error) {
	for _, info := range points {
		switch {
		case info.Name == asked.Name && info.Token == asked.Token:
			return info.ID, nil
		case info.Name == asked.Name:
			// A deployment script that runs again must not hide the point from before its first run.
			return "", fmt.Errorf("the restore point of %s has that name; choose another name", humanize.Timestamp(info.Time))
		}
	}
	return "", nil
}

// findInstant makes attempts until one has every partition, or the time for that has run out. It returns the last
// attempt, which the caller must finish.
func (t *taker) findInstant(ctx context.Context) (*attempt, error) {
	giveUpAt := time.Now().Add(min(t.planned.interval/10, time.Minute))
	for attempts := 1; ; attempts++ {
		a := t.newAttempt()
		if err := a.capture(ctx); err != nil {
			a.finish(ctx)
			return nil, err
		}
		_, obstacle := a.result()
		isLast := attempts >= minAttempts && time.Now().After(giveUpAt)
		if obstacle == "" || isLast {
			return a, nil
		}
		a.finish(ctx)
		t.setObstacle(obstacle)
		t.o.Logger.Debug("an attempt at a restore point has failed", "cause", obstacle)
		if !chans.Sleep(ctx, backoff.After(attempts-1, firstPause, maxPause)) {
			return nil, ctx.Err()
		}
	}
}

// planNext sets the time of the next point, after the point of the given instant has been stored.
func (t *taker) planNext(instant time.Time, succeeded bool) {
	interval := t.planned.interval
	// If this point's uploads were slow, the next point's uploads get more time, up to half of the interval.
	setAside := min(max(uploadTime(interval), 2*time.Since(instant)), interval/2)
	if succeeded {
		t.pause = 0
		t.due = instant.Add(interval - setAside)
		return
	}
	// A leader change is soon over. But a partition may be offline for days, which must not multiply the uploads.
	t.pause = backoff.Next(t.pause, interval/20, interval-setAside)
	t.due = instant.Add(t.pause)
}

// noteStoredPoints learns from the points in the store until when the cluster is backed up.
func (t *taker) noteStoredPoints() {
	backedUpUntil := int64(-1)
	for _, info := range slices.Backward(t.writer.Points()) {
		// The points of an earlier store epoch may have a history that a restore or `stele backup resolve` has replaced.
		if info.Incarnation == t.planned.storeEpoch && (info.Complete || !t.planned.backsUp) {
			backedUpUntil = info.UnchangedUntil
			break
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setBackedUpUntilLocked(backedUpUntil)
}
