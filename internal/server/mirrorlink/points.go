package mirrorlink

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	// pointInterval is the time between two requests for a point. It is longer if the brokers would otherwise have to
	// store more than pointBytesPerSecond, which is the size of about 15,000 partitions and offsets.
	pointInterval       = time.Second
	pointBytesPerSecond = 2 << 20
	// firstRecheck is the wait before the mirrors are compared with a new candidate again. It then doubles.
	firstRecheck = 100 * time.Millisecond
	// kafkaRecheck is how often a source that is not Stele is asked again. It may have been migrated.
	kafkaRecheck = time.Minute
	// rewriteAfter is how often the time of a point that has not changed is written to the disks.
	rewriteAfter = time.Minute
	// giveUpAfter is for how long the link copies records without completing a point before it gives up the stored point.
	// Until then the mirrors neither delete nor compact what that point needs.
	giveUpAfter = time.Hour
)

// pointFollower is the goroutine of a link that asks the source for restore points, and has each broker store the latest
// point whose records are copied. The rounds cannot do that, because they may be ten seconds apart.
type pointFollower struct {
	link   *link
	source *source // nil until it is opened, and after an error
	peers  *lifecycle.Peers
	queue  queue

	interval time.Duration
	askedAt  time.Time
	askErr   error // of the latest request for a point

	// stored has no ID until the link has a point. writtenAt is when it was last sent to the brokers.
	stored    extension.StoredPoint
	writtenAt time.Time
	storeErr  error
	// stalled is for how long records have been copied since the last complete point, as of checkedAt.
	stalled    time.Duration
	checkedAt  time.Time
	isImpaired bool // as of the latest event
}

func (l *link) followPoints(ctx context.Context) {
	opts := l.runner.opts
	f := &pointFollower{
		link: l, peers: lifecycle.NewPeers(opts.Broker, opts.Config.InterBrokerListener(), clientID),
		queue: queue{compare: hasPoint}, interval: pointInterval,
	}
	defer f.peers.Close()
	defer f.disconnect()
	for ctx.Err() == nil {
		due := time.Now().Add(f.interval)
		if hasMirrors, follows := f.linkState(); hasMirrors {
			f.cycle(ctx, follows, due)
		} else {
			f.disconnect()
			f.queue.candidates, f.stalled, f.checkedAt = nil, 0, time.Time{}
			l.point.Store(nil)
		}
		chans.Sleep(ctx, time.Until(due))
	}
}

// linkState reports whether the link has a read-only topic, and whether it can complete new points.
func (f *pointFollower) linkState() (hasMirrors, follows bool) {
	for _, state := range f.link.runner.opts.Broker.Image().TopicsOf(f.link.definition) {
		if state.Promoting() {
			return true, false
		}
		hasMirrors = hasMirrors || (state.ReadOnly() && !state.Kept())
		follows = follows || state.State == extension.MirrorFollowing
	}
	return hasMirrors, follows
}

// cycle asks for one point, and waits for the mirrors to reach it until the next point is due.
func (f *pointFollower) cycle(ctx context.Context, follows bool, due time.Time) {
	if f.checkedAt.IsZero() {
		// A source that is gone can take long to fail, and that is just when an operator looks for the stored point.
		f.check(ctx)
	}
	isKnownToOfferNone := f.stored.NotOffered && f.storeErr == nil && time.Since(f.askedAt) < kafkaRecheck
	if isKnownToOfferNone {
		return
	}
	if follows {
		f.askedAt = time.Now()
		f.askErr = f.ask(ctx)
	}
	for pause := firstRecheck; ; pause *= 2 {
		f.check(ctx)
		if len(f.queue.candidates) != 1 || time.Until(due) < pause || !chans.Sleep(ctx, pause) {
			return // with several candidates the link lags, and more checks would gain little
		}
	}
}

// ask adds the source's present state to the queue.
func (f *pointFollower) ask(ctx context.Context) (err error) {
	if f.source == nil {
		f.source, err = f.link.runner.openSource(f.link.definition)
		if err != nil {
			return err
		}
	}
	// After an error, another broker may be taking the points.
	if f.askErr != nil || f.source.brokers == nil {
		if _, err := f.source.topics(ctx); err != nil {
			return err
		}
	}
	at := time.Now()
	point, err := f.link.askForPoint(ctx, f.source, f.oldestNeeded())
	if err != nil {
		return err
	}
	c := newCandidate(at, point)
	f.queue.add(c)
	f.interval = max(pointInterval, time.Duration(c.bytes)*time.Second/pointBytesPerSecond)
	return nil
}

// oldestNeeded returns the stored point. The topics that it does not have come from the oldest candidate that has them.
func (f *pointFollower) oldestNeeded() (oldest extension.SourcePoint) {
	image, isAdded := f.link.runner.opts.Broker.Image(), map[kafka.UUID]bool{}
	add := func(topics []extension.PointTopic) {
		for _, topic := range topics {
			if !isAdded[topic.ID] && topic.Lacking == "" && image.MirroredTopic(topic.ID).HasHistoryOf(&topic) {
				isAdded[topic.ID] = true
				oldest.Topics = append(oldest.Topics, topic)
			}
		}
	}
	add(f.stored.Topics)
	for _, c := range f.queue.candidates {
		add(c.Topics)
	}
	return oldest
}

func (f *pointFollower) disconnect() {
	if f.source != nil {
		f.source.close()
		f.source = nil
	}
}

// check compares the mirrors with the candidates and with the stored point.
func (f *pointFollower) check(ctx context.Context) {
	mirrors := f.link.askBrokers(ctx, f.peers, extension.StoredPointStep{WantLogs: true})
	f.adoptLaterPoint(ctx, mirrors)
	f.countStall(mirrors)
	if _, isPromoting := mirrors.image.PointOfPromotion(f.link.definition.Name); isPromoting {
		f.queue.candidates = nil
		f.publish(mirrors, "a forced promotion is unfinished")
		return
	}
	result := f.queue.advance(mirrors)
	switch {
	case result.complete != nil:
		f.stalled = 0
		// The mirrors may have deleted or compacted what the topics that are ahead would need for this candidate.
		ahead := slices.DeleteFunc(slices.Clone(f.stored.Topics), func(topic extension.PointTopic) bool {
			return topic.Time <= result.complete.at.UnixMilli()
		})
		point := withTopics(result.complete.SourcePoint, ahead, f.stored.Groups)
		f.replace(extension.StoredPoint{SourcePoint: point}, result.complete.at)
	case errors.Is(f.askErr, errNoPoints):
		f.stalled = 0
		f.replace(extension.StoredPoint{Absent: errNoPoints.Error(), NotOffered: true}, f.askedAt)
	case f.stalled > giveUpAfter:
		f.replace(extension.StoredPoint{Absent: "no restore point was completed for an hour"}, time.Now())
	}
	// The point of an earlier definition of the link may lack topics that are selected now.
	if f.stored.Absent == "" && f.stored.ID != "" && f.stored.LinkEpoch == f.link.definition.Epoch {
		point := f.queue.withLaterTopics(mirrors, f.stored.SourcePoint)
		f.replace(extension.StoredPoint{SourcePoint: point}, time.UnixMilli(f.stored.Time))
	}
	f.distribute(ctx, mirrors, result.awaitsOnlySkips)
	if err := cmp.Or(f.askErr, f.storeErr); err != nil {
		result.obstacle = err.Error()
	}
	if ctx.Err() == nil {
		f.publish(mirrors, result.obstacle)
	}
}

// adoptLaterPoint continues from the point that the brokers have from before this goroutine started.
func (f *pointFollower) adoptLaterPoint(ctx context.Context, mirrors *survey) {
	for _, state := range mirrors.states {
		if state.Stored.Sequence <= f.stored.Sequence {
			continue
		}
		point := f.link.askBrokers(ctx, f.peers, extension.StoredPointStep{WantPoint: true}).point()
		if point != nil && point.Sequence > f.stored.Sequence {
			f.stored, f.writtenAt = *point, time.Now()
			f.queue.last = point.SourcePoint
		}
		return
	}
}

// countStall adds the time since the last check, unless nothing was being copied. While the source is away, the stored point
// must stay however long an operator takes to decide, and it costs no space.
func (f *pointFollower) countStall(mirrors *survey) {
	now := time.Now()
	elapsed := now.Sub(cmp.Or(f.checkedAt, now))
	f.checkedAt = now
	for id, log := range mirrors.logs {
		if log.LagMs >= 0 && mirrors.image.MirroredTopic(id.TopicID).Copying() {
			f.stalled += elapsed
			return
		}
	}
}

// replace makes next the stored point. If the source has been idle, only the time changes, and no file need be written.
func (f *pointFollower) replace(next extension.StoredPoint, at time.Time) {
	next.StoredPointInfo = f.stored.StoredPointInfo
	next.Link, next.LinkEpoch = f.link.definition.Name, f.link.definition.Epoch
	if !reflect.DeepEqual(next, f.stored) {
		next.ID = rand.Text()
		next.Sequence++
	}
	next.Time = at.UnixMilli()
	f.stored = next
}

// distribute has the brokers store the point if any of them lacks it, and then release the records of the earlier point.
func (f *pointFollower) distribute(ctx context.Context, mirrors *survey, allowSkips bool) {
	if f.stored.ID == "" {
		return
	}
	mustWrite := f.storeErr != nil || time.UnixMilli(f.stored.Time).Sub(f.writtenAt) > rewriteAfter
	for _, state := range mirrors.states {
		mustWrite = mustWrite || state.Stored.ID != f.stored.ID
	}
	if mustWrite {
		f.writtenAt = time.Now()
		f.storeErr = f.link.askBrokers(ctx, f.peers, extension.StoredPointStep{Store: &f.stored}).err
	}
	// One broker that fails must not keep all mirrors from deleting records. A lost confirmation is made up for by the next.
	f.link.askBrokers(ctx, f.peers, extension.StoredPointStep{Confirm: &f.stored.StoredPointInfo, AllowSkips: allowSkips})
}

// publish sets the status of the link's point, and records an event if the point has become impaired or has recovered.
func (f *pointFollower) publish(mirrors *survey, obstacle string) {
	status := statusOf(&f.stored)
	status.Obstacle, status.StalledMs = cmp.Or(obstacle, status.Obstacle), f.stalled.Milliseconds()
	usable := 0
	for topic, state := range mirrors.image.TopicsOf(f.link.definition) {
		if status.Time < 0 || !state.ReadOnly() || state.Kept() {
			continue
		}
		// A partition without a leader may still have the point, and is reported elsewhere.
		if _, err := mirrors.planTopic(topic, &f.stored); err == nil || errors.Is(err, errNoLeader) {
			usable++
		} else {
			addLack(&status, topic.Name, err)
		}
	}
	if len(status.Lacks) > 0 && usable == 0 {
		// That is so after a failback, until the first point of the new history.
		status.Obstacle = cmp.Or(status.Obstacle, status.Lacks[0].Detail)
		status.Time, status.Lacks = -1, nil
	}
	f.link.point.Store(&status)
	switch impairments := status.Impairments(); {
	case len(impairments) > 0 && !f.isImpaired:
		f.isImpaired = true
		f.link.record(events.Entry{Reason: events.MirrorPointImpaired, Cause: impairments[0]})
	case len(impairments) == 0 && f.isImpaired && status.Time >= 0:
		f.isImpaired = false
		f.link.record(events.Entry{Reason: events.MirrorPointCurrent})
	}
}

// Point describes the restore point of a link. It returns nil unless this broker runs the link, and that has mirrors.
func (r *Runner) Point(name string) *extension.MirrorPointStatus {
	l := r.link(name)
	if l == nil {
		return nil
	}
	published := l.point.Load()
	if published == nil {
		return nil
	}
	status := *published
	status.AgeMs = ageOf(status.Time)
	return &status
}

// statusOf describes a point, which may be nil, apart from its topics.
func statusOf(point *extension.StoredPoint) extension.MirrorPointStatus {
	switch {
	case point == nil || point.ID == "":
		return extension.MirrorPointStatus{Time: -1, AgeMs: -1, Obstacle: "the link has not completed one yet"}
	case point.Absent != "":
		return extension.MirrorPointStatus{Time: -1, AgeMs: -1, Obstacle: point.Absent, NotOffered: point.NotOffered}
	}
	return extension.MirrorPointStatus{Time: point.Time, AgeMs: ageOf(point.Time)}
}

func ageOf(unixMs int64) int64 {
	if unixMs < 0 {
		return -1
	}
	return max(time.Now().UnixMilli()-unixMs, 0)
}

func addLack(status *extension.MirrorPointStatus, topic string, cause error) {
	if len(status.Lacks) < maxProblems {
		status.Lacks = append(status.Lacks, extension.MirrorProblem{Kind: "topic", Name: topic, Detail: cause.Error()})
	}
}
