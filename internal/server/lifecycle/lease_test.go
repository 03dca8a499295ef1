package lifecycle

import (
	"testing"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// standingAfterTenSeconds lets the controller fall silent. One other broker responds before each tick, unless reply returns nil.
func standingAfterTenSeconds(other *target, reply func(tick int64) *extension.PingReply) *Standing {
	broker := &Broker{opts: Options{LatestConnection: func() uint64 { return 0 }, OnIsolationChange: func(*Standing) {}}}
	l := newLease(broker)
	for tick := range int64(20) {
		if response := reply(tick); response != nil {
			other.pings.finish(other.pings.begin(), response)
		}
		l.tick(metadata.EmptyImage(), map[int32]*target{other.id: other})
	}
	return l.standing.Load()
}

func TestTheLeaseLapsesOnlyIfAnotherBrokerMayHaveAController(t *testing.T) {
	ofKafka := func(offset int64) *extension.PingReply {
		return &extension.PingReply{BrokerEpoch: -1, ElectedAt: offset, CurrentAt: -1}
	}
	for name, c := range map[string]struct {
		isFenced   bool
		reply      func(tick int64) *extension.PingReply
		isIsolated bool
	}{
		"a fenced broker is silent": {
			isFenced: true, reply: func(int64) *extension.PingReply { return nil },
		},
		"a fenced broker has come back, and reaches the controller": {
			isFenced: true, isIsolated: true,
			reply: func(int64) *extension.PingReply {
				return &extension.PingReply{BrokerEpoch: 7, ElectedAt: 9, CurrentAt: 9}
			},
		},
		"a Kafka broker has got a few more changes before the controllers failed": {
			reply: func(tick int64) *extension.PingReply { return ofKafka(10 + min(tick, 1)) },
		},
		"a Kafka broker keeps getting changes": {
			isIsolated: true, reply: func(tick int64) *extension.PingReply { return ofKafka(10 + tick) },
		},
	} {
		if got := standingAfterTenSeconds(&target{id: 2, fenced: c.isFenced}, c.reply); got.Isolated != c.isIsolated {
			t.Errorf("%s: got the standing %+v, want Isolated to be %v", name, got, c.isIsolated)
		}
	}
}
