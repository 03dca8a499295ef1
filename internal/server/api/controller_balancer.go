package api

import (
	"github.com/stelelog/stele/internal/control/controller"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/network"
)

// balancerStatus serves call.BalancerStatus.
func (a *ControllerAPI) balancerStatus(r *network.Request, _ call.None) (extension.BalancerStatus, error) {
	// The empty operation fails on a standby controller, whose balancer knows nothing.
	_, err := a.run(r.Context(), r, func(*controller.Controller, controller.At) controller.Result {
		return controller.Result{}
	})
	if err != nil {
		return extension.BalancerStatus{}, err
	}
	if a.node.Balancer == nil {
		return extension.BalancerStatus{}, errUnknownCall
	}
	return a.node.Balancer.Status(a.host.Committed()), nil
}

// balancerObstacle returns why the other brokers' disks cannot take the replicas of a removal that is about to start, or "".
// For a dry run, it also returns what blocks a removal that has started. A real request continues that one, and waits.
func (a *ControllerAPI) balancerObstacle(change extension.BrokerChange) string {
	if change.Action != extension.StartRemoval || a.node.Balancer == nil {
		return ""
	}
	image := a.host.Committed()
	err := a.node.Balancer.CheckDrain(image, change.Brokers)
	if err == nil && change.DryRun {
		err = a.node.Balancer.CheckRunningDrain(image, change.Brokers)
	}
	if err != nil {
		return err.Error()
	}
	return ""
}
