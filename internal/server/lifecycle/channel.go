package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/rpc"
)

// Controller is a configured controller address.
type Controller struct {
	ID   int32 // -1 when only the address is known (bootstrap servers)
	Addr string
}

// channelRetry is the delay between attempts, cut short if the leader changes.
const channelRetry = 20 * time.Millisecond

// ErrNoController means that no active controller responded in time.
var ErrNoController = errors.New("timed out waiting for an active controller")

// ErrStopped accompanies ErrNoController if the wait has ended early, because this broker was stopped.
var ErrStopped = errors.New("the broker is stopping")

// connectTimeout limits one connection attempt. It is the default of socket.connection.setup.timeout.ms.
const connectTimeout = 10 * time.Second

// channel sends requests to the active controller. It discovers the controller, keeps one connection to it, and retries
// after a disconnect or NOT_CONTROLLER. It is safe for concurrent use.
type channel struct {
	link   *rpc.Link
	target func() (addr string, changed <-chan struct{}) // quorum leader known to the observer
	logger *slog.Logger
	denied DenialLog

	life context.Context // ends when the channel is closed
	end  context.CancelFunc
}

func newChannel(
	nodeID int32, dialer rpc.Dialer, target func() (string, <-chan struct{}), logger *slog.Logger,
) *channel {
	link := rpc.NewLink(rpc.LinkOptions{
		Dialer:         dialer,
		Dial:           rpc.DialOptions{ClientID: fmt.Sprint("broker-", nodeID)},
		ConnectTimeout: connectTimeout,
		// A lost connection fails one attempt, so that the next waits for channelRetry or for a new leader.
		KeepFailed: true,
		// A forwarded request has its client's context, which closing the channel does not end.
		CloseCancelsDial: true,
	})
	c := &channel{link: link, target: target, logger: logger}
	c.life, c.end = context.WithCancel(context.Background())
	return c
}

// Do retries req until the active controller responds, ctx is done or the channel is closed. The response may have any
// error code except NOT_CONTROLLER.
func (c *channel) Do(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	return c.doUntil(ctx, nil, func() kmsg.Request { return req })
}

// doUntil is like Do, but calls request for each attempt, and starts no further one once abandoned is closed.
func (c *channel) doUntil(
	ctx context.Context, abandoned <-chan struct{}, request func() kmsg.Request,
) (kmsg.Response, error) {
	var last error
	for {
		_, changed := c.target()
		resp, err := c.try(ctx, request())
		if err == nil {
			return resp, nil
		}
		last = err
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", ErrNoController, last)
		case <-abandoned:
			return nil, fmt.Errorf("%w: %w", ErrNoController, last)
		case <-c.life.Done():
			return nil, fmt.Errorf("%w: %w", ErrNoController, ErrStopped)
		case <-changed:
		case <-time.After(channelRetry):
		}
	}
}

var (
	errNotController     = errors.New("that controller is not active")
	errControllerUnknown = errors.New("the active controller is not known yet")
)

// try sends req once. It gives up when another controller becomes the leader: an unreachable former leader must not
// hold up this request, or the heartbeats that wait for the same connection.
func (c *channel) try(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	first, changed := c.target()
	if first == "" {
		return nil, errControllerUnknown
	}
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		defer cancel()
		for addr := first; addr == first || addr == ""; addr, changed = c.target() {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	})
	conn, err := c.link.ConnectResolving(ctx, c.controllerAddress)
	if err != nil {
		return nil, err
	}
	resp, err := conn.Request(ctx, req)
	if err != nil {
		// Keep the shared connection if only this caller canceled: closing it would make other in-flight requests
		// execute twice. A timeout does indicate a dead connection.
		if !errors.Is(err, context.Canceled) {
			c.link.Drop(conn)
		}
		return nil, err
	}
	c.denied.Check(c.logger, first, resp)
	if topLevelError(resp) == kerr.NotController.Code {
		c.link.Drop(conn)
		return nil, errNotController
	}
	return resp, nil
}

// controllerAddress returns the address of the active controller.
func (c *channel) controllerAddress() (string, error) {
	addr, _ := c.target()
	if addr == "" {
		return "", errControllerUnknown
	}
	return addr, nil
}

func (c *channel) close() {
	c.end()
	c.link.Close()
}

// topLevelError returns a controller response's top-level error code, or 0 if it has none.
func topLevelError(resp kmsg.Response) int16 {
	switch resp := resp.(type) {
	case *kmsg.BrokerRegistrationResponse:
		return resp.ErrorCode
	case *kmsg.BrokerHeartbeatResponse:
		return resp.ErrorCode
	case *kmsg.AllocateProducerIDsResponse:
		return resp.ErrorCode
	case *kmsg.AlterPartitionResponse:
		return resp.ErrorCode
	case *kmsg.AssignReplicasToDirsResponse:
		return resp.ErrorCode
	case *kmsg.DescribeClusterResponse:
		return resp.ErrorCode
	case *kmsg.EnvelopeResponse:
		return resp.ErrorCode
	case *kmsg.CreateTopicsResponse:
		if len(resp.Topics) == 1 {
			return resp.Topics[0].ErrorCode
		}
	}
	return 0
}
