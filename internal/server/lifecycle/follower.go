package lifecycle

import (
	"context"
	"sync/atomic"

	"github.com/stelelog/stele/internal/metadata"
)

// Observed is what an observer of the metadata log knows about the cluster.
type Observed struct {
	// Image is empty until the observer has caught up.
	Image *metadata.Image
	// LeaderID and LeaderAddr are -1 and "" while the quorum's leader is unknown.
	LeaderID   int32
	LeaderAddr string
}

func (o *observer) observed(image *metadata.Image) Observed {
	leader := o.leads.Load()
	return Observed{Image: image, LeaderID: leader.id, LeaderAddr: leader.addr}
}

// Observed returns the broker's latest metadata and the quorum's leader.
func (b *Broker) Observed() Observed { return b.observer.observed(b.known()) }

// A Follower fetches the metadata log like a broker, but does not register as one. A controller without a vote uses it.
type Follower struct {
	observer *observer
	image    atomic.Pointer[metadata.Image]
}

// NewFollower returns a Follower that is not yet running. It needs the options NodeID, ClusterID, MetadataDirID,
// Controllers, ControllerDialer, QuorumRequestTimeout, Publish and Logger.
func NewFollower(opts Options) *Follower {
	f := &Follower{}
	f.image.Store(metadata.EmptyImage())
	needsNoRegistration := func(*metadata.Image) bool { return true }
	builder := newImageBuilder(needsNoRegistration, func(image *metadata.Image, delta *metadata.Delta) error {
		f.image.Store(image)
		return opts.Publish(image, delta)
	})
	f.observer = newObserver(&opts, builder.apply, builder.restore)
	return f
}

// Run fetches until ctx ends. It returns an error only if its metadata has diverged from the quorum's.
func (f *Follower) Run(ctx context.Context) error { return f.observer.run(ctx) }

// Observed returns the latest metadata and the quorum's leader. It is safe for concurrent use.
func (f *Follower) Observed() Observed { return f.observer.observed(f.image.Load()) }
