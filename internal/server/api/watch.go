package api

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// Watcher is the broker's part in watching the cluster; see package watch.
type Watcher interface {
	Status(extension.IncidentQuery) extension.WatchStatus
	Exchange(extension.WatchExchange) extension.WatchExchange
	Test(context.Context, extension.NotificationTest) []extension.NotificationResult
}

// describeIncidents serves call.Incidents.
func (a *brokerAPI) describeIncidents(r *network.Request, q extension.IncidentQuery) (extension.WatchStatus, error) {
	isHidden := func(f extension.IncidentFinding) bool {
		hidesTopic := slices.ContainsFunc(f.Topics, func(topic string) bool { return !permitsTopic(r, security.Describe, topic) })
		hidesGroup := slices.ContainsFunc(f.Groups, func(group string) bool { return !permitsGroup(r, security.Describe, group) })
		return hidesTopic || hidesGroup
	}
	status := a.Watcher.Status(q)
	selected := len(status.Incidents)
	status.Incidents = slices.DeleteFunc(status.Incidents, func(incident extension.Incident) bool {
		return isHidden(incident.Cause) || slices.ContainsFunc(incident.Consequences, isHidden)
	})
	status.Hidden = selected - len(status.Incidents)
	return status, nil
}

// exchangeIncidents serves call.WatchExchange.
func (a *brokerAPI) exchangeIncidents(r *network.Request, theirs extension.WatchExchange) (extension.WatchExchange, error) {
	// Without an authorizer every client has CLUSTER_ACTION, and could have any text sent to the operators.
	if !r.FromBroker() {
		return extension.WatchExchange{}, &call.Error{Code: kerr.InvalidRequest, Message: "only a registered broker may send this"}
	}
	return a.Watcher.Exchange(theirs), nil
}

// testNotification serves call.TestNotification.
func (a *brokerAPI) testNotification(r *network.Request, test extension.NotificationTest) ([]extension.NotificationResult, error) {
	if test.URL != "" {
		setting, isReceiver := config.LookupBroker(config.ReceiverSetting(test.Receiver))
		if !isReceiver {
			return nil, &call.Error{Code: kerr.InvalidRequest, Message: "there is no such kind of receiver"}
		}
		if err := setting.Validate(test.URL); err != nil {
			return nil, &call.Error{Code: kerr.InvalidConfig, Message: err.Error()}
		}
	}
	r.Enter(activity.Wait)
	return a.Watcher.Test(r.Context(), test), nil
}
