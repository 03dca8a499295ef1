package mirrorlink

import (
	"context"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The pause between two rounds is ten times as long as listing the source's topics took, within these bounds. A round
// reads all topics, settings and offsets, which must stay a small part of the work of a large source.
const (
	minRoundInterval = time.Second
	maxRoundInterval = 10 * time.Second
	roundPauseFactor = 10
)

// maxProblems bounds the problems of a link that are shown and remembered.
const maxProblems = 100

// A link is the goroutine that runs one definition of a link, with what it remembers between rounds.
type link struct {
	runner *Runner
	// definition does not follow the link's state, which is read from the image of each round.
	definition *metadata.MirrorLink
	stop       context.CancelFunc
	stopped    <-chan struct{}
	// finalRounds takes the requests for a round before a promotion. Each gets one result.
	finalRounds chan roundRequest
	sync        atomic.Pointer[extension.MirrorSync]
	// point is set by followPoints, which has a goroutine of its own.
	point atomic.Pointer[extension.MirrorPointStatus]
	// keptBySource has the latest result of round.keptAtSource, which followPoints needs too. The map is never modified.
	keptBySource atomic.Pointer[map[kafka.UUID]bool]

	// The rest belongs to the goroutine.
	source       *source // nil until it could be opened
	selection    selection
	coordinators *lifecycle.Peers
	copied       groupCopies
	offsets      orderedOffsets
	denied       denials
	// equalAccess is the latest pair in which the controller has found nothing to copy.
	equalAccess accessPair
	// withoutLoop has the states in which the source was found not to mirror a topic from this cluster.
	withoutLoop map[kafka.UUID]loopCheck
	// lastEpochs has the leader epoch of the last mirrored record of promoted partitions, or -1 if that is deleted.
	lastEpochs map[promotedPartition]int32
	// unavailable is the reason of the latest event about the source, or empty if the source responds.
	unavailable events.Reason
}

func (r *Runner) startLink(definition *metadata.MirrorLink) *link {
	ctx, cancel := context.WithCancel(r.ctx)
	l := &link{
		runner: r, definition: definition, stop: cancel, stopped: ctx.Done(), finalRounds: make(chan roundRequest),
		selection: newSelection(definition.MirrorSettings), withoutLoop: map[kafka.UUID]loopCheck{},
		lastEpochs: map[promotedPartition]int32{},
	}
	l.offsets = orderedOffsets{queue: queue{compare: hasResults}, lastAt: time.Now()}
	l.sync.Store(&extension.MirrorSync{LastContact: -1})
	r.running.Go(func() { l.run(ctx) })
	return l
}

func (l *link) run(ctx context.Context) {
	opts := l.runner.opts
	l.coordinators = lifecycle.NewPeers(opts.Broker, opts.Config.InterBrokerListener(), clientID)
	defer l.coordinators.Close()
	defer func() {
		if l.source != nil {
			l.source.close()
		}
	}()
	// The other components, and Peers, must have the image that has started the link.
	if opts.Broker.AwaitApplied(ctx, l.runner.latest.Load().Offset()) != nil {
		return
	}
	l.runner.running.Go(func() { l.followPoints(ctx) })
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		var done *round
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
			done = l.runRound(ctx, nil)
		case req := <-l.finalRounds:
			done = l.runRound(ctx, req.toPromote)
			req.result <- done
		}
		timer.Reset(min(max(roundPauseFactor*done.listingTook, minRoundInterval), maxRoundInterval))
	}
}

type roundRequest struct {
	toPromote []kafka.UUID
	result    chan<- *round
}

// A round makes this cluster match the source once.
type round struct {
	*link
	// toPromote has the topics of a planned promotion, for which the offsets of groups must be complete.
	toPromote []kafka.UUID
	// image is the metadata to compare with, and state the link's state in it.
	image *metadata.Image
	state extension.MirrorState
	// topics has all topics of the source by name, and sorted has them in that order.
	topics map[string]*sourceTopic
	sorted []*sourceTopic

	// The results.
	err             error // why the source could not be used
	listingTook     time.Duration
	problems        []extension.MirrorProblem
	omitted         omissions
	activeGroups    []string
	promotedAndGone int
	sourceFollows   bool
	offsetsPending  string
}

func (l *link) runRound(ctx context.Context, toPromote []kafka.UUID) *round {
	r := &round{link: l, toPromote: toPromote}
	r.refreshImage()
	if !r.needsSource() {
		// What an earlier round has found may no longer be true, and nothing will correct it.
		l.sync.Store(&extension.MirrorSync{LastContact: l.sync.Load().LastContact})
		return r
	}
	r.err = r.listTopics(ctx)
	if r.err == nil {
		r.syncTopics(ctx)
		r.refreshImage()
		r.syncGroups(ctx)
		r.syncGroupSettings(ctx)
		r.syncACLs(ctx)
		r.syncAccess(ctx)
		r.noteOmissions()
		for _, p := range r.copiedGroups().problems {
			r.problem(p.Kind, p.Name, p.Detail)
		}
	}
	if ctx.Err() == nil {
		r.publish()
	}
	return r
}

func (r *round) refreshImage() {
	r.image = r.runner.latest.Load()
	r.state = extension.MirrorPaused // if the link was just deleted
	if current, exists := r.image.MirrorLink(r.definition.Name); exists {
		r.state = current.State
	}
}

// needsSource reports whether there is anything to ask. A link that is paused with all its topics leaves the source
// alone.
func (r *round) needsSource() bool {
	for _, state := range r.image.TopicsOf(r.definition) {
		if state.Copying() || !state.ReadOnly() {
			return true
		}
	}
	return r.state != extension.MirrorPaused
}

func (r *round) listTopics(ctx context.Context) error {
	if r.source == nil {
		opened, err := r.runner.openSource(r.definition)
		if err != nil {
			return err
		}
		r.link.source = opened
	}
	started := time.Now()
	topics, err := r.source.topics(ctx)
	if err != nil {
		return err
	}
	r.listingTook = time.Since(started)
	r.sorted, r.topics = topics, map[string]*sourceTopic{}
	for _, t := range topics {
		r.topics[t.name] = t
	}
	return nil
}

// sourceOf returns the source's topic with the name and the ID of a local one, or nil.
func (r *round) sourceOf(topic *metadata.Topic) *sourceTopic {
	if t := r.topics[topic.Name]; t != nil && t.id == topic.ID {
		return t
	}
	return nil
}

func (r *round) problem(kind, name, detail string) {
	if len(r.problems) < maxProblems {
		r.problems = append(r.problems, extension.MirrorProblem{Kind: kind, Name: name, Detail: detail})
	}
}

// report sends the controller a report that was computed from this link, and keeps what it rejects as problems of kind.
func (r *round) report(ctx context.Context, kind string, report extension.MirrorReport) {
	report.Link, report.LinkEpoch = r.definition.Name, r.definition.Epoch
	rejected, err := r.runner.report(ctx, report)
	if err != nil {
		r.problem(kind, "", "this cluster's controller has not accepted the changes: "+err.Error())
	}
	for _, p := range rejected {
		r.problem(p.Kind, p.Name, p.Detail)
	}
}

// publish makes the round's result the link's status, and records an event for whatever is new in it.
func (r *round) publish() {
	previous := r.sync.Load()
	if r.err != nil {
		reason := events.MirrorSourceUnavailable
		if isRejection(r.err) || r.source == nil {
			reason = events.MirrorSourceRejected
		}
		if reason != r.unavailable {
			r.record(events.Entry{Reason: reason, Cause: r.err.Error()})
		}
		r.unavailable = reason
		failed := *previous
		failed.Error = r.err.Error()
		r.sync.Store(&failed)
		return
	}
	if r.unavailable != "" {
		r.record(events.Entry{Reason: events.MirrorSourceAvailable})
	}
	r.unavailable = ""
	for _, p := range r.problems {
		sameSubject := func(known extension.MirrorProblem) bool { return known.Kind == p.Kind && known.Name == p.Name }
		if slices.ContainsFunc(previous.Problems, sameSubject) {
			continue
		}
		entry := events.Entry{Reason: events.MirrorSkipped, Cause: p.Detail}
		switch p.Kind {
		case "topic", "settings":
			entry.Topic = p.Name
		case "group", "group-settings":
			entry.Group = p.Name
		}
		r.record(entry)
	}
	r.sync.Store(&extension.MirrorSync{
		LastContact: time.Now().UnixMilli(), Problems: r.problems, Omissions: r.omitted.lines(),
		Groups: len(r.copiedGroups().atSource), PromotedAndGone: r.promotedAndGone, SourceFollows: r.sourceFollows,
	})
}

func (l *link) record(entry events.Entry) {
	entry.Info = events.MirrorInfo{Link: l.definition.Name}
	l.runner.opts.Ledger.Record(l.runner.opts.Logger, entry)
}

// selection decides which topics and groups of the source a link copies.
type selection struct {
	topics func(name string) bool
	groups *regexp.Regexp
}

// newSelection requires settings that controller.CheckMirrorSettings has accepted.
func newSelection(settings extension.MirrorSettings) selection {
	topics, _ := metadata.MirrorTopicFilter(settings.Topics)
	groups, _ := metadata.MirrorPattern(settings.Groups)
	return selection{topics: topics, groups: groups}
}

func (s selection) hasTopic(t *sourceTopic) bool {
	if t.internal || kafka.OwnedByCluster(t.name) || t.name == kafka.MetadataTopic {
		return false
	}
	return s.topics(t.name)
}
