package brokers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// RejectedError means that the controller has rejected a change of brokers, and has changed nothing.
type RejectedError struct {
	What      string
	Obstacles []string
}

func (e *RejectedError) Error() string {
	return fmt.Sprintf("%s: rejected, and nothing was changed: %s", e.What, strings.Join(e.Obstacles, "; "))
}

// Change sends a change to the active controller. what names it in an error. If the controller rejects it, the error
// is a *RejectedError, and the result is valid too.
func Change(
	ctx context.Context, to kmsg.Requestor, what string, change extension.BrokerChange,
) (changed extension.BrokerChanged, err error) {
	changed, err = callController(ctx, to, what, call.ChangeBrokers, change)
	if err != nil {
		return changed, err
	}
	if changed.Rejected {
		return changed, &RejectedError{what, changed.Obstacles}
	}
	return changed, nil
}

// controllerTimeout bounds one request to the active controller. It allows for an election.
const controllerTimeout = 10 * time.Second

// callController makes a call to the active controller within controllerTimeout. what names the call in an error.
func callController[Req, Resp any](
	ctx context.Context, to kmsg.Requestor, what string, c call.Call[Req, Resp], request Req,
) (Resp, error) {
	ctx, cancel := context.WithTimeout(ctx, controllerTimeout)
	defer cancel()
	result, err := c.Send(ctx, to, request)
	if err != nil {
		return result, wrapControllerError(what, err)
	}
	return result, nil
}

// wrapControllerError is WrapError for a request that is forwarded to the active controller.
func wrapControllerError(what string, err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%s: no active controller has responded within %v; `stele quorum status` shows the voters",
			what, controllerTimeout)
	}
	return admin.WrapError(what, err)
}

const (
	// progressInterval is the least time between two lines of progress.
	progressInterval = 2 * time.Second
	// failurePatience is how long steps may fail in a row. Elections and restarts are shorter.
	failurePatience = time.Minute
)

// changingVoters is what a step returns after it has changed the quorum. It has reported that itself.
const changingVoters = "changing the voters"

// await calls step until it returns neither a reason to wait nor an error. It reports each new reason, and gives up after
// timeout, unless that is 0. If ctx ends, it returns that error.
func await(
	ctx context.Context, timeout time.Duration, progress admin.Progress, step func() (waitingFor string, err error),
) error {
	started := time.Now()
	lastSuccess, lastReport := started, started.Add(-progressInterval/2)
	reported := ""
	for range admin.Attempts(ctx, admin.NoTimeout) {
		waitingFor, err := step()
		_, isPermanent := errors.AsType[admin.Permanent](err)
		switch {
		case err == nil && waitingFor == "":
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case err == nil:
			lastSuccess = time.Now()
		case isPermanent, admin.IsDenied(err), errors.Is(err, admin.ErrNotSupported), time.Since(lastSuccess) > failurePatience:
			return err
		default:
			waitingFor = "trying again: " + err.Error()
		}
		if timeout > 0 && time.Since(started) > timeout {
			return fmt.Errorf("not done after %s: %s", humanize.Duration(timeout), waitingFor)
		}
		isNews := waitingFor != reported && waitingFor != changingVoters
		if isNews && time.Since(lastReport) >= progressInterval {
			progress(waitingFor)
			reported, lastReport = waitingFor, time.Now()
		}
	}
	return ctx.Err()
}

// describeBrokers returns the controller's account of the brokers.
func describeBrokers(ctx context.Context, client *kgo.Client, ids []int32) ([]extension.BrokerProgress, error) {
	described, err := Change(ctx, client, "describe "+admin.NameBrokers(ids),
		extension.BrokerChange{Action: extension.DescribeBrokers, Brokers: ids})
	return described.Brokers, err
}

// MaintenanceOptions configures StartMaintenance.
type MaintenanceOptions struct {
	// Force and DryRun are those of extension.BrokerChange.
	Force, DryRun bool
	// Wait is how long a maintenance that is unsafe is requested again. With 0 it fails at once.
	Wait time.Duration
}

// handoverTimeout is how long leadership may take to move. It normally takes one heartbeat interval.
const handoverTimeout = 2 * time.Minute

// StartMaintenance puts brokers into maintenance, and waits until they lead nothing that another node can lead, including
// the quorum. The result has their state then, and the risks that Force has accepted.
func StartMaintenance(
	ctx context.Context, client *kgo.Client, ids []int32, o MaintenanceOptions, progress admin.Progress,
) (result extension.BrokerChanged, err error) {
	what := fmt.Sprintf("put %s into maintenance", admin.NameBrokers(ids))
	change := extension.BrokerChange{Action: extension.StartMaintenance, Brokers: ids, Force: o.Force, DryRun: o.DryRun}
	deadline := time.Now().Add(o.Wait)
	err = await(ctx, 0, progress, func() (string, error) {
		result, err = Change(ctx, client, what, change)
		if err != nil && (time.Now().After(deadline) || !CanBeMaintained(result)) {
			return "", admin.Permanent{Err: err}
		}
		if result.Rejected {
			return "waiting until it is safe: " + strings.Join(result.Obstacles, "; "), nil
		}
		return "", err
	})
	if err != nil || o.DryRun {
		return result, err
	}
	err = await(ctx, handoverTimeout, progress, func() (string, error) {
		brokers, err := describeBrokers(ctx, client, ids)
		if err != nil {
			return "", err
		}
		result.Brokers = brokers
		return awaitedHandover(brokers)
	})
	if _, isPermanent := errors.AsType[admin.Permanent](err); err != nil && !isPermanent {
		return result, fmt.Errorf("the maintenance has started, but leadership has not moved yet, so do not stop the "+
			"node; run this again, or `stele broker resume`: %w", err)
	}
	return result, err
}

// CanBeMaintained reports whether the brokers of a response are registered and not being removed. Otherwise neither waiting
// nor force helps against the rejection of their maintenance.
func CanBeMaintained(result extension.BrokerChanged) bool {
	return !slices.ContainsFunc(result.Brokers, func(b extension.BrokerProgress) bool {
		return !b.Registered || b.Mode == extension.Draining
	})
}

// awaitedHandover returns what brokers in maintenance have yet to hand over, or "".
func awaitedHandover(brokers []extension.BrokerProgress) (string, error) {
	for _, b := range brokers {
		switch {
		case b.Mode != extension.Maintenance:
			return "", admin.Permanent{Err: fmt.Errorf("someone has ended the maintenance of broker %d, so do not stop it; "+
				"`stele events --kind admin` shows who", b.ID)}
		case b.MovableLeaders > 0:
			return fmt.Sprintf("broker %d still leads %s", b.ID, humanize.Plural(b.MovableLeaders, "partition")), nil
		case b.MovableController:
			return fmt.Sprintf("node %d is still the active controller", b.ID), nil
		}
	}
	return "", nil
}
