package controller

import (
	"reflect"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// ChangeState changes the cluster's state, and writes no record if the state stays the same. The reply is a bool that
// says whether the state has changed. The caller must have authorized the request.
func (c *Controller) ChangeState(at At, change extension.StateChange) Result {
	o := c.begin(at)
	before := o.img.ClusterState()
	after := before
	if change.Incarnation != nil {
		after.Incarnation = *change.Incarnation
	}
	if change.RetentionPausedUntil != nil {
		after.RetentionPausedUntil = *change.RetentionPausedUntil
	}
	if change.PurgeBefore != nil {
		after.PurgeBefore = *change.PurgeBefore
	}
	if change.Acknowledged != nil && !slices.Equal(change.Acknowledged, before.Acknowledged) {
		after.Acknowledged = change.Acknowledged
	}
	if change.BeginRestore && o.img.Unused() {
		after.Restoring = true
	}
	if change.AdmitApplications {
		after.Restoring = false
		after.ApplicationsAdmitted = true
	}
	beginsRehearsal := change.BeginRestore && before.Incarnation == 0 && after.Incarnation == metadata.RehearsalStoreEpoch
	switch {
	case after.Incarnation < before.Incarnation && !beginsRehearsal: // the store would lock the cluster out
		return failed(errorf(ErrInvalidRequest, "the cluster has the store epoch %d, which cannot be lowered",
			before.Incarnation))
	case after.RetentionPausedUntil < 0 || after.PurgeBefore < 0:
		return failed(errorf(ErrInvalidRequest, "a time cannot be negative"))
	case len(strings.Join(after.Acknowledged, ",")) > maxConfigLength:
		return failed(errorf(ErrInvalidRequest, "the acknowledgements exceed %d bytes; end some of them", maxConfigLength))
	case len(change.Gaps) >= MaxRecordsPerRequest:
		return failed(errTooManyRecords)
	}
	if !reflect.DeepEqual(before, after) {
		o.add(after.Record())
	}
	o.addGaps(change.Gaps)
	return o.atomicResult(len(o.recs) > 0)
}
