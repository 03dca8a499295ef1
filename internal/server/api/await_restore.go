package api

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/internal/server/network"
)

// whyApplicationsWait returns why this broker serves only other brokers and Stele's own tools, or "".
func (a *brokerAPI) whyApplicationsWait() string {
	if a.Tier == nil {
		return ""
	}
	return a.Tier.WhyApplicationsWait(a.image())
}

// MayLogInLater implements network.Options.MayLogInLater. A cluster that waits for a restore does not have the
// applications' users yet. The Java client takes SASL_AUTHENTICATION_FAILED as final, so its application would exit
// instead of waiting. Stele's commands and nodes still get the error, because their users exist from the start.
func (b *BrokerAPI) MayLogInLater(software string) bool {
	if software == extension.AdminSoftware || software == rpc.DefaultSoftwareName {
		return false
	}
	// A broker that is still starting does not know yet whether the store has a backup.
	if !chans.IsClosed(b.opened) {
		return true
	}
	// A broker that has lost the cluster may have missed a new user or password.
	mayLackUser := b.node.Broker.MayLackChanges()
	return mayLackUser || b.node.whyApplicationsWait() != ""
}

// rejectUntilRestored returns the response to a request that must not be served before the cluster is restored.
//
// An application is disconnected. Every client retries a cluster that is down, whereas an error code would make some
// clients drop their records or reset their positions. This protects against accidents, and is no access control.
func (a *brokerAPI) rejectUntilRestored(r *network.Request) (resp network.Response, rejected bool) {
	reason := a.whyApplicationsWait()
	if reason == "" || r.FromBroker() {
		return resp, false
	}
	message := "applications must wait, because " + reason + "; `stele doctor` says what to do"
	if r.SoftwareName != extension.AdminSoftware {
		return network.CloseConnection(errors.New(message)), true
	}
	// A deployment script may use the command line. A topic or a producer ID would make the cluster look used.
	switch req := r.Msg.(type) {
	case *kmsg.CreateTopicsRequest:
		return network.Reply(failedResponse(req, &call.Error{Code: kerr.PolicyViolation, Message: message})), true
	case *kmsg.MetadataRequest:
		req.AllowAutoTopicCreation = false
	}
	if key := kmsg.Key(r.Key); key == kmsg.Produce || key == kmsg.InitProducerID {
		return network.CloseConnection(errors.New(message)), true
	}
	return resp, false
}
