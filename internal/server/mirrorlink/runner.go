// Package mirrorlink does the part of mirroring that is not the copying of records. See docs/design/mirroring.md.
//
// One broker runs the links: it reads the topics, settings, group offsets and ACLs of each source, and asks the
// controller and the group coordinators to make this cluster match. Every broker also passes on to the controller what
// the leaders of its mirrored partitions have found. Neither keeps state that matters: each round compares with the
// metadata again. The exception is the restore point of a link, which every broker stores; see points.go.
//
// Start with [Runner], then link.go. A cluster that never had a link runs no goroutine of this package. The mutexes are
// leaves, and are never held across IO.
package mirrorlink

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/mirror"
	"github.com/stelelog/stele/internal/security/sourcedial"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// clientID is sent to the other brokers of this cluster.
const clientID = "stele-mirror-link"

// Options configures a Runner. All fields are required, except that Ledger may be nil.
type Options struct {
	ClusterID string
	Broker    *lifecycle.Broker
	Config    *config.Broker
	// Source says how to connect to sources.
	Source sourcedial.Options
	// Partitions returns the state of the mirrored and promoted partitions that this broker leads.
	Partitions func() []extension.MirrorPartition
	// Logs describes the read-only partitions of a link that this broker leads.
	Logs func(link string) []extension.MirrorLog
	// Points has this broker's copies of the links' restore points.
	Points *mirror.PointKeeper
	// CreateTopic starts creating an internal topic, and must not block.
	CreateTopic func(name string)
	Logger      *slog.Logger
	Ledger      *events.Ledger
}

// Runner runs a broker's share of the links. It is safe for concurrent use.
type Runner struct {
	opts    Options
	ctx     context.Context // ends at Close
	cancel  context.CancelFunc
	running sync.WaitGroup
	// latest is the latest image that has or had links. lifecycle.Broker publishes it only after Apply has returned.
	latest atomic.Pointer[metadata.Image]
	// changed wakes reportLeaders.
	changed chan struct{}

	mu    sync.Mutex
	links map[string]*link // that this broker runs
}

// New returns a Runner that does nothing until an image has a link.
func New(opts Options) *Runner {
	r := &Runner{opts: opts, changed: make(chan struct{}, 1), links: map[string]*link{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// Close stops all goroutines, and waits for them.
func (r *Runner) Close() {
	r.mu.Lock()
	r.cancel()
	r.mu.Unlock()
	r.running.Wait()
}

// Apply starts and stops links to match image. It does not block, and must be called from one goroutine.
func (r *Runner) Apply(image *metadata.Image) {
	previous := r.latest.Load()
	if previous == nil && image.MirrorLinks().Len() == 0 && image.MirroredTopics().Len() == 0 {
		return
	}
	r.latest.Store(image)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx.Err() != nil {
		return
	}
	if previous == nil {
		r.running.Go(r.reportLeaders)
	}
	chans.Notify(r.changed)
	runsLinks := image.MirrorBroker() == r.opts.Broker.NodeID()
	for name, running := range r.links {
		current, exists := image.MirrorLink(name)
		isCurrent := exists && current.Epoch == running.definition.Epoch
		if !runsLinks || !isCurrent {
			running.stop()
			delete(r.links, name)
		}
	}
	for name, definition := range image.MirrorLinks().All() {
		if runsLinks && r.links[name] == nil {
			r.links[name] = r.startLink(definition)
		}
	}
}

// Partitions returns the state of the mirrored and promoted partitions that this broker leads.
func (r *Runner) Partitions() []extension.MirrorPartition { return r.opts.Partitions() }

// Sync returns the result of a link's latest round, or nil unless this broker runs the link.
func (r *Runner) Sync(name string) *extension.MirrorSync {
	if l := r.link(name); l != nil {
		return l.sync.Load()
	}
	return nil
}

// link returns nil unless this broker runs the link.
func (r *Runner) link(name string) *link {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.links[name]
}

// controllerTimeout bounds one report, including the wait for this broker to apply its changes.
const controllerTimeout = 10 * time.Second

// report sends a report to the controller and records its events. It returns the parts that were rejected, once this
// broker's metadata has the others, so that the caller does not report them again.
func (r *Runner) report(ctx context.Context, report extension.MirrorReport) ([]extension.MirrorProblem, error) {
	ctx, cancel := context.WithTimeout(ctx, controllerTimeout)
	defer cancel()
	report.Broker = r.opts.Broker.NodeID()
	changed, err := r.opts.Broker.ReportMirror(ctx, report)
	if err != nil {
		return nil, err
	}
	for _, note := range changed.Notes {
		r.opts.Ledger.Record(r.opts.Logger, Event(note))
	}
	return changed.Problems, r.opts.Broker.AwaitApplied(ctx, changed.MetadataOffset)
}

// Event returns the event for a change that the controller has made.
func Event(note extension.MirrorNote) events.Entry {
	if note.ACL != nil {
		return aclEvent(note)
	}
	if note.User != "" || note.Quota != nil {
		return accessEvent(note)
	}
	return events.Entry{
		Group: note.Group, Topic: note.Topic, Partition: note.Partition, Reason: events.Reason(note.Reason), Cause: note.Detail,
		Info: events.MirrorInfo{Link: note.Link, From: note.From, To: note.To},
	}
}
