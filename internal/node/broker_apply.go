package node

import (
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/storage/diskspace"
)

// A change of role waits for the appends in progress, and so for the disk. If the broker's metadata waited with it, a
// broker with a stalled disk would keep telling clients that it leads, and would never learn of a new controller.
// The components that use the disk therefore get each image on another goroutine, and fall behind while it is stalled.

// applyToLogs applies an image to the components that may wait for a log directory.
func (b *brokerPart) applyToLogs(image *metadata.Image, delta *metadata.Delta) {
	if delta == nil || len(delta.Configs) > 0 {
		own := lifecycle.Layers(image, b.config, b.id).EffectiveBroker()
		b.dirs.SetDiskLimits(diskspace.Limits{
			Soft: own.Long(config.LogDirSoftLimitBytes), Reserve: own.Long(config.LogDirReserveBytes),
		})
	}
	if b.tier != nil {
		b.tier.Apply(image, delta)
	}
	b.replicas.Apply(image, delta)
	b.mirrors.Apply(image)
	b.groups.Apply(b.id, b.replicas, image, delta)
	b.txns.Apply(b.id, b.replicas, image, delta)
	b.shareCoordinator.Apply(b.id, b.replicas, image, delta)
}

// applyUnlessStalled returns once applyToLogs has applied an image, or clients have been sent to the new leaders
// without it.
func (b *brokerPart) applyUnlessStalled(image *metadata.Image, delta *metadata.Delta) {
	if applied := b.applier.submit(image, delta, b.replicas.DiskStalled); !applied {
		b.replicas.Supersede(image)
		b.groups.Supersede(b.id, image)
		b.txns.Supersede(b.id, image)
		b.shareCoordinator.Supersede(b.id, image)
	}
	// A request that is waiting for the disk cannot be interrupted, and holds up all others of its connection. Its
	// client would wait for request.timeout.ms. Without a new leader to turn to, it would only get stuck again.
	if b.replicas.DiskStalled() && losesLeadership(b.id, b.lifecycle.Image(), image) {
		closed := b.server.CloseBusyConnections(errDiskStalled, func(int16) bool { return true })
		b.logger.Warn("leadership has moved away from a stalled disk; closed the connections with waiting requests",
			"connections", closed)
	}
}

var errDiskStalled = errors.New("its request may be waiting for a stalled disk")

// losesLeadership reports whether another broker leads a partition in after that the given broker leads in before.
func losesLeadership(broker int32, before, after *metadata.Image) bool {
	if before.SameTopology(after) {
		return false
	}
	for name, topic := range before.Topics().All() {
		for id, was := range topic.Partitions().All() {
			if was.Leader != broker {
				continue
			}
			if is, exists := after.Partition(name, id); exists && is.Leader != broker {
				return true
			}
		}
	}
	return false
}

// stallCheckInterval is how often a caller of applier.submit checks whether it should stop waiting.
const stallCheckInterval = 50 * time.Millisecond

// applier calls apply with images in their order, on a goroutine that runs while there are any. If apply falls behind,
// it skips to the latest image.
type applier struct {
	apply   func(*metadata.Image, *metadata.Delta)
	running sync.WaitGroup

	mu        sync.Mutex
	nextImage *metadata.Image // nil if none is waiting
	nextDelta *metadata.Delta
	caughtUp  chan struct{} // closed when the goroutine ends; nil if none runs
}

// submit queues an image, and waits until it is applied or giveUp returns true. It reports whether it was applied.
func (a *applier) submit(image *metadata.Image, delta *metadata.Delta, giveUp func() bool) (applied bool) {
	a.mu.Lock()
	if a.nextImage != nil {
		// delta lacks the changes of the skipped image. Without one, the components compare the whole image.
		delta = nil
	}
	a.nextImage, a.nextDelta = image, delta
	if a.caughtUp == nil {
		a.caughtUp = make(chan struct{})
		a.running.Go(a.run)
	}
	caughtUp := a.caughtUp
	a.mu.Unlock()

	check := time.NewTicker(stallCheckInterval)
	defer check.Stop()
	for {
		select {
		case <-caughtUp:
			return true
		case <-check.C:
			if giveUp() {
				return false
			}
		}
	}
}

func (a *applier) run() {
	for image, delta := a.take(); image != nil; image, delta = a.take() {
		a.apply(image, delta)
	}
}

// take returns the waiting image. After a nil result, the goroutine must end.
func (a *applier) take() (*metadata.Image, *metadata.Delta) {
	a.mu.Lock()
	defer a.mu.Unlock()
	image, delta := a.nextImage, a.nextDelta
	a.nextImage, a.nextDelta = nil, nil
	if image == nil {
		close(a.caughtUp)
		a.caughtUp = nil
	}
	return image, delta
}
