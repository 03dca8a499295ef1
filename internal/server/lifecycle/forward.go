package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Forwarded is a client's request on its way to the active controller (KIP-590).
type Forwarded struct {
	Request       []byte // the client's frame from its request header on, unparsed
	PrincipalType string
	PrincipalName string
	ClientAddress net.IP
	// DelegationToken is set if the client authenticated with a token of the principal.
	DelegationToken bool
	// ScramUser is set if the client authenticated with a SCRAM credential of the metadata log.
	ScramUser bool
	// Disconnected, unless nil, is closed when the client is gone. That ends the retries, but not an attempt in progress.
	Disconnected <-chan struct{}
	// OnDenials, unless nil, receives extension.ForwardOutcome.Denials if the response has any.
	OnDenials func(field []byte)
}

// ErrVersionUnknownToController means that the controller does not support a forwarded request's version. The client's
// connection should be closed so that it renegotiates versions.
var ErrVersionUnknownToController = errors.New("the controller does not know this version of the request")

// ForwardedResponse is the controller's response to a Forwarded request.
type ForwardedResponse struct {
	Frame []byte // from the response header on
	// MetadataOffset is an offset of the metadata log at which the request's changes are included. It is -1 if the
	// controller is Apache Kafka, which does not report one.
	MetadataOffset int64
}

// Forward sends a request to the active controller in an Envelope. It retries until ctx is done and then returns
// ErrNoController.
func (b *Broker) Forward(ctx context.Context, f Forwarded) (ForwardedResponse, error) {
	req := kmsg.NewPtrEnvelopeRequest()
	req.RequestData = f.Request
	req.RequestPrincipal = encodePrincipal(f.PrincipalType, f.PrincipalName, f.DelegationToken)
	req.ClientHostAddress = rawAddress(f.ClientAddress)
	resp, err := b.forwarding.doUntil(ctx, f.Disconnected, func() kmsg.Request {
		_, epoch := b.QuorumLeader()
		extension.Forwarder{Broker: b.opts.NodeID, QuorumEpoch: epoch, ScramUser: f.ScramUser}.AddTo(req)
		return req
	})
	if err != nil {
		return ForwardedResponse{}, err
	}
	envelope := resp.(*kmsg.EnvelopeResponse)
	response := ForwardedResponse{Frame: envelope.ResponseData, MetadataOffset: -1}
	var outcome extension.ForwardOutcome
	if extension.TagForwarding.ReadStruct(&envelope.UnknownTags, &outcome) {
		response.MetadataOffset = outcome.MetadataOffset
		if len(outcome.Denials) > 0 && f.OnDenials != nil {
			f.OnDenials(outcome.Denials)
		}
	}
	switch envelope.ErrorCode {
	case 0:
		return response, nil
	case kerr.UnsupportedVersion.Code:
		return ForwardedResponse{}, ErrVersionUnknownToController
	default:
		return ForwardedResponse{}, fmt.Errorf("forwarding to the controller: %w", kerr.ErrorForCode(envelope.ErrorCode))
	}
}

// CreateInternalTopic sends a request for one topic to the active controller with the broker's own principal, which
// needs CREATE on the cluster. It retries like Forward.
func (b *Broker) CreateInternalTopic(
	ctx context.Context, req *kmsg.CreateTopicsRequest,
) (*kmsg.CreateTopicsResponse, error) {
	resp, err := b.forwarding.Do(ctx, req)
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.CreateTopicsResponse), nil
}

// ReportMirror sends a report to the active controller. It retries like Forward.
func (b *Broker) ReportMirror(ctx context.Context, report extension.MirrorReport) (extension.MirrorChanged, error) {
	resp, err := b.forwarding.Do(ctx, call.ReportMirror.Request(report))
	if err != nil {
		return extension.MirrorChanged{}, err
	}
	return call.ReportMirror.Result(resp)
}

// CurrentImage returns an image with every change that was committed before the call. It retries like Forward. It returns
// call.ErrNeedsStele if the active controller is Apache Kafka.
func (b *Broker) CurrentImage(ctx context.Context) (*metadata.Image, error) {
	resp, err := b.forwarding.Do(ctx, call.MetadataOffset.Request(call.None{}))
	if err != nil {
		return nil, err
	}
	offset, err := call.MetadataOffset.Result(resp)
	if errors.Is(err, kerr.MismatchedEndpointType) {
		// Apache Kafka has skipped the call, and taken the request for a DescribeCluster that was meant for a broker.
		return nil, call.ErrNeedsStele
	} else if err != nil {
		return nil, err
	}
	if err := b.AwaitApplied(ctx, offset); err != nil {
		return nil, err
	}
	return b.Image(), nil
}

// encodePrincipal writes the DefaultPrincipalData message, version 0: int16
// version, then flexible {type, name, token authenticated}.
func encodePrincipal(kind, name string, token bool) []byte {
	data := kbin.AppendInt16(nil, 0)
	data = kbin.AppendCompactString(data, kind)
	data = kbin.AppendCompactString(data, name)
	data = kbin.AppendBool(data, token)
	return kbin.AppendUvarint(data, 0)
}

// rawAddress is an address as 4 or 16 bytes.
func rawAddress(ip net.IP) []byte {
	if short := ip.To4(); short != nil {
		return short
	}
	return ip
}
