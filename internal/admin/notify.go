package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// ErrNotWatching is why a cluster whose WatchStatus has no interval sends no messages.
var ErrNotWatching = errors.New("the cluster does not check itself, so it sends no notifications; remove " +
	"doctor.interval.ms=0 from the settings of the brokers, and restart them")

// ConnectToWatched connects to the brokers that respond, and returns the state of the notifications. The caller must close d.
func ConnectToWatched(ctx context.Context, client *kgo.Client) (d *Direct, status extension.WatchStatus, err error) {
	d, err = Connect(ctx, client, time.Second)
	if err != nil {
		return nil, status, err
	}
	probing, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	d.Probe(probing)
	status, err = d.Watch(ctx)
	if err != nil {
		d.Close()
		return nil, status, err
	}
	return d, status, nil
}

// NotificationVerdict says in a clause whether problems reach anybody.
func NotificationVerdict(status extension.WatchStatus) (verdict string, isWorking bool) {
	failing := 0
	for _, r := range status.Receivers {
		if r.Failures > 0 {
			failing++
		}
	}
	receivers := humanize.Plural(len(status.Receivers), "receiver")
	switch {
	case status.IntervalMs == 0:
		return ErrNotWatching.Error(), false
	case len(status.Receivers) == 0:
		return "nobody is notified of problems; `stele notify add` adds a receiver", false
	case failing > 0:
		return fmt.Sprintf("notifications to %d of %s are failing", failing, receivers), false
	}
	return "the cluster notifies " + receivers, true
}

// WhatReceiverGets names the messages for a receiver, such as "critical problems".
func WhatReceiverGets(name string, criticalOnly bool) string {
	switch {
	case config.ReceiverKind(name) == "heartbeat":
		return "a request after each check"
	case criticalOnly:
		return "critical problems"
	}
	return "warnings and critical problems"
}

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
