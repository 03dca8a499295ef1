package api

import (
	"errors"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/server/network"
)

func TestEveryCallHasAHandlerAtItsDestination(t *testing.T) {
	t.Parallel()
	for _, spec := range call.All() {
		_, onBroker := brokerCalls[spec]
		handler, onController := controllerCalls[spec]
		if onBroker != (spec.To == call.Broker) || onController != (spec.To == call.Controller) {
			t.Errorf("%s: want a handler only on %s", spec.Name, spec.To)
		}
		isOperatorsChange := onController && spec.Changes && spec.OnCluster != kmsg.ACLOperationClusterAction
		if isOperatorsChange && handler.audit == nil {
			t.Errorf("%s changes the cluster, want an audit event", spec.Name)
		}
	}
}

func TestACallThatKafkasControllerRejectsNeedsStele(t *testing.T) {
	t.Parallel()
	r := &network.Request{Key: kmsg.DescribeCluster.Int16(), Msg: call.BalancerStatus.Request(call.None{})}
	resp := notForwarded(r, fmt.Errorf("forwarding to the controller: %w", kerr.InvalidRequest))
	if _, err := call.BalancerStatus.Result(resp.Message()); !errors.Is(err, call.ErrNeedsStele) {
		t.Errorf("got %v, want ErrNeedsStele", err)
	}
}
