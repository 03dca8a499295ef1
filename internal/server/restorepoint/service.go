package restorepoint

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Options configure a Service. All fields but Credentials, FirstCredentials and Ledger are required.
type Options struct {
	BrokerID int32
	Replicas *replica.Manager
	Tier     *tier.Manager
	// Image returns the metadata that this broker has.
	Image func() *metadata.Image
	// CurrentImage returns metadata with every change that was committed before the call. It fails with
	// call.ErrNeedsStele if the active controller is Apache Kafka.
	CurrentImage func(context.Context) (*metadata.Image, error)
	// Send calls Service.Step on another broker.
	Send func(ctx context.Context, broker int32, step extension.PointStep) (extension.PointStepResult, error)
	// LinkPoint returns the restore point of one of this cluster's links, or nil. Only a cluster with mirrors needs it.
	LinkPoint func(link string) *extension.StoredPoint
	// IntervalWithoutBackup is remote.log.storage.snapshot.interval.ms.
	IntervalWithoutBackup time.Duration
	// Credentials includes SCRAM credentials and sensitive settings in the points.
	Credentials bool
	// FirstCredentials is as in tier.Snapshot.
	FirstCredentials []*metadata.UserScramCredentialRecord
	// Now is the clock for the times of points.
	Now    func() time.Time
	Logger *slog.Logger
	Ledger *events.Ledger // nil: events are only logged
}

// Service is one broker's part in taking restore points. It is safe for concurrent use.
type Service struct {
	o           Options
	participant participant
	requested   chan struct{} // signals a new request
	// slowest is the latest result of holdTogether. It belongs to the goroutine of Run.
	slowest time.Duration
	// isSubstitute is set while this broker takes the points in place of the taker. Only the goroutine of Run changes it.
	isSubstitute atomic.Bool
	// storeAwaitedSince is nil unless this broker is reading or writing the restore points.
	storeAwaitedSince atomic.Pointer[time.Time]

	mu            sync.Mutex
	request       *request // nil unless a request awaits its answer
	backedUpUntil int64    // as Status.RecoveryPoint
	obstacle      string   // as Status.RecoveryPoint
	// backedUpUntilAt is backedUpUntil, and heldAt the time of the latest hold, by this broker's monotonic clock.
	backedUpUntilAt, heldAt time.Time
	// expectedSince is when this broker began to expect complete points. It is zero while nothing is backed up.
	expectedSince time.Time
}

// New returns a Service. The caller must call Run.
func New(o Options) *Service {
	return &Service{
		o: o, participant: participant{replicas: o.Replicas, tier: o.Tier}, requested: make(chan struct{}, 1),
		backedUpUntil: -1,
	}
}

// Run takes points whenever this broker is the taker, and reports an overdue backup, until ctx is done.
func (s *Service) Run(ctx context.Context) {
	defer s.participant.close()
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { s.watch(ctx) })
	watching.Go(func() { s.sendHeartbeats(ctx) })
	var watch storeWatch
	for chans.Sleep(ctx, min(checkInterval, s.interval()/10)) {
		// A client turns to this broker if the brokers with lower IDs cannot use the store.
		isAsked := !s.isTaker() && s.pendingRequest() != nil
		s.isSubstitute.Store(isAsked || s.mustSubstitute(ctx, &watch))
		if s.takesPoints() {
			s.takePoints(ctx, watch.latest)
			watch = storeWatch{}
		}
	}
}

// sendHeartbeats shows in the store that the cluster runs. It has a goroutine of its own, because a point's uploads can take minutes.
func (s *Service) sendHeartbeats(ctx context.Context) {
	for range chans.Ticks(ctx, checkInterval) {
		if s.takesPoints() {
			s.o.Tier.SendHeartbeat(ctx)
		}
	}
}

// checkInterval is the longest time until a change of the metadata or of the settings is noticed.
const checkInterval = time.Second

func (s *Service) isTaker() bool { return isTaker(s.o.Image(), s.o.BrokerID) }

// takesPoints reports whether this broker is the taker or its substitute.
func (s *Service) takesPoints() bool { return s.isTaker() || s.isSubstitute.Load() }

// isTaker reports whether a broker is the unfenced broker with the lowest ID.
func isTaker(img *metadata.Image, brokerID int32) bool { return rankOf(img, brokerID) == 0 }

// rankOf returns the number of unfenced brokers with a lower ID, or -1 unless the broker is unfenced.
func rankOf(img *metadata.Image, brokerID int32) (rank int) {
	for id, broker := range img.Brokers().All() {
		if broker.Fenced {
			continue
		}
		if id == brokerID {
			return rank
		}
		rank++
	}
	return -1
}

func (s *Service) backsUp() bool { return s.o.Tier.Settings().BackupInterval > 0 }

// interval returns how old the latest point may become.
func (s *Service) interval() time.Duration {
	if interval := s.o.Tier.Settings().BackupInterval; interval > 0 {
		return interval
	}
	return s.o.IntervalWithoutBackup
}

// Step serves call.PointStep. It fails if the step does not follow the previous step of the same attempt.
func (s *Service) Step(ctx context.Context, step extension.PointStep) (extension.PointStepResult, error) {
	result, err := s.participant.step(ctx, step)
	if err == nil {
		s.noteStep(step)
	}
	return result, err
}

// request is an operator's request for a point with a name.
type request struct {
	extension.CreatePoint
	// done is closed once result and rejection are set.
	done      chan struct{}
	result    extension.CreatedPoint
	rejection error
}

// ErrBackupOff is the error of Create in a cluster without backup.
var ErrBackupOff = errors.New("this cluster has no backup; set up a bucket and remote.log.backup.interval.ms, as the guide to backups shows")

const (
	// createWait keeps a response to call.CreatePoint well within a client's request timeout.
	createWait    = 2 * time.Second
	maxTokenBytes = 64
)

// Create serves call.CreatePoint. It waits briefly for the point. An error means that repeating the request cannot help.
func (s *Service) Create(ctx context.Context, asked extension.CreatePoint) (none extension.CreatedPoint, _ error) {
	if err := tier.CheckPointName(asked.Name); err != nil {
		return none, err
	}
	switch {
	case asked.Token == "" || len(asked.Token) > maxTokenBytes:
		return none, fmt.Errorf("the token must have 1 to %d bytes", maxTokenBytes)
	case !s.backsUp():
		return none, ErrBackupOff
	}
	r := s.submit(asked)
	if r.CreatePoint != asked {
		return extension.CreatedPoint{Obstacle: "restore point " + r.Name + " is being taken first", StoreFails: s.storeHangs()}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, createWait)
	defer cancel()
	select {
	case <-r.done:
		return r.result, r.rejection
	case <-ctx.Done():
		return extension.CreatedPoint{Obstacle: s.Status().Obstacle, StoreFails: s.storeHangs()}, nil
	}
}

func (s *Service) storeHangs() bool {
	since := s.storeAwaitedSince.Load()
	return since != nil && time.Since(*since) > storeWait
}

// submit returns the request that is in progress. If there is none, it starts a request for asked.
func (s *Service) submit(asked extension.CreatePoint) *request {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.request == nil {
		s.request = &request{CreatePoint: asked, done: make(chan struct{})}
		chans.Notify(s.requested)
	}
	return s.request
}

// pendingRequest returns the request that awaits its answer, or nil.
func (s *Service) pendingRequest() *request {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.request
}

// answer ends the pending request r. It does nothing if r is nil.
func (s *Service) answer(r *request, result extension.CreatedPoint, rejection error) {
	if r == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	r.result, r.rejection = result, rejection
	close(r.done)
	s.request = nil
}
