package api

import (
	"encoding/json"
	"errors"
	"net"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network"
)

// envelope handles a request forwarded by a broker (KIP-590). The inner request is authorized as the original client,
// and its encoded response is returned in the envelope.
func (a *ControllerAPI) envelope(r *network.Request) (kmsg.Response, error) {
	req := r.Msg.(*kmsg.EnvelopeRequest)
	resp := req.ResponseKind().(*kmsg.EnvelopeResponse)
	data, err := a.openEnvelope(r, req, &resp.UnknownTags)
	if err != nil {
		return nil, err
	}
	resp.ResponseData = data
	return resp, nil
}

func (a *ControllerAPI) openEnvelope(r *network.Request, req *kmsg.EnvelopeRequest, tags *kmsg.Tags) ([]byte, error) {
	principal, token, ok := decodePrincipal(req.RequestPrincipal)
	if !ok {
		return nil, kerr.PrincipalDeserializationFailure
	}
	if n := len(req.ClientHostAddress); n != net.IPv4len && n != net.IPv6len {
		return nil, kerr.InvalidRequest
	}
	inner, err := r.Unwrap(req.RequestData, principal, req.ClientHostAddress, func(key int16) bool {
		return a.forwardable[key] != nil
	})
	if errors.Is(err, network.ErrNotForwardable) {
		return nil, kerr.InvalidRequest
	} else if _, tooCostly := errors.AsType[*network.TooCostlyError](err); tooCostly {
		return nil, kerr.MessageTooLarge
	} else if err != nil {
		return nil, kerr.UnsupportedVersion
	}
	if _, isCall := call.In(inner.Msg); inner.Key == kmsg.DescribeCluster.Int16() && !isCall {
		return nil, kerr.InvalidRequest // as in Kafka, an ordinary DescribeCluster cannot be forwarded
	}
	inner.Superseded = a.fence(req, r.ConnID)
	if inner.Superseded() {
		return nil, kerr.NotController // a broker that still waits for this attempt reconnects and tries again
	}
	inner.DelegationToken = token
	forwarder, _ := extension.ForwarderOf(req)
	inner.ScramUser = forwarder.ScramUser
	response, err := a.forwardable[inner.Key](a, inner)
	if errors.Is(err, errUnknownElement) {
		return nil, kerr.UnsupportedVersion // makes the broker close the client's connection
	}
	if err != nil {
		if wrong := protocolError(err); wrong == kerr.NotController || wrong == kerr.NotLeaderForPartition {
			return nil, kerr.NotController // as an envelope error, so the broker retries at the new controller
		}
		response = failedResponse(inner.Msg, err)
	}
	outcome := extension.ForwardOutcome{MetadataOffset: a.host.Committed().Offset()}
	// Clients read events only from brokers, so a controller-only node also lets the broker record its denials.
	if len(inner.Denials()) > 0 && a.node.OwnBroker < 0 {
		outcome.Denials, _ = json.Marshal(inner.Denials()) // cannot fail
	}
	extension.TagForwarding.SetStruct(tags, &outcome)
	response.SetVersion(inner.Version)
	data := wire.AppendResponseHeader(nil, inner.Key, inner.CorrelationID, response.IsFlexible())
	return wire.AppendResponseBody(data, response)
}

// decodePrincipal reads DefaultPrincipalData, version 0.
func decodePrincipal(data []byte) (principal security.Principal, token, ok bool) {
	reader := kbin.Reader{Src: data}
	version := reader.Int16()
	principal = security.Principal{Type: reader.CompactString(), Name: reader.CompactString()}
	token = reader.Bool()
	kmsg.SkipTags(&reader)
	return principal, token, reader.Complete() == nil && version == 0
}
