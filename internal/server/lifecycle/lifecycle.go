package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// State is a broker's lifecycle state, with Kafka's numeric values.
type State int32

// The states of KIP-631. A node is ready for clients in StateRunning.
const (
	StateNotRunning                State = 0
	StateStarting                  State = 1
	StateRecovery                  State = 2
	StateRunning                   State = 3
	StatePendingControlledShutdown State = 6
	StateShuttingDown              State = 7
)

func (s State) String() string {
	switch s {
	case StateNotRunning:
		return "not running"
	case StateStarting:
		return "starting"
	case StateRecovery:
		return "recovery"
	case StateRunning:
		return "running"
	case StatePendingControlledShutdown:
		return "pending controlled shutdown"
	case StateShuttingDown:
		return "shutting down"
	}
	return "unknown"
}

const (
	catchUpInterval  = 10 * time.Millisecond  // heartbeat interval until the broker has caught up
	shutdownInterval = 50 * time.Millisecond  // initial heartbeat interval of a controlled shutdown
	stalledInterval  = 250 * time.Millisecond // while a disk is stalled, because the controller waits for a confirmation
	registerInterval = 50 * time.Millisecond  // initial backoff between registration attempts
	maxExtraWait     = 8 * time.Second        // for the response to a fenced broker's heartbeat, beyond the interval
)

// lifecycle runs registration and heartbeats, one request at a time. A state change triggers an immediate heartbeat.
type lifecycle struct {
	opts    *Options
	do      func(ctx context.Context, req kmsg.Request) (kmsg.Response, error)
	applied func() int64 // last metadata offset applied to the image; -1 before the first
	image   func() *metadata.Image
	silent  func() []extension.SilentBroker
	// onUnfenced is called for each heartbeat response that is not fenced, after heartbeats has the response.
	onUnfenced func()
	logger     *slog.Logger

	// heartbeats has the offset up to which the metadata was committed when the controller responded. It is -1 if the
	// controller does not say, as Apache Kafka. A broker that is not fenced is then taken to have its partitions.
	heartbeats rounds[int64]

	state        atomic.Int32
	epoch        atomic.Int64
	wake         chan struct{}
	load         chan *extension.LoadReport // unbuffered; see Broker.reportLoad
	caughtUp     chan struct{}              // closed by the first response with IsCaughtUp
	unfenced     chan struct{}              // closed by the first unfenced response
	released     chan struct{}              // closed when the controller lets a shutdown proceed
	ready        atomic.Bool
	stop         atomic.Bool
	offline      atomic.Pointer[[][16]byte]
	ackedOffline atomic.Int32 // number of offline directories acknowledged
	cordoned     atomic.Pointer[[][16]byte]
	fenced       atomic.Bool
	diskStalled  atomic.Bool
	lastResponse atomic.Int64           // time of the last heartbeat response, in Unix nanoseconds
	rejected     atomic.Pointer[string] // why the controller rejects this broker, or nil
	problem      string                 // last value passed to OnHealthChange; owned by run
	extraWait    time.Duration          // how much longer than the interval a heartbeat may take; owned by run
	unsentLogs   []election.Report      // the rest of the current round of log reports; owned by run
	logsChanged  atomic.Bool            // a partition has lost its leader since that round began
}

func newLifecycle(opts *Options) *lifecycle {
	l := &lifecycle{
		opts: opts, logger: opts.Logger, onUnfenced: func() {},
		wake: make(chan struct{}, 1), caughtUp: make(chan struct{}), unfenced: make(chan struct{}),
		released: make(chan struct{}), load: make(chan *extension.LoadReport),
	}
	l.epoch.Store(-1)
	l.fenced.Store(true)
	return l
}

func (l *lifecycle) State() State { return State(l.state.Load()) }

func (l *lifecycle) setState(s State) {
	if old := State(l.state.Swap(int32(s))); old != s {
		l.logger.Info("broker state changed", "from", old.String(), "to", s.String())
	}
}

func (l *lifecycle) nudge() {
	chans.Notify(l.wake)
}

// setReady requests unfencing, once the metadata is applied and the logs are recovered.
func (l *lifecycle) setReady() { l.ready.Store(true); l.nudge() }

// beginShutdown requests a controlled shutdown.
func (l *lifecycle) beginShutdown() {
	l.setState(StatePendingControlledShutdown)
	l.stop.Store(true)
	l.nudge()
}

// setOffline records the log directories that have failed since startup.
func (l *lifecycle) setOffline(dirs [][16]byte) { l.offline.Store(&dirs); l.nudge() }

// setCordoned records the log directories that accept no new replicas.
func (l *lifecycle) setCordoned(dirs [][16]byte) { l.cordoned.Store(&dirs); l.nudge() }

// run registers and heartbeats until ctx ends or the controller has released
// the broker for shutdown.
func (l *lifecycle) run(ctx context.Context) {
	l.setState(StateStarting)
	if !l.register(ctx) {
		return
	}
	for {
		interval, done := l.heartbeat(ctx)
		if done {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-l.wake:
		case <-time.After(interval):
		}
	}
}

func (l *lifecycle) register(ctx context.Context) bool {
	req := kmsg.NewPtrBrokerRegistrationRequest()
	req.BrokerID = l.opts.NodeID
	req.ClusterID = l.opts.ClusterID
	req.IncarnationID = l.opts.IncarnationID
	req.PreviousBrokerEpoch = l.opts.PreviousBrokerEpoch
	req.LogDirs = l.opts.LogDirIDs
	if l.opts.Rack != "" {
		req.Rack = &l.opts.Rack
	}
	for _, e := range l.opts.Advertised {
		listener := kmsg.NewBrokerRegistrationRequestListener()
		listener.Name, listener.Host, listener.Port, listener.SecurityProtocol =
			e.Name, e.Host, e.Port, e.SecurityProtocol
		req.Listeners = append(req.Listeners, listener)
	}
	for _, f := range l.opts.Features {
		feature := kmsg.NewBrokerRegistrationRequestFeature()
		feature.Name, feature.MinSupportedVersion, feature.MaxSupportedVersion = f.Name, f.Min, f.Max
		req.Features = append(req.Features, feature)
	}
	var last string
	for {
		resp, err := l.do(ctx, req)
		if err == nil {
			response := resp.(*kmsg.BrokerRegistrationResponse)
			if response.ErrorCode == 0 {
				l.epoch.Store(response.BrokerEpoch)
				l.rejected.Store(nil)
				l.logger.Info("registered with the controller", "broker", l.opts.NodeID,
					"brokerEpoch", response.BrokerEpoch)
				return true
			}
			err = kerr.ErrorForCode(response.ErrorCode)
			if errors.Is(err, kerr.InvalidRegistration) && l.wasRemoved() {
				err = errors.New(l.removalAdvice())
			}
			if unsupportedFeatures := l.unsupportedFeatures(); errors.Is(err, kerr.UnsupportedVersion) &&
				len(unsupportedFeatures) > 0 {
				err = fmt.Errorf("the cluster has finalized %s: lower that there (kafka-features.sh downgrade), or run a release that serves it",
					strings.Join(unsupportedFeatures, ", "))
			}
		}
		if ctx.Err() != nil {
			return false
		}
		if reason := err.Error(); reason != last {
			last = reason
			l.rejected.Store(&reason)
			l.logger.Warn("broker registration rejected; retrying", "broker", l.opts.NodeID, "cause", reason)
		}
		if !chans.Sleep(ctx, registerInterval) {
			return false
		}
	}
}

// wasRemoved reports whether `stele broker remove` has removed this broker.
func (l *lifecycle) wasRemoved() bool {
	return l.image().RemovedWithAny(l.opts.NodeID, l.opts.LogDirIDs)
}

func (l *lifecycle) removalAdvice() string {
	return fmt.Sprintf("this broker has been removed from the cluster: stop it for good, or run `stele broker add %d` and "+
		"restart it", l.opts.NodeID)
}

// unsupportedFeatures lists the finalized feature levels that this broker does not support.
func (l *lifecycle) unsupportedFeatures() []string {
	var all []string
	for name, level := range l.image().Features().All() {
		i := slices.IndexFunc(l.opts.Features, func(f metadata.Feature) bool {
			return f.Name == name && f.Min <= level && level <= f.Max
		})
		if i < 0 {
			all = append(all, fmt.Sprintf("%s %d", name, level))
		}
	}
	return all
}

// othersCanServe reports whether other brokers exist and this one leads no partition. Otherwise a full broker must
// stay ready: if all disks fill together, clients still need a broker through which to read and delete data.
func (l *lifecycle) othersCanServe() bool {
	image := l.image()
	for _, topic := range image.Topics().All() {
		for _, p := range topic.Partitions().All() {
			if p.Leader == l.opts.NodeID {
				return false
			}
		}
	}
	return image.Brokers().Len() > 1
}

// heartbeat sends one heartbeat and returns the delay before the next.
func (l *lifecycle) heartbeat(ctx context.Context) (next time.Duration, done bool) {
	interval := l.opts.HeartbeatInterval
	req := kmsg.NewPtrBrokerHeartbeatRequest()
	req.BrokerID, req.BrokerEpoch = l.opts.NodeID, l.epoch.Load()
	req.CurrentMetadataOffset = l.applied()
	req.WantFence = !l.ready.Load()
	req.WantShutdown = l.stop.Load()
	offline := l.offline.Load()
	if offline != nil {
		req.OfflineLogDirs = *offline
	}
	if cordoned := l.cordoned.Load(); cordoned != nil {
		req.CordonedLogDirs = append([][16]byte{}, *cordoned...) // non-nil, because null means "no change"
	}
	var full [][16]byte
	if l.opts.FullDirectories != nil {
		full = l.opts.FullDirectories()
	}
	stalled := l.diskStalled.Load()
	logs := l.nextLogReports()
	extension.TagHeartbeat.SetStruct(&req.UnknownTags, &extension.HeartbeatReport{
		FullDirectories: full,
		StalledDisk:     stalled,
		Silent:          l.silent(),
		Logs:            election.ToHeartbeat(logs),
		Load:            l.nextLoadReport(),
	})
	attempt, cancel := context.WithTimeout(ctx, interval+l.extraWait)
	defer cancel()
	round := l.heartbeats.begin()
	resp, err := l.do(attempt, req)
	if err != nil {
		// A broker cannot start without a response. If a busy controller needs 300 ms for each and the interval is 200 ms,
		// every attempt would time out. A fenced broker has no session to lose, so it waits 400 ms, 800 ms and so on.
		if l.fenced.Load() {
			l.extraWait = min(2*l.extraWait+interval, maxExtraWait)
		}
		return channelRetry, ctx.Err() != nil
	}
	l.lastResponse.Store(time.Now().UnixNano())
	response := resp.(*kmsg.BrokerHeartbeatResponse)
	if err := kerr.ErrorForCode(response.ErrorCode); err != nil {
		if req.WantShutdown && l.wasRemoved() {
			// It has nothing to hand over, and the controller would reject its requests until the shutdown times out.
			closeOnce(l.released)
			return 0, true
		}
		reason := err.Error()
		if l.wasRemoved() {
			reason = l.removalAdvice()
		}
		if old := l.rejected.Swap(&reason); old == nil || *old != reason {
			l.logger.Error("broker heartbeat rejected", "broker", l.opts.NodeID, "brokerEpoch", req.BrokerEpoch,
				"cause", reason)
		}
		l.setHealth("the controller rejects this broker's heartbeats: " + reason)
		return interval, false
	}
	if offline != nil {
		l.ackedOffline.Store(int32(len(*offline)))
	}
	l.rejected.Store(nil)
	l.unsentLogs = l.unsentLogs[len(logs):]
	var reply extension.HeartbeatReply
	if extension.TagHeartbeat.ReadStruct(&response.UnknownTags, &reply) && len(reply.Candidates) > 0 {
		l.opts.OnCandidates(election.FromHeartbeat(reply.Candidates))
	}
	if was := l.fenced.Swap(response.IsFenced); was != response.IsFenced {
		l.logger.Info("broker fencing state changed", "broker", l.opts.NodeID, "brokerEpoch", req.BrokerEpoch,
			"fenced", response.IsFenced)
	}
	if !response.IsFenced {
		l.extraWait = 0 // a dead connection must be replaced before the session expires
		l.heartbeats.finish(round, extension.CommittedOffsetOf(response))
		l.onUnfenced()
	}
	if response.IsCaughtUp {
		closeOnce(l.caughtUp)
	}
	if !response.IsFenced && !req.WantFence {
		closeOnce(l.unfenced)
	}
	if response.IsFenced && l.State() == StateRunning {
		l.setHealth("the cluster has stopped using this broker (it is fenced), because the controller did not hear from it " +
			"in time; check its network, and whether its process was paused")
	} else if len(full) > 0 && l.othersCanServe() {
		l.setHealth("a disk of this broker is full, apart from its reserve (log.dir.reserve.bytes); free disk space")
	} else {
		l.setHealth("")
	}
	switch {
	case response.ShouldShutdown && req.WantShutdown:
		closeOnce(l.released)
		return 0, true
	case req.WantShutdown:
		return shutdownInterval, false
	case !response.IsCaughtUp, response.IsFenced, len(l.unsentLogs) > 0, l.logsChanged.Load():
		return catchUpInterval, false
	case stalled:
		return min(interval, stalledInterval), false
	}
	return interval, false
}

// nextLogReports returns the reports for one heartbeat. All reports are repeated in every heartbeat interval, so they
// need no acknowledgement and reach a new active controller too.
func (l *lifecycle) nextLogReports() []election.Report {
	if len(l.unsentLogs) == 0 && l.opts.LeaderlessLogs != nil {
		l.logsChanged.Store(false)
		l.unsentLogs = l.opts.LeaderlessLogs()
	}
	return l.unsentLogs[:min(len(l.unsentLogs), election.MaxReports)]
}

// setHealth calls OnHealthChange if the problem has changed.
func (l *lifecycle) setHealth(problem string) {
	if problem != l.problem {
		l.problem = problem
		if l.opts.OnHealthChange != nil {
			l.opts.OnHealthChange(problem)
		}
	}
}

// closeOnce closes c if it is open. Only one goroutine may call it for a given channel.
func closeOnce(c chan struct{}) {
	if !chans.IsClosed(c) {
		close(c)
	}
}
