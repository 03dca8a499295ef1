//go:build interop

package differential

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

func init() {
	scenarios = append(scenarios,
		scenario{name: "telemetry", needs: []int16{71, 72}, last: true, alone: true, play: telemetryPlay})
	generators[71] = func(l *lane, _ *fixture, _ int16) kmsg.Request {
		return &kmsg.GetTelemetrySubscriptionsRequest{ClientInstanceID: pick(l, l.instanceID(), [16]byte{})}
	}
	generators[72] = func(l *lane, _ *fixture, _ int16) kmsg.Request {
		req := l.subscribed()
		req.Terminating = l.chance(30)
		return req
	}
}

func (l *lane) instanceID() (id [16]byte) {
	binary.BigEndian.PutUint64(id[:], l.rng.Uint64())
	return id
}

// subscribed gets the subscription of a new client, and returns its first push.
func (l *lane) subscribed() *kmsg.PushTelemetryRequest {
	id := l.instanceID()
	l.prepare(func() {
		got := l.do(0, &kmsg.GetTelemetrySubscriptionsRequest{ClientInstanceID: id})
		l.keep("session:subscription", got, func(resp kmsg.Response) int64 {
			return int64(resp.(*kmsg.GetTelemetrySubscriptionsResponse).SubscriptionID)
		})
	})
	return &kmsg.PushTelemetryRequest{
		ClientInstanceID: id, SubscriptionID: session("subscription"),
		Metrics: []byte{0x0a, 0}, // OTLP with one empty resource
	}
}

func telemetryPlay(l *lane) {
	l.do(0, l.subscribed()) // before there is a subscription
	subscribe := kmsg.NewPtrIncrementalAlterConfigsRequest()
	addAlter(subscribe, kmsg.ConfigResourceTypeClientMetrics, "all", 0, "metrics", new("org.apache.kafka."))
	addAlter(subscribe, kmsg.ConfigResourceTypeClientMetrics, "all", 0, "interval.ms", new("280000"))
	l.do(l.version(44), subscribe)
	l.both(func(_ int, s *side) {
		_ = harness.PollFor(settling, pauseTime, func() error { // the following requests are compared in any case
			o := s.exchange(mainConn, &kmsg.GetTelemetrySubscriptionsRequest{}, 0, &clientID, responseTimeout)
			resp, ok := o.resp.(*kmsg.GetTelemetrySubscriptionsResponse)
			return harness.Expect(!ok || len(resp.RequestedMetrics) > 0, "the subscription has no effect yet")
		})
	})
	for _, change := range []func(*kmsg.PushTelemetryRequest){
		func(*kmsg.PushTelemetryRequest) {},
		func(r *kmsg.PushTelemetryRequest) { r.Terminating = true },
		func(r *kmsg.PushTelemetryRequest) { r.SubscriptionID = 7 },
		func(r *kmsg.PushTelemetryRequest) { r.CompressionType = 9 },
		func(r *kmsg.PushTelemetryRequest) { r.Metrics = make([]byte, 1<<20+1) },
		func(r *kmsg.PushTelemetryRequest) { r.ClientInstanceID = l.instanceID() },
	} {
		push := l.subscribed()
		change(push)
		l.do(0, push)
		l.do(0, push)
		l.do(0, &kmsg.GetTelemetrySubscriptionsRequest{ClientInstanceID: push.ClientInstanceID})
	}
}
