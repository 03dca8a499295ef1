package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/network"
)

// QuorumPeer returns the handler for raft messages between controllers. It does not wait for ControllerAPI.Open,
// because it is needed to form the quorum.
func QuorumPeer(
	serve func(context.Context, *extension.QuorumPeerRequest) *extension.QuorumPeerResponse,
) network.Handler {
	return network.Handler{Key: wire.KeyQuorumPeer, Scopes: wire.ScopeController, ControlPlane: true,
		Handle: func(r *network.Request) network.Response {
			req := r.Msg.(*extension.QuorumPeerRequest)
			if !authorizeNode(r) {
				resp := req.ResponseKind().(*extension.QuorumPeerResponse)
				resp.ErrorCode, resp.ErrorMessage =
					kerr.ClusterAuthorizationFailed.Code, &kerr.ClusterAuthorizationFailed.Description
				return network.Reply(resp)
			}
			return network.Reply(serve(r.Context(), req))
		}}
}
