package api

import (
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// forwarders has the newest connection on which each broker has forwarded a request. The zero value is ready for use.
type forwarders struct {
	mu     sync.Mutex
	newest map[int32]uint64
}

func (f *forwarders) record(broker int32, connection uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.newest == nil {
		f.newest = map[int32]uint64{}
	}
	f.newest[broker] = max(f.newest[broker], connection)
}

func (f *forwarders) hasNewer(broker int32, connection uint64) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.newest[broker] > connection
}

// fence records that req has arrived on a connection. The result reports whether its broker may since have sent it again.
//
// A broker repeats a request when the controller changes or the connection fails, but the network can still deliver the
// first attempt, seconds after the second was acknowledged. It would then undo later changes: restore a deleted ACL, or
// delete a topic that was created again. A repeated attempt has a later quorum epoch or a newer connection, and requests
// on one connection are served in order.
func (a *ControllerAPI) fence(req *kmsg.EnvelopeRequest, connection uint64) (superseded func() bool) {
	from, ok := extension.ForwarderOf(req)
	if !ok {
		return func() bool { return false }
	}
	// Only a registered broker is recorded, so that made-up IDs cannot grow the map.
	if _, registered := a.host.Committed().Broker(from.Broker); registered {
		a.forwarders.record(from.Broker, connection)
	}
	return func() bool {
		_, epoch := a.host.LeaderAndEpoch()
		return from.QuorumEpoch != epoch || a.forwarders.hasNewer(from.Broker, connection)
	}
}
