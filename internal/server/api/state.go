package api

import (
	"strconv"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/metadata"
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
	if change.Incarnation != nil && *change.Incarnation != metadata.RehearsalStoreEpoch {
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
		record(events.FindingsAcknowledged, events.AdminInfo{Findings: describeAcknowledgements(change.Acknowledged)})
	}
}

// describeAcknowledgements formats entries of the form ID:MILLISECONDS for people. It keeps a malformed entry as it is.
func describeAcknowledgements(entries []string) string {
	var described []string
	for _, entry := range entries {
		id, millis, _ := strings.Cut(entry, ":")
		if until, err := strconv.ParseInt(millis, 10, 64); err == nil {
			entry = id + " until " + humanize.Time(new(time.UnixMilli(until)))
		}
		described = append(described, entry)
	}
	return strings.Join(described, ", ")
}
