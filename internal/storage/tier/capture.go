package tier

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/storage/log"
)

// A restore point needs each log as it was during the hold. Suppose that a key has a value at offset 3, that the point
// ends at 7, and that compaction removes the value a second later because of offset 9. A copy that is made afterwards
// has no value for the key below 7. Retention and DeleteRecords do the same to the start of the log.
//
// So the leader takes a view during the hold, which keeps the segment files open, and uploads from that view. Until it
// has done so, it commits nothing from a later view.

// minCaptureLifetime is the least time for which a Capture that nobody releases keeps its view.
const minCaptureLifetime = 5 * time.Minute

// captureRetryLimit is the pause between a partition's failing rounds from which its captures fail too. One broken
// partition would otherwise delay the restore point of all others.
const captureRetryLimit = time.Second

var (
	// ErrUnsettled is the error of Partition.Capture for a new leader whose high watermark may still be lower than the
	// high watermark that clients have seen. It passes once the in-sync followers have fetched.
	ErrUnsettled = errors.New("the high watermark of the new leader has not reached the start of its leader epoch")

	errNotBackedUp     = errors.New("the topic is not backed up")
	errCaptureReleased = errors.New("the restore point was given up before the partition was uploaded")
)

// Position is the content of a partition at a restore point: the offsets [Start, End), where End is the high watermark.
type Position struct {
	Start int64 `json:"start"`
	End   int64 `json:"end"`
	// LastEpoch is the leader epoch of the offset before End. It is -1 if that is unknown, or if Start equals End.
	LastEpoch int32 `json:"lastEpoch"`
}

// Capture is a partition's log at one instant. It must be released soon, because it keeps deleted segments on the disk
// and holds up the leader's other uploads. It is safe for concurrent use.
type Capture struct {
	p        *Partition
	role     Role
	position Position
	// wanted is set by Upload. Partition.mu guards it.
	wanted bool

	mu     sync.Mutex
	view   *log.View // nil before the view is taken, and after the capture has ended
	expiry *time.Timer
	ended  chan struct{}
	result error // valid once ended is closed
}

// InPoints reports whether restore points include this partition, so that Capture applies to its leader.
func (p *Partition) InPoints() bool { return p.topicConfig().inPoints() }

// Capture takes the log up to its high watermark. It does no I/O. It returns ErrRoleChanged unless the replica leads,
// ErrUnsettled for a new leader, and another error unless InPoints.
func (p *Partition) Capture() (*Capture, error) {
	c := &Capture{p: p, ended: make(chan struct{})}
	if err := c.takeView(); err != nil {
		c.end(err)
		return nil, err
	}
	return c, nil
}

func (c *Capture) takeView() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	p := c.p
	// The capture is listed before its view is taken. If the worker takes a view and then finds the list empty, all
	// future captures therefore have later views.
	p.mu.Lock()
	p.captures = append(p.captures, c)
	p.wasCaptured = true
	lifetime := max(minCaptureLifetime, 2*p.config.BackupInterval)
	p.mu.Unlock()

	c.expiry = time.AfterFunc(lifetime, c.Release)
	c.role, _, c.view = p.replica.State()
	return c.notePositionLocked()
}

// Renew moves the capture to the present high watermark, with the errors of Partition.Capture. It must not be called after
// Upload. It allocates nothing, and so takes a fraction of the time of a new capture.
func (c *Capture) Renew() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.view == nil {
		return c.result
	}
	earlierRole, earlierView := c.role, c.view
	c.role, _, c.view = c.p.replica.State()
	earlierView.Release()
	if c.role == earlierRole && c.view == earlierView {
		return nil
	}
	return c.notePositionLocked()
}

// notePositionLocked derives the position from the role and the view.
func (c *Capture) notePositionLocked() error {
	p := c.p
	p.mu.Lock()
	config, manifest, claimedIn := p.config, p.manifest, p.claimedIn
	p.mu.Unlock()
	switch {
	case !config.inPoints():
		return errNotBackedUp
	case c.role.Duty != Leading || p.removed.Load():
		return ErrRoleChanged
	case !settled(c.role, c.view):
		return ErrUnsettled
	}
	start, end := c.view.LogStartOffset, c.view.HighWatermark
	if manifest != nil && claimedIn == c.role.LeaderEpoch {
		// The previous leader may have deleted records of which this replica has not heard. The backup does not take
		// them back, so no point could be completed with them.
		start = min(max(start, manifest.LogStart), end)
	}
	c.position = Position{Start: start, End: end, LastEpoch: -1}
	if epoch, known := c.view.Epochs.ForOffset(end - 1); known && start < end {
		c.position.LastEpoch = epoch
	}
	return nil
}

// settled reports whether the high watermark of a leader covers all records of the earlier leaders (KIP-207).
func settled(role Role, v *log.View) bool {
	if role.Mirror {
		return v.HighWatermark >= role.MirrorStart
	}
	latest, known := v.Epochs.Latest()
	return !known || v.HighWatermark >= latest.StartOffset
}

// Position returns the captured offsets.
func (c *Capture) Position() Position { return c.position }

// ReliedTo returns the present log.View.ReliedTo. After Upload, the backup can also be cut between that offset and the Position.
func (c *Capture) ReliedTo() int64 {
	_, _, v := c.p.replica.State()
	defer v.Release()
	return v.ReliedTo()
}

// LeaderEpoch returns the leader epoch in which the log was captured.
func (c *Capture) LeaderEpoch() int32 { return c.role.LeaderEpoch }

// Upload returns nil once Bucket.ManifestAt can find the Position. That costs no request if the store already has it.
// Upload fails if the replica stops leading, if the partition's uploads keep failing, or when ctx is done.
func (c *Capture) Upload(ctx context.Context) error {
	c.p.mu.Lock()
	c.wanted = true
	c.p.mu.Unlock()
	c.p.Poke()
	select {
	case <-c.ended:
		return c.result
	case <-ctx.Done():
		return timedOut(ctx)
	}
}

// Release frees the captured segments. It is idempotent.
func (c *Capture) Release() { c.end(errCaptureReleased) }

// end releases the view, and makes Upload return result. Only the first call has an effect.
func (c *Capture) end(result error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.view == nil {
		return
	}
	c.view.Release()
	c.view = nil
	c.expiry.Stop()
	c.p.mu.Lock()
	c.p.captures = slices.DeleteFunc(c.p.captures, func(other *Capture) bool { return other == c })
	c.p.mu.Unlock()
	c.result = result
	close(c.ended)
}

// retainView returns the captured view, which the caller must release, or nil if the capture has ended.
func (c *Capture) retainView() *log.View {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.view != nil {
		c.view.Retain()
	}
	return c.view
}

// hasCaptures reports whether a capture may be older than a view that the caller has already taken. The caller must
// then not commit anything from its view.
func (p *Partition) hasCaptures() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.captures) > 0
}

// dueCaptures returns the captures up to the latest one whose Upload was called, oldest first. The earlier ones are
// included because they could not be uploaded after it.
func (p *Partition) dueCaptures() []*Capture {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, c := range slices.Backward(p.captures) {
		if c.wanted {
			return slices.Clone(p.captures[:i+1])
		}
	}
	return nil
}

func endCaptures(captures []*Capture, result error) {
	for _, c := range captures {
		c.end(result)
	}
}

// uploadCaptures brings the remote log up to each capture that is due. After an error, the next round tries again.
func (w *worker) uploadCaptures() error { return w.uploadEach(w.dueCaptures()) }

func (w *worker) uploadEach(captures []*Capture) error {
	for _, c := range captures {
		// The view is retained for one commit at a time, so that a Release ends the upload of a long backlog.
		for v := c.retainView(); v != nil; v = c.retainView() {
			err := w.advanceCapture(c, v)
			v.Release()
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// advanceCapture commits the next part of a capture's view v, and ends the capture if that was the last part.
func (w *worker) advanceCapture(c *Capture, v *log.View) error {
	config, current, err := w.view()
	if err != nil {
		return err
	}
	current.Release()
	if c.role != w.role {
		// The log may have been truncated since, so the view may be of a history that the manifest no longer has.
		c.end(ErrRoleChanged)
		return nil
	}
	more, err := w.copyNext(config, v)
	if err != nil || more {
		return err
	}
	if w.owned.Outdated || !w.owned.serves(c.position) {
		// A claim uses the current log and not the capture, so it may have passed a deletion since the hold.
		c.end(fmt.Errorf("the backup has offsets %d to %d, and cannot be restored to offsets %d to %d",
			w.owned.LogStart, w.owned.End()-1, c.position.Start, c.position.End-1))
		return nil
	}
	w.backup.currentAt = w.m.o.Now()
	c.end(nil)
	return nil
}
