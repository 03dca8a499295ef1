package broker

import (
	"context"
	"errors"
	"testing"

	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/kafka"
	"github.com/stelelog/stele/internal/replica/core"
)

// Markers are not written once the request's context is done.
func TestAppendMarkersTooLate(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	markers := []coordinator.Marker{
		{Partitions: []kafka.TopicPartition{{Topic: "t"}, {Topic: "t", Partition: 1}}},
		{Partitions: []kafka.TopicPartition{{Topic: kafka.GroupTopic}}},
	}
	got := (&TxnChannel{}).AppendMarkers(ctx, markers) // an attempted write would panic
	for i, m := range markers {
		if len(got[i]) != len(m.Partitions) {
			t.Fatalf("%v", got)
		}
		for _, err := range got[i] {
			if !errors.Is(err, core.ErrTimedOut) {
				t.Error(err)
			}
		}
	}
}
