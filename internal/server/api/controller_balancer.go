package api

import (
	"encoding/json"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// addBalancerStatus serves extension.TagBalancerStatus. The caller has checked DESCRIBE on the cluster, and that this is
// the active controller.
func (a *ControllerAPI) addBalancerStatus(
	req *kmsg.ListPartitionReassignmentsRequest, resp *kmsg.ListPartitionReassignmentsResponse,
) {
	if len(extension.TagBalancerStatus.Get(&req.UnknownTags)) == 0 || a.node.Balancer == nil {
		return
	}
	encoded, _ := json.Marshal(a.node.Balancer.Status(a.host.Committed())) // cannot fail
	extension.TagBalancerStatus.Set(&resp.UnknownTags, encoded)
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
