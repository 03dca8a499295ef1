package harness

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
)

// maxResponseBytes keeps a corrupt size prefix from exhausting the memory of the test.
const maxResponseBytes = 1 << 28

// Conn is a raw protocol client. It sends exactly the requests that it is given, in the version set in each. It does
// not negotiate versions, retry, or honour throttle times. Several requests may be sent before their responses are
// received, and malformed bytes can be written through the embedded connection. It is not safe for concurrent use.
//
// Tests that want the highest version that the server supports use [Connect] instead.
type Conn struct {
	net.Conn
	ClientID string

	correlationID int32 // of the latest request
}

// Dial connects to addr. The timeout covers the whole life of the connection; SetDeadline extends it.
func Dial(addr, clientID string, timeout time.Duration) (*Conn, error) {
	conn, err := net.DialTimeout("tcp", addr, timeout)
	if err != nil {
		return nil, err
	}
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		conn.Close()
		return nil, err
	}
	return &Conn{Conn: conn, ClientID: clientID}, nil
}

// MustDial is like [Dial], but fails the test on an error and closes the connection when the test ends.
func MustDial(t testing.TB, addr, clientID string, timeout time.Duration) *Conn {
	t.Helper()
	conn, err := Dial(addr, clientID, timeout)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return conn
}

// Request sends req and returns its response. No other request may be outstanding.
func (c *Conn) Request(req kmsg.Request) (kmsg.Response, error) {
	correlationID, err := c.Send(req)
	if err != nil {
		return nil, err
	}
	return c.Receive(req, correlationID)
}

// Send writes req and returns its correlation ID. The IDs of a connection count from 1.
func (c *Conn) Send(req kmsg.Request) (correlationID int32, err error) {
	c.correlationID++
	_, err = c.Write(wire.AppendFrame(nil, func(b []byte) []byte {
		b = wire.AppendRequestHeader(b, req.Key(), req.GetVersion(), c.correlationID, &c.ClientID, req.IsFlexible())
		return req.AppendTo(b)
	}))
	return c.correlationID, err
}

// Receive reads the next response, which must belong to req and have the given correlation ID.
func (c *Conn) Receive(req kmsg.Request, correlationID int32) (kmsg.Response, error) {
	frame, err := c.ReadFrame()
	if err != nil {
		return nil, err
	}
	resp, _, err := DecodeResponse(req, correlationID, frame)
	return resp, err
}

// ReadFrame reads the next response, without its size prefix. It returns the errors of the connection unwrapped.
func (c *Conn) ReadFrame() ([]byte, error) {
	var prefix [wire.FrameSizeBytes]byte
	if _, err := io.ReadFull(c.Conn, prefix[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(prefix[:])
	if size > maxResponseBytes {
		return nil, fmt.Errorf("the response has %d bytes, want at most %d", size, maxResponseBytes)
	}
	frame := make([]byte, size)
	_, err := io.ReadFull(c.Conn, frame)
	return frame, err
}

// DecodeResponse decodes a frame from [Conn.ReadFrame] as the response to req. body is the frame without its header.
func DecodeResponse(req kmsg.Request, correlationID int32, frame []byte) (resp kmsg.Response, body []byte, err error) {
	got, body, err := wire.DecodeResponseHeader(frame, req.Key(), req.IsFlexible())
	if err != nil {
		return nil, nil, fmt.Errorf("decoding the response header: %w", err)
	}
	if got != correlationID {
		return nil, nil, fmt.Errorf("the response has correlation ID %d, want %d", got, correlationID)
	}
	resp = req.ResponseKind()
	if err := resp.ReadFrom(body); err != nil {
		return nil, nil, fmt.Errorf("decoding the response %x: %w", body, err)
	}
	return resp, body, nil
}
