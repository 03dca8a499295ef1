package interbroker

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

const (
	// The positions of the readers are read as often as retention runs, within these limits. The upper one is how long a
	// warning can outlast the return of a reader.
	minReadersInterval = time.Second
	maxReadersInterval = 30 * time.Second
	readersTimeout     = 5 * time.Second
)

// FollowReaders passes the positions of all declared readers to use, at intervals and until ctx ends (P21). It asks all
// brokers, on the given listener. While any coordinator is unavailable it passes the older positions
// again. It sends no request in a cluster without applications.
func FollowReaders(
	ctx context.Context, b *lifecycle.Broker, listener string, retentionInterval time.Duration,
	use func(*metadata.Image, []extension.GroupPositions),
) {
	peers := lifecycle.NewPeers(b, listener, "stele-retention")
	defer peers.Close()
	var latest []extension.GroupPositions
	isKnown := false
	for pause := minReadersInterval; chans.Sleep(ctx, pause); {
		pause = min(max(retentionInterval, minReadersInterval), maxReadersInterval)
		image := b.Image()
		if len(image.Applications()) == 0 {
			continue
		}
		if all := askCoordinators(ctx, peers, image); coversAllShards(image, all) {
			latest, isKnown = all.Groups, true
		}
		// Even with the older positions, a new application must be waited for.
		if isKnown {
			use(image, latest)
		}
	}
}

func askCoordinators(ctx context.Context, peers *lifecycle.Peers, image *metadata.Image) (all extension.ReaderPositions) {
	ctx, cancel := context.WithTimeout(ctx, readersTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	for id := range image.Brokers().All() {
		asking.Go(func() {
			resp, err := peers.Do(ctx, id, call.ReaderPositions.Request(call.None{}), 0)
			if err != nil {
				return // the broker's shards are then missing, if it has any
			}
			theirs, err := call.ReaderPositions.Result(resp)
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			all.GroupShards = append(all.GroupShards, theirs.GroupShards...)
			all.ShareShards = append(all.ShareShards, theirs.ShareShards...)
			all.Groups = append(all.Groups, theirs.Groups...)
		})
	}
	asking.Wait()
	return all
}

func coversAllShards(image *metadata.Image, all extension.ReaderPositions) bool {
	covers := func(name string, shards []int32) bool {
		topic, exists := image.Topic(name)
		return !exists || len(slices.Compact(slices.Sorted(slices.Values(shards)))) >= topic.NumPartitions()
	}
	return covers(kafka.GroupTopic, all.GroupShards) && covers(kafka.ShareTopic, all.ShareShards)
}
