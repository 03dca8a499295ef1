package api

import (
	"strings"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// changeState serves call.ChangeState.
func (a *ControllerAPI) changeState(r *network.Request, change extension.StateChange) (changed bool, err error) {
	return submit[bool](a, r, (*controller.Controller).ChangeState, change)
}

// recordStateChange also records a call that has changed nothing, which may be the retry of a call whose response was lost.
func recordStateChange(r *network.Request, change extension.StateChange, _ bool) {
	record := func(reason events.Reason, info events.AdminInfo) {
		recordEvent(r, events.Entry{Reason: reason, Info: info})
	}
	if change.Incarnation != nil {
		record(events.StoreAssigned, events.AdminInfo{Incarnation: change.Incarnation})
	}
	if until := change.RetentionPausedUntil; until != nil && *until == 0 {
		record(events.RetentionResumed, events.AdminInfo{})
	} else if until != nil {
		record(events.RetentionPaused, events.AdminInfo{UntilMs: until})
	}
	if change.AdmitApplications {
		record(events.ApplicationsAdmitted, events.AdminInfo{})
	}
	if change.PurgeBefore != nil {
		record(events.DiscardedPurged, events.AdminInfo{UntilMs: change.PurgeBefore})
	}
	if change.Acknowledged != nil {
		record(events.FindingsAcknowledged, events.AdminInfo{Findings: strings.Join(change.Acknowledged, ",")})
	}
}
