package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// Options configures a Broker.
type Options struct {
	NodeID        int32
	ClusterID     string
	IncarnationID [16]byte // random, one per process
	Rack          string   // "" none
	Advertised    []metadata.Endpoint
	Features      []metadata.Feature
	LogDirIDs     [][16]byte // ids of the online log directories
	MetadataDirID [16]byte   // directory ID sent in metadata fetches
	// PreviousBrokerEpoch is the epoch in the clean shutdown files, or -1 (KIP-966).
	PreviousBrokerEpoch int64
	// MinQuorumEpoch is the lowest quorum epoch whose controllers the broker follows.
	MinQuorumEpoch   int32
	Controllers      []Controller // voters or bootstrap servers
	ControllerDialer rpc.Dialer   // for the controller listener
	BrokerDialer     rpc.Dialer   // for the inter-broker listener
	// InterBrokerListener is the name of the listener on which other brokers are pinged.
	InterBrokerListener string

	HeartbeatInterval    time.Duration // broker.heartbeat.interval.ms
	RegistrationTimeout  time.Duration // initial.broker.registration.timeout.ms
	QuorumRequestTimeout time.Duration // controller.quorum.request.timeout.ms
	ShutdownTimeout      time.Duration // how long a controlled shutdown may take
	LogDirFailureTimeout time.Duration // log.dir.failure.timeout.ms; 0: never

	// Publish applies an image to the node's components before Image returns it. It is called on one goroutine, in log
	// order. delta is the change since the previous call, or nil on the first call and after a snapshot load. It must not
	// wait for a stalled disk, because the broker learns of a new controller on the same goroutine.
	Publish func(image *metadata.Image, delta *metadata.Delta) error
	// FullDirectories returns the log directories that are down to the disk reserve. It is called for each heartbeat.
	FullDirectories func() [][16]byte
	// LeaderlessLogs returns the reports for the local replicas of partitions without a leader. OnCandidates receives
	// the controller's view of those that still have none. Set both or neither; they must not block.
	LeaderlessLogs func() []election.Report
	OnCandidates   func([]election.Report)
	// SampleLoad, if set, returns the load of all directories and replicas, for the balancer. It is called on one goroutine.
	SampleLoad func() extension.LoadReport
	// OnHealthChange is called with a description when the broker is fenced, its heartbeats are rejected or a disk is
	// full, and with "" on recovery. An unregistered broker recovers only by restarting. It must not block.
	OnHealthChange func(problem string)
	// OnIsolationChange is called when Standing.Isolated has changed. It must not block.
	OnIsolationChange func(*Standing)
	// LatestConnection returns the ID of the connection that the node has accepted last. Later ones have higher IDs.
	LatestConnection func() uint64
	// ElectsUncleanly reports whether a topic has unclean.leader.election.enable.
	ElectsUncleanly func(image *metadata.Image, topic string) bool
	Logger          *slog.Logger
	// Clocks, unless it is nil, gets the times of the other brokers.
	Clocks *clock.Majority
}

// Broker manages this node's broker role in the cluster. Create it with New, then call Start once.
type Broker struct {
	opts        Options
	channel     *channel // for the broker's own requests
	forwarding  *channel // for client requests, so that they cannot delay heartbeats
	observer    *observer
	builder     *imageBuilder
	previous    atomic.Pointer[metadata.RegisterBrokerRecord] // see PreviousRegistration
	life        *lifecycle
	pinger      *pinger
	lease       *lease
	producers   producerIDs
	assignments *assignments
	inSync      *isrChanges

	image     atomic.Pointer[metadata.Image]
	newest    atomic.Pointer[newestMetadata] // nil before the first image; ahead of image while Publish runs
	replaced  broadcast                      // when an image has been published
	evidence  broadcast                      // when anything has happened that can decide a barrier
	published chan struct{}                  // closed when the first image is published
	shown     chan struct{}                  // closed once a published image has this incarnation unfenced
	failed    chan error                     // holds the first fatal error
	cancel    context.CancelFunc
	running   sync.WaitGroup
}

// New returns a broker that is not yet started.
func New(opts Options) *Broker {
	if opts.Logger == nil {
		opts.Logger = slog.Default()
	}
	b := &Broker{opts: opts, published: make(chan struct{}), shown: make(chan struct{}), failed: make(chan error, 1)}
	b.image.Store(metadata.EmptyImage())
	b.builder = newImageBuilder(b.registered, b.publish)
	b.builder.observe = b.notePrevious
	b.observer = newObserver(&b.opts, b.builder.apply, b.builder.restore)
	b.channel = newChannel(opts.NodeID, opts.ControllerDialer, b.observer.leaderAddr, opts.Logger)
	b.forwarding = newChannel(opts.NodeID, opts.ControllerDialer, b.observer.leaderAddr, opts.Logger)
	b.life = newLifecycle(&b.opts)
	b.pinger, b.lease = newPinger(b), newLease(b)
	b.observer.onCurrent = b.lease.renew
	b.life.do, b.life.silent = b.channel.Do, b.pinger.reports
	b.life.onUnfenced = func() {
		b.lease.extend()
		b.evidence.notify()
	}
	b.life.image = b.known
	b.life.applied = func() int64 { return b.known().Offset() }
	b.producers.allocate, b.producers.wanted = b.allocateProducerIDs, make(chan struct{}, 1)
	b.assignments = newAssignments(opts.NodeID, opts.Logger)
	b.assignments.do, b.assignments.epoch = b.channel.Do, b.Epoch
	b.inSync = newISRChanges(opts.NodeID)
	b.inSync.do, b.inSync.epoch = b.channel.Do, b.Epoch
	return b
}

// NodeID returns the broker's node.id.
func (b *Broker) NodeID() int32 { return b.opts.NodeID }

// Logger returns the broker's logger.
func (b *Broker) Logger() *slog.Logger { return b.opts.Logger }

// Start begins fetching metadata and registering in the background. Use Ready to wait for completion.
func (b *Broker) Start() {
	ctx, cancel := context.WithCancel(context.Background())
	b.cancel = cancel
	b.running.Go(func() {
		if err := b.observer.run(ctx); err != nil {
			b.fail(err)
		}
	})
	b.running.Go(func() { b.life.run(ctx) })
	b.running.Go(func() { b.pinger.run(ctx) })
	b.running.Go(func() { b.producers.run(ctx) })
	b.running.Go(func() { b.inSync.run(ctx) })
	if b.opts.SampleLoad != nil {
		b.running.Go(func() { b.reportLoad(ctx) })
	}
	b.running.Go(func() {
		select {
		case <-b.life.caughtUp: // assignments need a broker epoch
			b.assignments.run(ctx)
		case <-ctx.Done():
		}
	})
}

func (b *Broker) fail(err error) {
	select {
	case b.failed <- err:
	default:
	}
}

// Failed returns a channel that delivers a fatal error, after which the process must exit.
func (b *Broker) Failed() <-chan error { return b.failed }

// Ready waits until the broker is unfenced and has applied the corresponding metadata. It fails on a registration
// timeout, a fatal error, or when ctx is done.
func (b *Broker) Ready(ctx context.Context) error {
	register, cancel := context.WithTimeout(ctx, b.opts.RegistrationTimeout)
	defer cancel()
	select {
	case <-b.life.caughtUp:
	case err := <-b.failed:
		b.fail(err)
		return err
	case <-register.Done():
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if b.Epoch() >= 0 {
			break // registered; catching up includes log recovery, which has no time limit
		}
		if b.observer.denied.seen() {
			return fmt.Errorf("broker %d could not register within %s: %s", b.opts.NodeID, b.opts.RegistrationTimeout,
				denialAdvice)
		}
		if b.life.wasRemoved() {
			return fmt.Errorf("broker %d cannot register: %s", b.opts.NodeID, b.life.removalAdvice())
		}
		reason := "no controller responded"
		if rejected := b.life.rejected.Load(); rejected != nil {
			reason = *rejected
		} else if b.observer.otherCluster.Load() {
			reason = "the controllers have another cluster.id than " + b.opts.ClusterID
		} else if b.observer.replacedQuorum.Load() {
			reason = "the controllers belong to a quorum that `stele quorum recover` has replaced"
		}
		return fmt.Errorf("broker %d could not register within %s: %s: check controller.quorum.voters and that a controller runs there",
			b.opts.NodeID, b.opts.RegistrationTimeout, reason)
	}
	b.life.setState(StateRecovery)
	if err := b.await(ctx, b.published); err != nil {
		return err
	}
	b.life.setReady()
	if err := b.await(ctx, b.life.unfenced); err != nil {
		return err
	}
	// The heartbeat response may arrive before the unfencing records. Wait for them, or clients would see stale leader
	// epochs.
	if err := b.await(ctx, b.shown); err != nil {
		return err
	}
	b.life.setState(StateRunning)
	return nil
}

// await waits until reached is closed. It returns an error if the broker fails or ctx ends first.
func (b *Broker) await(ctx context.Context, reached <-chan struct{}) error {
	select {
	case <-reached:
		return nil
	case err := <-b.failed:
		b.fail(err) // Failed must still deliver the error
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// known returns the latest published image or, before the first publication, the metadata read so far.
func (b *Broker) known() *metadata.Image {
	if image := b.image.Load(); image.Offset() >= 0 {
		return image
	}
	return b.builder.followed.Load()
}

// registered reports whether image has this incarnation's registration.
func (b *Broker) registered(image *metadata.Image) bool {
	self, ok := image.Broker(b.opts.NodeID)
	return ok && self.IncarnationID == b.opts.IncarnationID
}

// MetadataLag returns the time since the image was last known to be current. It is normally at most 500 ms, and grows
// if the controller is unreachable or applying is slow.
func (b *Broker) MetadataLag() time.Duration { return time.Since(*b.observer.current.Load()) }

// publish runs on the observer's goroutine.
func (b *Broker) publish(image *metadata.Image, delta *metadata.Delta) error {
	if image.FirstProducerID() != b.Image().FirstProducerID() { // restored partitions may know the earlier IDs
		b.producers.abandonBelow(image.NextProducerID())
	}
	if move := image.ProducerIDMove(); move != b.Image().ProducerIDMove() {
		// The source of a link may have given the IDs of the current block to its own producers.
		b.producers.abandonBelow(move.To)
	}
	b.noteNewest(image, delta)
	if b.opts.Publish != nil {
		if err := b.opts.Publish(image, delta); err != nil {
			return fatalf("applying the metadata image at offset %d: %v", image.Offset(), err)
		}
	}
	b.image.Store(image)
	b.replaced.notify()
	closeOnce(b.published)
	if self, ok := image.Broker(b.opts.NodeID); ok && !self.Fenced && self.IncarnationID == b.opts.IncarnationID {
		closeOnce(b.shown)
	}
	return nil
}

// Image returns the latest published metadata image, which is never nil.
func (b *Broker) Image() *metadata.Image { return b.image.Load() }

// AwaitApplied waits until the node's components have applied the metadata log up to and including offset. It returns
// the error of ctx if that ends first.
func (b *Broker) AwaitApplied(ctx context.Context, offset int64) error {
	for {
		replaced := b.replaced.next() // before the image is read, so that no publication is missed
		if b.Image().Offset() >= offset {
			return nil
		}
		select {
		case <-replaced:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Epoch returns the broker epoch, or -1 before registration.
func (b *Broker) Epoch() int64 { return b.life.epoch.Load() }

// State returns the lifecycle state.
func (b *Broker) State() State { return b.life.State() }

// Rejection returns why the controller rejects this broker's registration or heartbeats, or "".
func (b *Broker) Rejection() string {
	if reason := b.life.rejected.Load(); reason != nil {
		return *reason
	}
	return ""
}

// QuorumLeader returns the known leader (-1 if none) and epoch of the metadata quorum.
func (b *Broker) QuorumLeader() (id, epoch int32) {
	known := b.observer.leads.Load()
	return known.id, known.epoch
}

// ControllerKnown reports whether this broker knows the leader of the quorum. The channel is closed when that changes.
func (b *Broker) ControllerKnown() (bool, <-chan struct{}) {
	addr, changed := b.observer.leaderAddr()
	return addr != "", changed
}

// NextProducerID returns a new producer ID, allocating a block from the controller if needed.
func (b *Broker) NextProducerID(ctx context.Context) (int64, error) { return b.producers.Next(ctx) }

// TryProducerID is the non-blocking form of NextProducerID. It returns false if no ID is available.
func (b *Broker) TryProducerID() (int64, bool) { return b.producers.Try() }

// WaitProducerID waits for a block allocation if no producer IDs are available.
func (b *Broker) WaitProducerID(ctx context.Context) error { return b.producers.Wait(ctx) }

// ReportDirectory queues a replica's directory assignment for the controller, without blocking. kafka.DirLost marks its
// log as unusable.
func (b *Broker) ReportDirectory(topic kafka.UUID, partition int32, dir kafka.UUID) {
	b.assignments.add(kafka.TopicIDPartition{TopicID: topic, Partition: partition}, dir)
}

// SetOfflineDirs reports all log directories that have failed since startup. The broker fails if the controller does
// not acknowledge them within LogDirFailureTimeout, since their partitions would otherwise keep an unusable leader.
func (b *Broker) SetOfflineDirs(dirs [][16]byte) {
	b.life.setOffline(dirs)
	if timeout := b.opts.LogDirFailureTimeout; timeout > 0 {
		time.AfterFunc(timeout, func() {
			if int(b.life.ackedOffline.Load()) < len(dirs) {
				b.fail(fmt.Errorf("the controller did not acknowledge the failed log directories within %s (log.dir.failure.timeout.ms)", timeout))
			}
		})
	}
}

// SetDiskStalled reports whether a log directory has stalled or is very slow. It does not block.
func (b *Broker) SetDiskStalled(stalled bool) {
	if b.life.diskStalled.Swap(stalled) != stalled {
		b.life.nudge()
	}
}

// ReportLogs sends the result of Options.LeaderlessLogs without waiting for the next heartbeat. It does not block.
func (b *Broker) ReportLogs() { b.life.logsChanged.Store(true); b.life.nudge() }

// SetCordonedDirs reports the log directories that take no new replicas.
func (b *Broker) SetCordonedDirs(dirs [][16]byte) { b.life.setCordoned(dirs) }

// shutdownControllerTimeout is how long a controlled shutdown waits without any controller response. It allows for one
// election, but is short because the whole cluster may be stopping.
const shutdownControllerTimeout = 2 * time.Second

// ErrShutdownTimeout means that the controller did not approve a controlled shutdown within ShutdownTimeout.
var ErrShutdownTimeout = errors.New("controlled shutdown did not finish in time")

// ControlledShutdown requests that leaderships be moved away and waits for the controller's approval. It fails with
// ErrShutdownTimeout, or ErrNoController if no controller responds for two seconds. Call Stop afterwards in any case.
func (b *Broker) ControlledShutdown(ctx context.Context) error {
	if b.Epoch() < 0 {
		return nil // never registered: nothing to hand over
	}
	b.life.beginShutdown()
	timer := time.NewTimer(b.opts.ShutdownTimeout)
	defer timer.Stop()
	began := time.Now()
	look := time.NewTicker(shutdownInterval)
	defer look.Stop()
	for {
		select {
		case <-b.life.released:
			return nil
		case <-timer.C:
			return ErrShutdownTimeout
		case <-ctx.Done():
			return ctx.Err()
		case now := <-look.C:
			heard := time.Unix(0, b.life.lastResponse.Load())
			if now.Sub(began) > shutdownControllerTimeout && now.Sub(heard) > shutdownControllerTimeout {
				return ErrNoController
			}
		}
	}
}

// Stop ends the broker's goroutines and connections, and waits for them.
func (b *Broker) Stop() {
	b.life.setState(StateShuttingDown)
	if b.cancel != nil {
		b.cancel()
	}
	b.channel.close()
	b.forwarding.close()
	b.running.Wait()
	b.life.setState(StateNotRunning)
}
