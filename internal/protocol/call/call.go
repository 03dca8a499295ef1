// Package call declares the operations that Stele has and Apache Kafka lacks, and sends them. Start with table.go.
//
// Every call travels in one tagged field of DescribeCluster, extension.TagCall:
//
//	request   Disconnect {"principal":"User:ann"}
//	response  {"connections":2}
//
// A call that fails has the error code and the message in the response's ordinary fields. Brokers and controllers both
// serve DescribeCluster, and every client library can send it. Apache Kafka skips the tagged field and changes nothing,
// which the client reports as [ErrNeedsStele].
//
// To add a call, add a row to the table, and a handler to calls.go in package api.
package call

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// Destination is the node that serves a call.
type Destination string

const (
	// Broker is the broker that receives the request. Its response also describes the cluster, as without a call.
	Broker Destination = "the addressed broker"
	// Controller is the active controller. A broker forwards the call with the client's principal (KIP-590).
	Controller Destination = "the active controller"
)

// Spec is one row of the table.
type Spec struct {
	// Name identifies the call in a request, in metrics and in events.
	Name string
	// Doc is one sentence for the reference page.
	Doc string
	To  Destination
	// Changes is set if the call can change the cluster. A broker that has forwarded such a call applies the change
	// before it responds.
	Changes bool
	// OnCluster, unless it is 0, is the permission on the cluster that the dispatcher requires.
	OnCluster kmsg.ACLOperation
	// Unaudited is set if a denial of OnCluster is not audited, because the call is sent without a user asking for it.
	Unaudited bool
	// OnResources describes the permissions that the handler checks, because they depend on the request.
	OnResources string
	// MaxBytes bounds the JSON of the request, whose decoded form is outside the request memory budget.
	MaxBytes int
	// Timeout is how long the controller may take, like the timeout in a CreateTopics request. It is 0 for a Broker.
	Timeout time.Duration

	requestType, responseType reflect.Type
}

// String returns the name and the types, such as "Adopt(extension.Adopt) extension.Adopted".
func (s *Spec) String() string {
	return fmt.Sprintf("%s(%s) %s", s.Name, s.requestType, s.responseType)
}

// Call is a row of the table together with the types of its request and response, which are encoded as JSON.
type Call[Req, Resp any] struct{ *Spec }

// None is a request or a response without content.
type None struct{}

// Charged is the response to a call that counts against the controller mutation quota (KIP-599).
type Charged struct {
	// ThrottleMs becomes the throttle time of the DescribeCluster response, even if the call fails.
	ThrottleMs int32 `json:"-"`
}

var table []*Spec

func declare[Req, Resp any](spec Spec) Call[Req, Resp] {
	spec.requestType = reflect.TypeFor[Req]()
	spec.responseType = reflect.TypeFor[Resp]()
	table = append(table, &spec)
	return Call[Req, Resp]{&spec}
}

// All returns the table, in the order of declaration.
func All() []*Spec { return slices.Clone(table) }

// ErrNeedsStele is the error of a call that the broker or the active controller has ignored.
var ErrNeedsStele = errors.New("this needs Stele, but the broker or the active controller is Apache Kafka")

// Error is a protocol error together with the server's explanation.
type Error struct {
	Code    *kerr.Error
	Message string
}

func (e *Error) Error() string { return e.Code.Message + " (" + e.Message + ")" }
func (e *Error) Unwrap() error { return e.Code }

// Send makes the call. It returns the error of the requestor, or else what Result returns.
func (c Call[Req, Resp]) Send(ctx context.Context, to kmsg.Requestor, request Req) (none Resp, err error) {
	var req kmsg.Request = c.Request(request)
	if c.To == Controller {
		req = &controllerRequest{req, c.Timeout}
	}
	resp, err := to.Request(ctx, req)
	if err != nil {
		return none, err
	}
	return c.Result(resp)
}

// controllerRequest makes a kgo.Client treat a call like CreateTopics: the client picks the same broker, and waits for
// the call's timeout. It would otherwise give up during an election, and send the call again.
type controllerRequest struct {
	kmsg.Request
	timeout time.Duration
}

func (*controllerRequest) IsAdminRequest()  {}
func (r *controllerRequest) Timeout() int32 { return int32(r.timeout.Milliseconds()) }

// Request returns the message that carries the call, for a caller that cannot use Send.
func (c Call[Req, Resp]) Request(request Req) *kmsg.DescribeClusterRequest {
	body, _ := json.Marshal(request) // cannot fail for the types of the table
	return c.RawRequest(string(body))
}

// RawRequest is like Call.Request for a request that is already encoded as JSON.
func (s *Spec) RawRequest(body string) *kmsg.DescribeClusterRequest {
	req := kmsg.NewPtrDescribeClusterRequest()
	extension.TagCall.Set(&req.UnknownTags, []byte(s.Name+" "+body))
	return req
}

// Result decodes the response to Request. The error of a rejected call is a *kerr.Error, inside an *Error if the server
// has explained it. The error of an ignored call is ErrNeedsStele.
func (c Call[Req, Resp]) Result(response kmsg.Response) (result Resp, err error) {
	resp := response.(*kmsg.DescribeClusterResponse)
	if code := kerr.TypedErrorForCode(resp.ErrorCode); code != nil {
		if resp.ErrorMessage == nil || *resp.ErrorMessage == code.Description {
			return result, code
		}
		return result, &Error{code, *resp.ErrorMessage}
	}
	body, present := extension.TagCall.Lookup(&resp.UnknownTags)
	if !present {
		return result, ErrNeedsStele
	}
	if err := json.Unmarshal(body, &result); err != nil {
		return result, fmt.Errorf("decode the response to %s: %w", c.Name, err)
	}
	return result, nil
}

// In returns the call that a request of any API carries, or nil. isCall is also true for a name that is not in the table.
func In(req kmsg.Request) (spec *Spec, isCall bool) {
	name, _, isCall := split(req)
	for _, spec := range table {
		if spec.Name == string(name) {
			return spec, true
		}
	}
	return nil, isCall
}

func split(req kmsg.Request) (name, body []byte, isCall bool) {
	carrier, isCarrier := req.(*kmsg.DescribeClusterRequest)
	if !isCarrier {
		return nil, nil, false
	}
	field, isCall := extension.TagCall.Lookup(&carrier.UnknownTags)
	name, body, _ = bytes.Cut(field, []byte(" "))
	return name, body, isCall
}

// Decode is the inverse of Request. The error is an *Error with INVALID_REQUEST.
func (c Call[Req, Resp]) Decode(req kmsg.Request) (request Req, err error) {
	_, body, _ := split(req)
	if len(body) > c.MaxBytes {
		message := fmt.Sprintf("the %s request has %d bytes, and the limit is %d", c.Name, len(body), c.MaxBytes)
		return request, &Error{kerr.InvalidRequest, message}
	}
	if json.Unmarshal(body, &request) != nil {
		return request, &Error{kerr.InvalidRequest, fmt.Sprintf("the request is not valid JSON for %s", c)}
	}
	return request, nil
}

// Serve decodes the call in req, runs handle, and adds the result to resp. The caller must have checked OnCluster, and
// must put an error into resp.
func (c Call[Req, Resp]) Serve(
	req kmsg.Request, resp *kmsg.DescribeClusterResponse, handle func(Req) (Resp, error),
) error {
	request, err := c.Decode(req)
	if err != nil {
		return err
	}
	result, err := handle(request)
	if charged, isCharged := any(result).(Charged); isCharged {
		resp.ThrottleMillis = charged.ThrottleMs
	}
	if err != nil {
		return err
	}
	body, err := json.Marshal(result)
	if err != nil {
		return err
	}
	extension.TagCall.Set(&resp.UnknownTags, body)
	return nil
}
