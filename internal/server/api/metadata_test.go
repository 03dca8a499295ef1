package api

import (
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/metadata"
)

// An empty list makes librdkafka forget all addresses, so that it does not find the cluster after a restart.
func TestMetadataListsFencedBrokersOnlyIfNoOtherIsLeft(t *testing.T) {
	t.Parallel()
	const listener = "CLIENTS"
	broker := func(id int32, listener string, fenced bool) metadata.Record {
		endpoint := metadata.Endpoint{Name: listener, Host: "host", Port: 9092}
		return &metadata.RegisterBrokerRecord{BrokerID: id, Fenced: fenced, EndPoints: []metadata.Endpoint{endpoint}}
	}
	for situation, c := range map[string]struct {
		brokers        []metadata.Record
		wantListed     []int32
		wantController int32
	}{
		"one of two is fenced":      {[]metadata.Record{broker(1, listener, true), broker(2, listener, false)}, []int32{2}, 2},
		"the only broker is fenced": {[]metadata.Record{broker(1, listener, true)}, []int32{1}, -1},
		"both are fenced":           {[]metadata.Record{broker(1, listener, true), broker(2, listener, true)}, []int32{1, 2}, -1},
		"the unfenced broker lacks the listener": {
			[]metadata.Record{broker(1, listener, true), broker(2, "OTHER", false)}, []int32{1}, -1,
		},
	} {
		delta := metadata.NewDelta(metadata.EmptyImage())
		for _, registration := range c.brokers {
			if err := delta.Replay(registration, 1); err != nil {
				t.Fatal(err)
			}
		}
		brokers, controller := metadataBrokers(delta.Apply(1, 1), listener)
		var listed []int32
		for _, b := range brokers {
			listed = append(listed, b.NodeID)
		}
		if !slices.Equal(listed, c.wantListed) || controller != c.wantController {
			t.Errorf("%s: got the brokers %v and the controller %d, want %v and %d", situation, listed, controller, c.wantListed,
				c.wantController)
		}
	}
}
