package admin

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Responsive returns the connection to an unfenced broker that has passed Probe, or nil.
func (d *Direct) Responsive(id int32) kmsg.Requestor {
	if conn := d.responsive[id]; conn != nil {
		return conn
	}
	return nil
}

// Leader returns the leader of a partition, or -1.
func (d *Direct) Leader(at kafka.TopicPartition) int32 {
	if leader, ok := d.Leaders[at]; ok {
		return leader
	}
	return -1
}

// GroupEvents returns the events in the brokers' memory about members, rebalances and offset resets, oldest first.
// Brokers of Apache Kafka add none. missing names the brokers that failed.
func (d *Direct) GroupEvents(ctx context.Context) (recorded []*events.Event, missing error) {
	return d.events(ctx, call.GroupEvents)
}

// RecentEvents returns the events that have changed the cluster or removed records in the last hour, as far as the brokers
// have them in memory, oldest first. missing names the brokers that failed.
func (d *Direct) RecentEvents(ctx context.Context) (recorded []*events.Event, missing error) {
	return d.events(ctx, call.RecentEvents)
}

func (d *Direct) events(
	ctx context.Context, query call.Call[call.None, []*events.Event],
) (recorded []*events.Event, missing error) {
	byBroker, missing := FanOut(d, func(_ int32, conn *kgo.Broker) (own []*events.Event, err error) {
		own, err = query.Send(ctx, conn, call.None{})
		if errors.Is(err, ErrNotSupported) {
			return nil, nil
		}
		return own, err
	})
	for _, own := range byBroker {
		recorded = append(recorded, own...)
	}
	slices.SortStableFunc(recorded, func(a, b *events.Event) int { return a.Time.Compare(b.Time) })
	return recorded, missing
}
