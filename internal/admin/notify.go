package admin

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Watch returns the open incidents and the receivers of notifications, from the broker that supplied the metadata. It
// needs DESCRIBE on the cluster.
func (d *Direct) Watch(ctx context.Context) (extension.WatchStatus, error) {
	status, err := call.Incidents.Send(ctx, d.seed, extension.IncidentQuery{})
	return status, WrapError("describe the notifications", err)
}

// TestNotification makes the watching broker send a test message, or else the broker that supplied the metadata. It
// needs ALTER_CONFIGS on the cluster.
func (d *Direct) TestNotification(
	ctx context.Context, watcher int32, test extension.NotificationTest,
) ([]extension.NotificationResult, error) {
	sender := d.responsive[watcher]
	if sender == nil {
		sender = d.seed
	}
	results, err := call.TestNotification.Send(ctx, sender, test)
	return results, WrapError("send a test message", err)
}

// TestNotificationFromAll is like TestNotification, but every broker sends a message. missing names the brokers that failed.
func (d *Direct) TestNotificationFromAll(
	ctx context.Context, test extension.NotificationTest,
) (results []extension.NotificationResult, missing error) {
	byBroker, missing := FanOut(d, func(_ int32, conn *kgo.Broker) ([]extension.NotificationResult, error) {
		return call.TestNotification.Send(ctx, conn, test)
	})
	for _, id := range slices.Sorted(maps.Keys(byBroker)) {
		results = append(results, byBroker[id]...)
	}
	return results, missing
}
