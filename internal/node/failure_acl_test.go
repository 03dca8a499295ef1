package node

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/security"
)

func TestOnlyABrokerMayReportTheFailureOfABroker(t *testing.T) {
	t.Parallel()
	authorizer := &denyOne{}
	broker, _ := authorizedNode(t, authorizer)
	report := func() error {
		_, err := call.ReportFailure.Send(t.Context(), broker, extension.BrokerFailure{Broker: 2, Cause: "its disk failed"})
		return err
	}
	if err := report(); err != nil {
		t.Errorf("with CLUSTER_ACTION: got %v, want no error", err)
	}
	authorizer.set(denial{security.ClusterAction, onCluster})
	if err := report(); !errors.Is(err, kerr.ClusterAuthorizationFailed) {
		t.Errorf("without CLUSTER_ACTION: got %v, want CLUSTER_AUTHORIZATION_FAILED", err)
	}
}
