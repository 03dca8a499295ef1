package api

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/lifecycle"
	"github.com/stelelog/stele/internal/server/network"
)

// forwardTimeout bounds the wait for the active controller.
const forwardTimeout = 60 * time.Second

// applyTimeout bounds the wait for this broker to apply a change that the controller has committed.
const applyTimeout = 5 * time.Second

// forward sends a request to the active controller and relays the encoded response, which already has the client's
// correlation id (KIP-590).
func (a *brokerAPI) forward(r *network.Request) network.Response {
	if a.Broker.Standing().Isolated {
		// The client would wait for a minute, although another broker may reach the controller.
		return network.Reply(failedResponse(r.Msg, &call.Error{Code: kerr.NotController, Message: ErrIsolated.Error()}))
	}
	response, err := a.forwardFrame(r, r.Frame())
	if err != nil {
		return notForwarded(r, err)
	}
	if r.Charge() > 0 { // the response must be encoded again, with this broker's throttle time
		if resp, err := decodeForwarded(r.Msg, response); err == nil {
			return network.Reply(resp).Muting(mutationThrottle(r, response))
		}
	}
	if err := r.AwaitSending(int64(len(response))); err != nil {
		return network.CloseConnection(err)
	}
	frame := kbin.AppendInt32(make([]byte, 0, 4+len(response)), int32(len(response)))
	frame = append(frame, response...)
	return network.ReplySegments(wire.Segments{
		List: []wire.Segment{{Bytes: frame}}, Total: len(frame),
	}, nil).Muting(mutationThrottle(r, response))
}

// decodeForwarded decodes the controller's response to r.
func decodeForwarded(req kmsg.Request, response []byte) (kmsg.Response, error) {
	_, body, err := wire.DecodeResponseHeader(response, req.Key(), req.IsFlexible())
	if err != nil {
		return nil, err
	}
	resp := req.ResponseKind()
	return resp, resp.ReadFrom(body)
}

// mutationThrottle returns the throttle time of an encoded response to an API under the controller mutation quota. It
// is the first field in all of them.
func mutationThrottle(r *network.Request, response []byte) time.Duration {
	switch kmsg.Key(r.Key) {
	case kmsg.CreateTopics, kmsg.DeleteTopics, kmsg.CreatePartitions, kmsg.DescribeCluster: // the last for call.Charged
		_, body, err := wire.DecodeResponseHeader(response, r.Key, r.Msg.IsFlexible())
		if err != nil || len(body) < 4 {
			return 0
		}
		return time.Duration(int32(binary.BigEndian.Uint32(body))) * time.Millisecond
	}
	return 0
}

// forwardFrame sends an encoded request, without its size prefix, to the active controller on behalf of r's client.
// It returns the encoded response once this broker has applied the change.
func (a *brokerAPI) forwardFrame(r *network.Request, frame []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(r.DetachedContext(), forwardTimeout)
	defer cancel()
	forwarded, err := r.AwaitForwarding(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", lifecycle.ErrNoController, err)
	}
	before := a.image()
	response, err := a.Broker.Forward(ctx, lifecycle.Forwarded{
		Request: frame, PrincipalType: r.Principal.Type, PrincipalName: r.Principal.Name, ClientAddress: r.ClientAddr,
		DelegationToken: r.DelegationToken, ScramUser: r.ScramUser, Disconnected: r.Context().Done(),
		OnDenials: func(field []byte) { auditForwardedDenials(r, field) },
	})
	forwarded()
	if err != nil {
		return nil, err
	}
	recordForwardedChanges(r, before, response.MetadataOffset, response.Frame)
	if changesMetadata(r) {
		a.awaitApplied(r, response.MetadataOffset)
	}
	return response.Frame, nil
}

// changesMetadata reports whether a forwarded request can change the cluster. The others must not wait for a lagging
// broker, because operators use them to find out why it lags.
func changesMetadata(r *network.Request) bool {
	if spec, _ := call.In(r.Msg); spec != nil {
		return spec.Changes
	}
	return r.Key != kmsg.DescribeQuorum.Int16() && r.Key != kmsg.ListPartitionReassignments.Int16()
}

// timeoutOf returns how long the client lets the controller take. It is not positive if the request does not say.
func timeoutOf(r *network.Request) time.Duration {
	if spec, _ := call.In(r.Msg); spec != nil {
		return spec.Timeout
	}
	if timed, ok := r.Msg.(kmsg.TimeoutRequest); ok {
		return time.Duration(timed.Timeout()) * time.Millisecond
	}
	return 0
}

// awaitApplied waits until this broker has applied the metadata log up to offset, so that the client's next request
// finds what it has changed. That includes the cause of a rejection such as TOPIC_ALREADY_EXISTS.
//
// The change is committed whether or not this broker catches up. The wait therefore ends well before the client would
// time out and take the change for failed.
func (a *brokerAPI) awaitApplied(r *network.Request, offset int64) {
	wait := applyTimeout
	if timeout := timeoutOf(r); timeout > 0 {
		left := timeout - time.Since(r.Received)
		wait = min(wait, left/2)
	}
	ctx, cancel := context.WithTimeout(r.Context(), wait)
	defer cancel()
	if err := a.Broker.AwaitApplied(ctx, offset); errors.Is(err, context.DeadlineExceeded) {
		r.Logger().Warn("a change is committed, but this broker has not applied it yet; its clients may still see the old state",
			"api", operationName(r), "committedOffset", offset, "appliedOffset", a.image().Offset())
	}
}

// notForwarded returns the error response for a request that could not be forwarded.
func notForwarded(r *network.Request, err error) network.Response {
	if errors.Is(err, lifecycle.ErrVersionUnknownToController) {
		return network.CloseConnection(err) // makes the client renegotiate API versions
	}
	if errors.Is(err, lifecycle.ErrStopped) {
		// The client then retries at another broker. Java's admin client would pass REQUEST_TIMED_OUT to the application.
		return network.CloseConnection(err)
	}
	if _, isCall := call.In(r.Msg); isCall && errors.Is(err, kerr.InvalidRequest) {
		// During a migration the controller can be Apache Kafka, which rejects an Envelope with DescribeCluster. The client
		// takes a response without the tagged field for call.ErrNeedsStele.
		return network.Reply(r.Msg.ResponseKind())
	}
	if errors.Is(err, lifecycle.ErrNoController) || errors.Is(err, context.DeadlineExceeded) {
		err = kerr.RequestTimedOut
	} else if errors.Is(err, kerr.MessageTooLarge) {
		err = kerr.MessageTooLarge
	} else {
		err = kerr.UnknownServerError
	}
	return network.Reply(failedResponse(r.Msg, err))
}
