package restorepoint

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/replication/replica"
	"github.com/stelelog/stele/internal/storage/log"
)

const (
	// linkPause is the least time between two attempts for links, however many links ask.
	linkPause = 500 * time.Millisecond
	// maxLinks bounds the links whose needs are remembered. The link that has been silent for longest is forgotten first.
	maxLinks = 32
)

// LinkOptions configure a LinkService. All fields are required.
type LinkOptions struct {
	BrokerID int32
	Replicas *replica.Manager
	Needs    *NeedsKeeper
	// Snapshots has the NewSnapshot method of each coordinator, by the name of its topic.
	Snapshots map[string]func(partition, leaderEpoch int32) *coordinator.Snapshot
	// Image and CurrentImage are as in Options.
	Image        func() *metadata.Image
	CurrentImage func(context.Context) (*metadata.Image, error)
	// Send calls LinkService.Step on another broker.
	Send func(ctx context.Context, broker int32, step extension.SourcePointStep) (extension.SourcePointPart, error)
}

// LinkService takes restore points for the links of other clusters, and only when one asks. Such a point needs no store,
// and is not kept here. It is safe for concurrent use.
type LinkService struct {
	o         LinkOptions
	requested chan struct{} // signals that next is set
	// slowest is the latest result of holdTogether. It belongs to the goroutine of Run.
	slowest time.Duration

	mu    sync.Mutex
	next  *sharedPoint // nil unless a link waits for an attempt that has not begun
	links []linkNeeds  // in the order of their latest requests
	part  *linkPart    // nil unless a step of an attempt is expected
}

// sharedPoint is the result of one attempt, for all links that have asked before it began.
type sharedPoint struct {
	done  chan struct{} // closed once the other fields are set
	point extension.SourcePoint
	err   error
}

// linkNeeds is the latest request of a link.
type linkNeeds struct {
	link  string
	needs []extension.PointNeed
	at    time.Time
}

// NewLinkService returns a LinkService. The caller must call Run.
func NewLinkService(o LinkOptions) *LinkService {
	return &LinkService{o: o, requested: make(chan struct{}, 1)}
}

// Run takes the points that links ask for, until ctx is done.
func (s *LinkService) Run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.requested:
		}
		shared, needs := s.takeRequests()
		shared.point, shared.err = s.attempt(ctx, needs)
		close(shared.done)
		// Between distant brokers a hold is long, and must still take only a tenth of the time.
		chans.Sleep(ctx, max(linkPause, 10*s.slowest))
	}
}

// Take returns the state of the whole cluster at an instant during the call. The caller must not modify the result. link
// identifies the caller, whose earlier needs are replaced. An error says why this attempt has failed; the next may succeed.
func (s *LinkService) Take(ctx context.Context, link string, needs []extension.PointNeed) (extension.SourcePoint, error) {
	if !isTaker(s.o.Image(), s.o.BrokerID) {
		return extension.SourcePoint{}, fmt.Errorf("broker %d does not take the restore points", s.o.BrokerID)
	}
	shared := s.request(linkNeeds{link, needs, time.Now()})
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	select {
	case <-shared.done:
		return shared.point, shared.err
	case <-ctx.Done():
		return extension.SourcePoint{}, fmt.Errorf("the restore point takes too long: %w", ctx.Err())
	}
}

func (s *LinkService) request(asked linkNeeds) *sharedPoint {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.links = slices.DeleteFunc(s.links, func(known linkNeeds) bool {
		return known.link == asked.link || time.Since(known.at) > log.MaxWaitForLinks
	})
	if len(s.links) == maxLinks {
		s.links = slices.Delete(s.links, 0, 1)
	}
	s.links = append(s.links, asked)
	if s.next == nil {
		s.next = &sharedPoint{done: make(chan struct{})}
		chans.Notify(s.requested)
	}
	return s.next
}

// takeRequests returns the result that links wait for, and the lowest offsets that any link needs.
func (s *LinkService) takeRequests() (shared *sharedPoint, combined []extension.PointNeed) {
	s.mu.Lock()
	defer s.mu.Unlock()
	shared, s.next = s.next, nil
	lowest := map[kafka.UUID][]int64{}
	for _, link := range s.links {
		for _, need := range link.needs {
			offsets := lowest[need.TopicID]
			for partition, offset := range need.Stable {
				if partition == len(offsets) {
					offsets = append(offsets, offset)
				}
				offsets[partition] = min(offsets[partition], offset)
			}
			lowest[need.TopicID] = offsets
		}
	}
	for id, offsets := range lowest {
		combined = append(combined, extension.PointNeed{TopicID: id, Stable: offsets})
	}
	return shared, combined
}
