package api

import (
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// maxRecentOfKind bounds the events of one kind in the response to call.RecentEvents.
const maxRecentOfKind = 250

// recentEvents serves call.RecentEvents: what has changed the cluster or removed records. Like groupEvents it does not
// create the events topic.
func (a *brokerAPI) recentEvents(r *network.Request, _ call.None) ([]*events.Event, error) {
	mayReadAll := permitsTopic(r, security.Read, events.Topic)
	purged := a.image().ClusterState().PurgeBefore
	isOmitted := func(e *events.Event) bool {
		isLoss := e.Kind == events.UncleanElection || e.Kind == events.Truncation
		// The coordinators trim their own topics all the time.
		isRoutine := e.Kind == events.LogStart && strings.HasPrefix(e.Topic, "__")
		// Doctor learns of all other trouble with a disk from the broker's status.
		isInStatus := e.Kind == events.Disk && e.Reason != events.PurgedEarly
		// `stele discarded purge` is how an operator closes the matter of all earlier losses.
		isSettled := isLoss && e.Time.UnixMilli() < purged
		isAboutCluster := e.Topic == "" && e.Group == ""
		isPermitted := permitsEvent(r, e) || (isAboutCluster && mayReadAll)
		return a.Now().Sub(e.Time) > extension.RecentEventTime || isRoutine || isInStatus || isSettled || !isPermitted
	}
	recent := []*events.Event{}
	for _, kind := range []events.Kind{
		events.UncleanElection, events.Truncation, events.LogStart, events.Undelivered, events.ConfigChange, events.Admin,
		events.Access, events.BrokerChange, events.CommitMovedBack, events.OffsetRemoved, events.Transaction,
		events.MemberJoined, events.Balancer, events.Disk,
	} {
		ofKind := slices.DeleteFunc(a.Ledger.OfKinds(kind), isOmitted)
		slices.SortFunc(ofKind, func(a, b *events.Event) int { return b.Time.Compare(a.Time) })
		recent = append(recent, ofKind[:min(len(ofKind), maxRecentOfKind)]...)
	}
	return recent, nil
}

// recordBrokerFailure serves call.ReportFailure.
func (a *brokerAPI) recordBrokerFailure(_ *network.Request, failure extension.BrokerFailure) (call.None, error) {
	a.Ledger.Record(a.Logger, events.Entry{
		Reason: events.BrokerFailed, Cause: failure.Cause, Info: events.BrokerInfo{Broker: failure.Broker},
	})
	return call.None{}, nil
}
