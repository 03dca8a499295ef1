//go:build interop

package differential

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/test/harness"
)

// responseTimeout bounds the wait for an expected response.
const responseTimeout = 4 * time.Second

// shortTimeout applies to requests that Kafka never responds to.
const shortTimeout = 600 * time.Millisecond

// timeout returns how long to wait for the response to a well-formed request.
func (s *side) timeout(req kmsg.Request) time.Duration {
	if s.name != "kafka" {
		return responseTimeout
	}
	switch req := req.(type) {
	case *kmsg.ProduceRequest:
		for _, t := range req.Topics {
			if contains(t.Partitions, func(p kmsg.ProduceRequestTopicPartition) bool { return p.Records == nil }) {
				return shortTimeout
			}
		}
	case *kmsg.AlterConfigsRequest:
		if namesTwice(req) {
			return shortTimeout
		}
	}
	return responseTimeout
}

// fate classifies an outcome, such as a response, a closed connection or a timeout.
type fate string

const (
	answered   fate = "answered"
	closed     fate = "connection closed"
	silent     fate = "silent"
	unreadable fate = "answered with bytes that its version has not"
)

// outcome is one server's result for one request.
type outcome struct {
	fate  fate
	resp  kmsg.Response
	frame []byte
	why   error
}

// side is a lane's client state for one server.
type side struct {
	name       string
	addr       string
	lane       string
	ids        *ids
	conns      map[string]*conn
	step       int   // the lane's current step
	partitions int   // partition count from the last settle
	tape       *tape // nil unless this is Kafka's side and it is recorded or replayed
}

func (s *side) replayed() bool { return s.tape != nil && s.tape.replayed }

// conn is a connection whose frames the lane encodes itself, because it also varies their headers.
type conn struct {
	harness.Conn
	next int32 // the latest correlation ID
}

// connection returns the named connection, opening it if needed.
func (s *side) connection(name string) (*conn, error) {
	if c := s.conns[name]; c != nil {
		return c, nil
	}
	c, err := net.DialTimeout("tcp", s.addr, responseTimeout)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", s.name, err)
	}
	s.conns[name] = &conn{Conn: harness.Conn{Conn: c}, next: 100}
	return s.conns[name], nil
}

func (s *side) hangUp(name string) {
	if c := s.conns[name]; c != nil {
		c.Close()
		delete(s.conns, name)
	}
}

// frame encodes a request whose symbols have been resolved.
func frame(req kmsg.Request, version int16, correlation int32, client *string) []byte {
	req.SetVersion(version)
	return wire.AppendFrame(nil, func(b []byte) []byte {
		b = wire.AppendRequestHeader(b, req.Key(), version, correlation, client, req.IsFlexible())
		return req.AppendTo(b)
	})
}

func (c *conn) closeWrite() error { return c.Conn.Conn.(*net.TCPConn).CloseWrite() }

// readFrame reads one response frame.
func (c *conn) readFrame(wait time.Duration) ([]byte, error) {
	_ = c.SetReadDeadline(time.Now().Add(wait))
	return c.ReadFrame()
}

// classify converts a response frame or read error to an outcome.
func classify(b []byte, err error, key, version int16, correlation int32) outcome {
	var timeout net.Error
	if errors.As(err, &timeout) && timeout.Timeout() {
		return outcome{fate: silent, why: err}
	}
	if err != nil {
		return outcome{fate: closed, why: err}
	}
	if len(b) >= 4 && int32(binary.BigEndian.Uint32(b)) != correlation {
		return outcome{
			fate: unreadable, frame: b,
			why: fmt.Errorf("answer to %d, not to %d", binary.BigEndian.Uint32(b), correlation),
		}
	}
	return decode(b, key, version)
}

func decode(b []byte, key, version int16) (o outcome) {
	defer func() { o.frame = b }()
	req := kmsg.RequestForKey(key)
	if req == nil {
		return outcome{fate: unreadable, why: fmt.Errorf("an answer to key %d: %x", key, b)}
	}
	req.SetVersion(version)
	resp := req.ResponseKind()
	flexible := req.IsFlexible()
	if key == wire.KeyApiVersions && (version < 0 || version > 5) {
		// The response to an unsupported version uses the v0 encoding.
		version, flexible = 0, false
	}
	_, body, err := wire.DecodeResponseHeader(b, key, flexible)
	if err != nil {
		return outcome{fate: unreadable, why: err}
	}
	resp.SetVersion(version)
	if err := resp.ReadFrom(body); err != nil {
		return outcome{fate: unreadable, why: fmt.Errorf("%w in %x", err, body)}
	}
	if again := resp.AppendTo(nil); !bytes.Equal(again, body) {
		return outcome{fate: unreadable, resp: resp, why: fmt.Errorf("laid out again %x is %x", body, again)}
	}
	return outcome{fate: answered, resp: resp}
}

// exchange sends a request and waits for the response.
func (s *side) exchange(
	connection string, req kmsg.Request, version int16, client *string, wait time.Duration,
) (o outcome) {
	if s.tape != nil {
		name := label(s.lane, connection, frame(req, version, 0, client))
		if s.replayed() {
			return s.tape.lookup(name, s.step, req.Key(), version)
		}
		defer func() { s.tape.store(name, s.step, o) }()
	}
	c, err := s.connection(connection)
	if err != nil {
		return outcome{fate: closed, why: err}
	}
	c.next++
	id := c.next
	_ = c.SetWriteDeadline(time.Now().Add(responseTimeout))
	if _, err := c.Write(frame(req, version, id, client)); err != nil {
		return outcome{fate: closed, why: err}
	}
	return s.await(connection, req.Key(), version, id, wait)
}

// await reads the response to an earlier request.
func (s *side) await(connection string, key, version int16, correlation int32, wait time.Duration) outcome {
	c := s.conns[connection]
	if c == nil {
		return outcome{fate: closed, why: net.ErrClosed}
	}
	b, err := c.readFrame(wait)
	return classify(b, err, key, version, correlation)
}

// probeID is the correlation ID of the probe that raw sends.
const probeID = int32(0x7072_6f62)

func probeFrame() []byte { return frame(kmsg.NewPtrApiVersionsRequest(), 0, probeID, nil) }

// raw sends bytes followed by a probe request. A response to only the probe shows that the bytes got no response.
func (s *side) raw(connection string, b []byte, key, version int16, correlation int32) (o outcome) {
	if s.tape != nil {
		name := label(s.lane, "raw", b)
		if s.replayed() {
			return s.tape.lookup(name, s.step, key, version)
		}
		defer func() { s.tape.store(name, s.step, o) }()
	}
	c, err := s.connection(connection)
	if err != nil {
		return outcome{fate: closed, why: err}
	}
	_ = c.SetWriteDeadline(time.Now().Add(responseTimeout))
	if _, err := c.Write(append(b[:len(b):len(b)], probeFrame()...)); err != nil {
		return outcome{fate: closed, why: err}
	}
	wait := responseTimeout
	if key == wire.KeyProduce && s.name == "kafka" {
		wait = shortTimeout // corruption can look like null records
	}
	first, err := c.readFrame(wait)
	if err == nil && len(first) >= 4 && int32(binary.BigEndian.Uint32(first)) == probeID {
		return outcome{fate: silent}
	}
	got := classify(first, err, key, version, correlation)
	if got.fate == answered || got.fate == unreadable {
		if second, err := c.readFrame(responseTimeout); err != nil || len(second) < 4 ||
			int32(binary.BigEndian.Uint32(second)) != probeID {
			return outcome{
				fate: fate("answered, and then the connection did not work"), resp: got.resp, frame: got.frame,
				why: err,
			}
		}
	}
	return got
}

// stub sends an incomplete frame, waits briefly, and half-closes the connection.
func (s *side) stub(connection string, b []byte, key, version int16, correlation int32) (o outcome) {
	if s.tape != nil {
		name := label(s.lane, "stub", b)
		if s.replayed() {
			return s.tape.lookup(name, s.step, key, version)
		}
		defer func() { s.tape.store(name, s.step, o) }()
	}
	c, err := s.connection(connection)
	if err != nil {
		return outcome{fate: closed, why: err}
	}
	defer s.hangUp(connection)
	if _, err := c.Write(b); err != nil {
		return outcome{fate: closed, why: err}
	}
	first, err := c.readFrame(150 * time.Millisecond)
	got := classify(first, err, key, version, correlation)
	if got.fate != silent {
		return got
	}
	_ = c.closeWrite()
	first, err = c.readFrame(responseTimeout)
	if got := classify(first, err, key, version, correlation); got.fate != closed {
		return outcome{fate: "silent, and then " + got.fate, resp: got.resp, frame: got.frame, why: got.why}
	}
	return got
}
