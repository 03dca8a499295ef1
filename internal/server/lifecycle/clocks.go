package lifecycle

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
)

// clockTimeout is by how much a broker that does not respond can delay the start of this one.
const clockTimeout = time.Second

// ReadClocks asks the other brokers in image for their time, and stores it in Options.Clocks. Later the pings do that. Call it
// before the logs are loaded: a node whose clock has gone wrong while it was down would otherwise begin by deleting.
func (b *Broker) ReadClocks(image *metadata.Image) {
	ctx, cancel := context.WithTimeout(context.Background(), clockTimeout)
	defer cancel()
	var all sync.WaitGroup
	for id, other := range image.Brokers().All() {
		endpoint, isReachable := other.Endpoint(b.opts.InterBrokerListener)
		if id == b.opts.NodeID || !isReachable {
			continue
		}
		all.Go(func() {
			link := newPingLink(b, endpoint)
			defer link.close()
			if resp, err := link.send(ctx, rpc.Ping(b.identity())); err == nil {
				b.observeClock(id, resp.(*kmsg.ApiVersionsResponse))
			}
		})
	}
	all.Wait()
}

func (b *Broker) observeClock(id int32, resp *kmsg.ApiVersionsResponse) {
	if theirs, isSent := extension.ClockOf(resp); isSent {
		b.opts.Clocks.Observe(id, theirs)
	}
}

func (b *Broker) reviewClocks(image *metadata.Image) {
	if hasNoMetadata := image.Offset() < 0; hasNoMetadata {
		return // the logs are being loaded, and the results of ReadClocks must stay
	}
	b.opts.Clocks.Review(func(id int32) bool {
		_, exists := image.Broker(id)
		return exists
	})
}
