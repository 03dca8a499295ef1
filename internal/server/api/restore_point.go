package api

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/network"
	"github.com/stelelog/stele/internal/server/restorepoint"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// createPoint serves call.CreatePoint.
func (a *brokerAPI) createPoint(r *network.Request, asked extension.CreatePoint) (extension.CreatedPoint, error) {
	if a.Points == nil {
		return extension.CreatedPoint{}, rejectedPoint(restorepoint.ErrBackupOff)
	}
	r.Enter(activity.Replication)
	created, err := a.Points.Create(r.Context(), asked)
	if created.ID != "" {
		r.RecordEvent(events.Entry{
			Reason: events.RestorePointCreated, Cause: asked.Name + " has the ID " + created.ID, Info: events.TierInfo{},
			Actor: eventActor(r),
		})
	}
	return created, rejectedPoint(err)
}

// pointStep serves call.PointStep.
func (a *brokerAPI) pointStep(r *network.Request, step extension.PointStep) (extension.PointStepResult, error) {
	r.ExemptFromQuotas()
	if a.Points == nil {
		return extension.PointStepResult{}, rejectedPoint(restorepoint.ErrBackupOff)
	}
	r.Enter(activity.Replication)
	result, err := a.Points.Step(r.Context(), step)
	return result, rejectedPoint(err)
}

// rejectedPoint returns an error of package restorepoint as a protocol error with its text. It returns nil for nil.
func rejectedPoint(err error) error {
	if err == nil {
		return nil
	}
	return &call.Error{Code: kerr.InvalidRequest, Message: err.Error()}
}

// metadataOffset serves call.MetadataOffset. A request without records is answered only after a majority has confirmed
// that this controller is still active.
func (a *ControllerAPI) metadataOffset(r *network.Request, _ call.None) (int64, error) {
	r.ExemptFromQuotas()
	_, err := a.run(r.Context(), r, func(*controller.Controller, controller.At) controller.Result {
		return controller.Result{}
	})
	return a.host.Committed().Offset(), err
}
