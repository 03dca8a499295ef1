package restorepoint

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// uploadWait is the longest wait for the response to extension.UploadPoint.
	uploadWait = stepTimeout / 2
	// abandonAfter is how long a broker keeps its views of the logs for a taker that has fallen silent. The taker may have
	// to wait stepTimeout for another broker, and as long for the controller.
	abandonAfter = 3 * stepTimeout
	// Each upload wakes the goroutine of its partition, even if there is nothing to upload. If 10,000 of them woke at
	// once, the requests of clients would wait behind them for 100 ms.
	uploadsPerBurst    = 50
	pauseBetweenBursts = 5 * time.Millisecond
)

// participant serves the steps of one attempt at a time.
type participant struct {
	replicas *replica.Manager
	tier     *tier.Manager
	running  sync.WaitGroup // the uploads

	mu      sync.Mutex // also guards the fields of each part
	closed  bool
	current *part // of the latest attempt, or nil
	// awaited has the partitions whose latest upload for a point has not succeeded, and the start of the first such upload.
	awaited map[kafka.TopicPartition]time.Time
}

// part is a broker's part in one attempt.
type part struct {
	attempt string
	last    extension.PointAction
	// ctx ends when the part is abandoned. silence does that if no further step comes.
	ctx     context.Context
	cancel  context.CancelFunc
	silence *time.Timer

	hold *replica.Hold // nil without backup
	// captures is emptied when the uploads begin, each of which then releases its own capture.
	captures []capture
	uploaded []extension.PointPartition
	// uploadsEnded is nil until the uploads begin.
	uploadsEnded chan struct{}
}

type capture struct {
	*tier.Capture
	partition *tier.Partition
}

func (c capture) describe() extension.PointPartition {
	id, at := c.partition.ID(), c.Position()
	return extension.PointPartition{
		TopicID: id.TopicID, Partition: id.Partition, LeaderEpoch: c.LeaderEpoch(),
		Start: at.Start, End: at.End, LastEpoch: at.LastEpoch,
	}
}

var errAbandoned = errors.New("the broker has abandoned the attempt")

func (p *participant) step(ctx context.Context, step extension.PointStep) (none extension.PointStepResult, _ error) {
	own, err := p.accept(step)
	if err != nil {
		return none, err
	}
	switch step.Action {
	case extension.HoldPoint:
		p.hold(own, holdLimit(step.WaitMs))
	case extension.ReleasePoint:
		return p.release(own), nil
	case extension.UploadPoint:
		return p.upload(ctx, own)
	case extension.FinishPoint:
		p.abandon(own)
	}
	return none, nil
}

// accept returns the part to which a step belongs, after checking the order of the steps.
func (p *participant) accept(step extension.PointStep) (*part, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, errors.New("the broker is stopping")
	}
	if step.Action == extension.PreparePoint {
		p.prepareLocked(step.Attempt)
		return p.current, nil
	}
	own := p.current
	if own == nil || own.attempt != step.Attempt {
		return nil, errAbandoned
	}
	if !mayFollow(own.last, step.Action) {
		return nil, fmt.Errorf("the step %q cannot follow the step %q", step.Action, own.last)
	}
	own.last = step.Action
	own.silence.Reset(abandonAfter)
	return own, nil
}

func mayFollow(last, next extension.PointAction) bool {
	switch next {
	case extension.HoldPoint:
		return last == extension.PreparePoint
	case extension.ReleasePoint:
		return last == extension.HoldPoint
	case extension.UploadPoint:
		return last == extension.ReleasePoint || last == extension.UploadPoint
	}
	return next == extension.FinishPoint
}

// prepareLocked begins a part, and abandons the previous part.
func (p *participant) prepareLocked(attempt string) {
	if p.current != nil {
		p.current.abandonLocked()
	}
	own := &part{attempt: attempt, last: extension.PreparePoint}
	own.ctx, own.cancel = context.WithCancel(context.Background())
	own.silence = time.AfterFunc(abandonAfter, func() { p.abandon(own) })
	// Capturing 10,000 partitions takes longer than a hold may last, so the hold only renews these captures.
	own.captures = captureAll(p.tier.LedPartitions())
	p.current = own
}

// captureAll leaves out the partitions that cannot be captured. The taker knows which partitions to expect, and reports
// those that are missing.
func captureAll(partitions []*tier.Partition) []capture {
	captures := make([]capture, 0, len(partitions))
	for _, partition := range partitions {
		if captured, err := partition.Capture(); err == nil {
			captures = append(captures, capture{captured, partition})
		}
	}
	return captures
}

func (p *participant) hold(own *part, limit time.Duration) {
	var hold *replica.Hold
	// Without backup, the tiered topics are uploaded only by whole segments, so a hold would delay writes for nothing.
	if p.tier.Settings().BackupInterval > 0 {
		hold = p.replicas.Hold(limit)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	own.hold = hold
	if own.ctx.Err() != nil {
		// Another attempt has begun meanwhile, and nobody would release the hold.
		own.abandonLocked()
		return
	}
	own.captures = slices.DeleteFunc(own.captures, func(c capture) bool {
		err := c.Renew()
		if err != nil {
			c.Release()
		}
		return err != nil
	})
}

func (p *participant) release(own *part) (result extension.PointStepResult) {
	p.mu.Lock()
	defer p.mu.Unlock()
	result.Held = own.hold != nil && own.hold.Release()
	isCaptured := make(map[*tier.Partition]bool, len(own.captures))
	for _, c := range own.captures {
		result.Partitions = append(result.Partitions, c.describe())
		isCaptured[c.partition] = true
	}
	// A partition that was created since the first step may have had records during the hold. Without a report, the taker
	// would take it for empty. The unknown leader epoch keeps its position, which is from after the hold, out of the point.
	late := slices.DeleteFunc(p.tier.LedPartitions(), func(led *tier.Partition) bool { return isCaptured[led] })
	for _, c := range captureAll(late) {
		described := c.describe()
		described.LeaderEpoch = -1
		result.Partitions = append(result.Partitions, described)
		c.Release()
	}
	return result
}

// upload starts the uploads unless they have begun, and waits a while for them.
func (p *participant) upload(ctx context.Context, own *part) (extension.PointStepResult, error) {
	ended, err := p.startUploads(own)
	if err != nil {
		return extension.PointStepResult{}, err
	}
	select {
	case <-ended:
	case <-time.After(uploadWait):
	case <-ctx.Done():
		return extension.PointStepResult{}, ctx.Err()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return extension.PointStepResult{Partitions: own.uploaded, Uploading: !chans.IsClosed(ended)}, nil
}

// startUploads returns a channel that is closed when all uploads have succeeded or failed.
func (p *participant) startUploads(own *part) (ended <-chan struct{}, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if own.ctx.Err() != nil {
		return nil, errAbandoned
	}
	if own.uploadsEnded != nil {
		return own.uploadsEnded, nil
	}
	captures, earlier, now := own.captures, p.awaited, time.Now()
	own.captures, own.uploadsEnded = nil, make(chan struct{})
	p.awaited = make(map[kafka.TopicPartition]time.Time, len(captures))
	for _, c := range captures {
		name := c.partition.Name()
		p.awaited[name] = cmp.Or(earlier[name], now)
	}
	p.running.Go(func() {
		defer close(own.uploadsEnded)
		var uploads sync.WaitGroup
		for i, c := range captures {
			if i > 0 && i%uploadsPerBurst == 0 {
				// An abandoned part goes on without pauses, because each upload must still release its capture.
				chans.Sleep(own.ctx, pauseBetweenBursts)
			}
			uploads.Go(func() { p.uploadOne(own, c) })
		}
		uploads.Wait()
	})
	return own.uploadsEnded, nil
}

func (p *participant) uploadOne(own *part, c capture) {
	defer c.Release()
	if c.Upload(own.ctx) != nil {
		return // the partition reports its own failures
	}
	uploaded := c.describe()
	uploaded.ReliedTo = c.ReliedTo()
	p.mu.Lock()
	defer p.mu.Unlock()
	own.uploaded = append(own.uploaded, uploaded)
	delete(p.awaited, c.partition.Name())
}

// isBusy reports whether an attempt has begun, and is neither finished nor abandoned.
func (p *participant) isBusy() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.current != nil && p.current.ctx.Err() == nil
}

// awaitedFor returns for how long the points have been waiting for the upload of a partition, or 0.
func (p *participant) awaitedFor(partition kafka.TopicPartition) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if since, isAwaited := p.awaited[partition]; isAwaited {
		return time.Since(since)
	}
	return 0
}

func (p *participant) abandon(own *part) {
	p.mu.Lock()
	defer p.mu.Unlock()
	own.abandonLocked()
}

// abandonLocked ends the hold and the uploads, and releases the views. It can be called more than once.
func (own *part) abandonLocked() {
	own.cancel()
	own.silence.Stop()
	if own.hold != nil {
		own.hold.Release()
	}
	for _, c := range own.captures {
		c.Release()
	}
	own.captures, own.uploaded = nil, nil
}

// close abandons the current part, waits for its uploads, and rejects all further steps.
func (p *participant) close() {
	p.mu.Lock()
	p.closed = true
	if p.current != nil {
		p.current.abandonLocked()
	}
	p.mu.Unlock()
	p.running.Wait()
}
