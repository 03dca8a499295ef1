package network

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// ApiVersions (key 18) reports the supported APIs, versions and features. It needs no authentication or ACL.
//
// v3 adds the client software (KIP-511) and features, v4 features with minimum version 0, and v5 the cluster and node
// that the client expects (KIP-1242). An unknown version gets a v0 response with the supported range.

// Features holds the feature levels that ApiVersions reports (KIP-584).
type Features struct {
	Supported      []kmsg.ApiVersionsResponseSupportedFeature
	Finalized      []kmsg.ApiVersionsResponseFinalizedFeature
	FinalizedEpoch int64 // -1 if unknown
}

var softwarePattern = regexp.MustCompile(`^[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?$`)

func (s *Server) apiVersions() Handler {
	return Handler{
		Key: wire.KeyApiVersions, Scopes: wire.ScopeBroker | wire.ScopeController, Handle: s.handleApiVersions,
		Phase: activity.Processing,
	}
}

func (s *Server) handleApiVersions(r *Request) Response {
	req := r.Msg.(*kmsg.ApiVersionsRequest)
	resp := req.ResponseKind().(*kmsg.ApiVersionsResponse)
	if r.Version >= 3 {
		if !softwarePattern.MatchString(req.ClientSoftwareName) ||
			!softwarePattern.MatchString(req.ClientSoftwareVersion) {
			resp.ErrorCode = kerr.InvalidRequest.Code
			return Reply(resp)
		}
		if r.conn.broker == nil { // otherwise this is a ping, on a connection that was counted
			s.metrics.clientSoftware(req.ClientSoftwareName, req.ClientSoftwareVersion)
		}
		// Truncated copies: the connection keeps them outside any budget.
		r.conn.software = fmt.Sprintf("%.255s", req.ClientSoftwareName)
		r.conn.softwareVersion = fmt.Sprintf("%.255s", req.ClientSoftwareVersion)
		r.conn.broker = extension.ClaimedBroker(req)
		if r.conn.broker != nil {
			extension.AcknowledgeBroker(resp)
			extension.SetClock(resp, s.opts.Clock())
			if reply := s.opts.PingReply(); reply != nil {
				reply.AddTo(resp)
			}
		}
	} else if r.conn.software == "" {
		s.metrics.clientSoftware("unknown", "unknown") // not sent before v3
	}
	if s.opts.CheckClient != nil && r.Scope == wire.ScopeBroker {
		if err := s.opts.CheckClient(r.conn.software, r.ClientID); err != nil {
			return CloseConnection(err)
		}
	}
	if r.Version >= 5 {
		if code := s.checkDestination(req, r.Scope); code != 0 {
			resp.ErrorCode = code
			return Reply(resp)
		}
	}
	resp.ApiKeys = r.conn.ln.handlers.ranges()
	if r.Version >= 3 {
		f := s.opts.Features()
		for _, feature := range f.Supported {
			// Clients up to v3 treat a minimum version of 0 as malformed.
			if feature.MinVersion > 0 || r.Version >= 4 {
				resp.SupportedFeatures = append(resp.SupportedFeatures, feature)
			}
		}
		resp.FinalizedFeatures = f.Finalized
		resp.FinalizedFeaturesEpoch = f.FinalizedEpoch
	}
	return Reply(resp)
}

// checkDestination returns an error code if the client expects another cluster or node, and 0 otherwise. A controller
// listener only checks that both ids or neither are set.
func (s *Server) checkDestination(req *kmsg.ApiVersionsRequest, scope wire.Scope) int16 {
	if req.ClusterID == nil && req.NodeID == -1 {
		return 0
	}
	if req.ClusterID == nil || req.NodeID == -1 {
		return kerr.InvalidRequest.Code
	}
	if scope == wire.ScopeBroker && (*req.ClusterID != s.opts.ClusterID || req.NodeID != s.opts.NodeID) {
		return kerr.RebootstrapRequired.Code
	}
	return 0
}

// ranges returns the advertised version ranges, sorted by API key.
func (h handlers) ranges() []kmsg.ApiVersionsResponseApiKey {
	out := make([]kmsg.ApiVersionsResponseApiKey, 0, len(h))
	for key, handler := range h {
		if key == wire.KeyQuorumPeer {
			continue
		}
		api, _ := wire.Lookup(key)
		k := kmsg.NewApiVersionsResponseApiKey()
		k.ApiKey, k.MinVersion, k.MaxVersion = key, api.Min, handler.max(api)
		out = append(out, k)
	}
	slices.SortFunc(out, func(a, b kmsg.ApiVersionsResponseApiKey) int { return int(a.ApiKey) - int(b.ApiKey) })
	return out
}

// unsupportedApiVersions returns the response to an unsupported version of ApiVersions.
func unsupportedApiVersions(h handlers) *kmsg.ApiVersionsResponse {
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.ErrorCode = kerr.UnsupportedVersion.Code
	for _, k := range h.ranges() {
		if k.ApiKey == wire.KeyApiVersions {
			resp.ApiKeys = append(resp.ApiKeys, k)
		}
	}
	return resp
}
