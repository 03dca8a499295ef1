package rpc

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/internal/protocol/wire"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// peer returns a dialer for a scripted server. handle is called for each request and returns the bytes to send, or nil
// for none.
func peer(t *testing.T, handle func(h wire.RequestHeader, body []byte) []byte) DialFunc {
	t.Helper()
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	return func(context.Context, string, string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		wg.Go(func() {
			defer theirs.Close()
			r := bufio.NewReader(theirs)
			for {
				frame, err := wire.ReadFrame(r, wire.DefaultMaxFrame)
				if err != nil {
					return
				}
				h, body, err := wire.DecodeRequestHeader(frame.B, nil)
				if err != nil {
					return
				}
				if out := handle(h, body); out != nil {
					if _, err := theirs.Write(out); err != nil {
						return
					}
				}
			}
		})
		return ours, nil
	}
}

func respond(h wire.RequestHeader, resp kmsg.Response) []byte {
	return wire.AppendFrame(nil, func(b []byte) []byte {
		return resp.AppendTo(wire.AppendResponseHeader(b, h.Key, h.CorrelationID, resp.IsFlexible()))
	})
}

func apiVersions(version int16, code int16, keys ...kmsg.ApiVersionsResponseApiKey) *kmsg.ApiVersionsResponse {
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.Version, resp.ErrorCode, resp.ApiKeys = version, code, keys
	return resp
}

// Dial picks the highest common version, and falls back if its ApiVersions version is unsupported.
func TestDialNegotiates(t *testing.T) {
	t.Parallel()
	var requested []int16
	dial := peer(t, func(h wire.RequestHeader, body []byte) []byte {
		switch {
		case h.Key == wire.KeyApiVersions && h.Version > 2:
			requested = append(requested, h.Version)
			return respond(h, apiVersions(0, 35, kmsg.ApiVersionsResponseApiKey{ApiKey: 18, MaxVersion: 2}))
		case h.Key == wire.KeyApiVersions:
			requested = append(requested, h.Version)
			return respond(h, apiVersions(h.Version, 0,
				kmsg.ApiVersionsResponseApiKey{ApiKey: 3, MinVersion: 1, MaxVersion: 8},
				kmsg.ApiVersionsResponseApiKey{ApiKey: 1, MinVersion: 19, MaxVersion: 20}))
		default:
			resp := kmsg.NewPtrMetadataResponse()
			resp.Version = h.Version
			resp.ControllerID = int32(h.Version)
			return respond(h, resp)
		}
	})
	ctx := t.Context()
	c, err := Dial(ctx, dial, "peer", DialOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if len(requested) != 2 || requested[0] != 5 || requested[1] != 2 {
		t.Fatalf("ApiVersions was sent in versions %v", requested)
	}
	resp, err := c.Request(ctx, kmsg.NewPtrMetadataRequest())
	if err != nil || resp.(*kmsg.MetadataResponse).ControllerID != 8 {
		t.Fatalf("%+v, %v", resp, err)
	}
	var none *UnsupportedVersionError
	for _, req := range []kmsg.Request{kmsg.NewPtrFetchRequest(), kmsg.NewPtrHeartbeatRequest()} {
		if _, err := c.Request(ctx, req); !errors.As(err, &none) {
			t.Fatalf("got %v", err)
		}
	}
	if _, err := c.RequestVersion(ctx, kmsg.NewPtrMetadataRequest(), 9); !errors.As(err, &none) || none.Want != 9 {
		t.Fatalf("got %v", err)
	}
}

// withVersions advertises only Metadata in ApiVersions and passes other requests to next.
func withVersions(next func(h wire.RequestHeader, body []byte) []byte) func(wire.RequestHeader, []byte) []byte {
	return func(h wire.RequestHeader, body []byte) []byte {
		if h.Key == wire.KeyApiVersions {
			return respond(h, apiVersions(h.Version, 0, kmsg.ApiVersionsResponseApiKey{ApiKey: 3, MaxVersion: 12}))
		}
		return next(h, body)
	}
}

// Concurrent requests each get their own response.
func TestConnPipelines(t *testing.T) {
	t.Parallel()
	dial := peer(t, withVersions(func(h wire.RequestHeader, body []byte) []byte {
		req := kmsg.NewPtrMetadataRequest()
		req.Version = h.Version
		if err := req.ReadFrom(body); err != nil {
			return nil
		}
		resp := kmsg.NewPtrMetadataResponse()
		resp.Version = h.Version
		resp.ClusterID = req.Topics[0].Topic
		return respond(h, resp)
	}))
	c, err := Dial(t.Context(), dial, "peer", DialOptions{ClientID: "me"})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var wg sync.WaitGroup
	for i := range 50 {
		wg.Go(func() {
			name := string(rune('a' + i))
			req := kmsg.NewPtrMetadataRequest()
			req.Topics = []kmsg.MetadataRequestTopic{{Topic: &name}}
			resp, err := c.Request(t.Context(), req)
			if err != nil || *resp.(*kmsg.MetadataResponse).ClusterID != name {
				t.Errorf("%q: %+v, %v", name, resp, err)
			}
		})
	}
	wg.Wait()
}

// A canceled request does not affect the connection. Its late response is discarded.
func TestConnSurvivesALateResponse(t *testing.T) {
	t.Parallel()
	held := make(chan struct{})
	n := int32(0)
	dial := peer(t, withVersions(func(h wire.RequestHeader, body []byte) []byte {
		n++
		if n == 1 {
			<-held
		}
		resp := kmsg.NewPtrMetadataResponse()
		resp.Version, resp.ControllerID = h.Version, n
		return respond(h, resp)
	}))
	c, err := Dial(t.Context(), dial, "peer", DialOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithCancel(t.Context())
	time.AfterFunc(10*time.Millisecond, cancel)
	if _, err := c.Request(ctx, kmsg.NewPtrMetadataRequest()); !errors.Is(err, context.Canceled) {
		t.Fatalf("got %v", err)
	}
	close(held)
	resp, err := c.Request(t.Context(), kmsg.NewPtrMetadataRequest())
	if err != nil || resp.(*kmsg.MetadataResponse).ControllerID != 2 {
		t.Fatalf("%+v, %v", resp, err)
	}
}

// A malformed response fails pending requests and closes the connection.
func TestConnClosesOnMalformedResponse(t *testing.T) {
	t.Parallel()
	for name, handle := range map[string]func(h wire.RequestHeader) []byte{
		"other correlation id": func(h wire.RequestHeader) []byte {
			h.CorrelationID++
			return respond(h, kmsg.NewPtrMetadataResponse())
		},
		"two gigabytes": func(wire.RequestHeader) []byte { return []byte{0x7f, 0xff, 0xff, 0xff} },
		"negative size": func(wire.RequestHeader) []byte { return []byte{0xff, 0xff, 0xff, 0xff} },
		"body cut short": func(h wire.RequestHeader) []byte {
			return binary.BigEndian.AppendUint32([]byte{0, 0, 0, 4}, uint32(h.CorrelationID))
		},
		"unasked for": func(h wire.RequestHeader) []byte {
			resp := kmsg.NewPtrMetadataResponse()
			resp.Version = h.Version
			h.CorrelationID += 7
			return respond(h, resp)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, err := Dial(t.Context(), peer(t,
				withVersions(func(h wire.RequestHeader, _ []byte) []byte { return handle(h) })), "peer", DialOptions{})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			if _, err := c.Request(t.Context(), kmsg.NewPtrMetadataRequest()); err == nil {
				t.Fatal("no error")
			}
			<-c.Done()
		})
	}
}

// Close fails pending requests with ErrConnClosed and leaks no goroutine.
func TestConnClose(t *testing.T) {
	t.Parallel()
	arrived := make(chan struct{})
	c, err := Dial(t.Context(), peer(t, withVersions(func(wire.RequestHeader, []byte) []byte {
		close(arrived)
		return nil
	})), "peer", DialOptions{})
	if err != nil {
		t.Fatal(err)
	}
	go func() { <-arrived; c.Close() }()
	if _, err := c.Request(t.Context(), kmsg.NewPtrMetadataRequest()); !errors.Is(err, ErrConnClosed) {
		t.Fatalf("got %v", err)
	}
	c.Close()
	if _, err := c.Request(t.Context(), kmsg.NewPtrMetadataRequest()); !errors.Is(err, ErrConnClosed) {
		t.Fatalf("got %v", err)
	}
}

// If the peer stops reading, a request fails at its deadline and the partial write closes the connection.
func TestConnClosesOnWriteTimeout(t *testing.T) {
	t.Parallel()
	gate := make(chan struct{})
	heartbeat := kmsg.NewApiVersionsResponseApiKey()
	heartbeat.ApiKey = int16(kmsg.Heartbeat)
	dial := peer(t, func(h wire.RequestHeader, _ []byte) []byte {
		if h.Key == wire.KeyApiVersions {
			return respond(h, apiVersions(h.Version, 0, heartbeat))
		}
		<-gate // writes to the pipe block while the peer is not reading
		return nil
	})
	c, err := Dial(t.Context(), dial, "peer:1", DialOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	defer close(gate)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	for tries := 0; ; tries++ { // the first request stalls the peer; an expired one is not sent
		failed := make(chan error, 1)
		go func() {
			_, err := c.Request(ctx, kmsg.NewPtrHeartbeatRequest())
			failed <- err
		}()
		select {
		case err := <-failed:
			if err == nil {
				t.Error("a request got a response")
			}
		case <-time.After(5 * time.Second):
			t.Fatal("a request outlived its context")
		}
		select {
		case <-c.Done():
			return
		default:
		}
		if tries == 100 {
			t.Fatal("the connection lives on")
		}
		ctx, cancel = context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
	}
}

// RequestInto reuses and grows the caller's buffer. Other requests do not touch it.
func TestRequestIntoReusesBuffer(t *testing.T) {
	t.Parallel()
	ids := make(chan string, 1)
	c, err := Dial(t.Context(), peer(t, withVersions(func(h wire.RequestHeader, _ []byte) []byte {
		return respond(h, &kmsg.MetadataResponse{Version: h.Version, ClusterID: new(<-ids)})
	})), "peer", DialOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ask := func(id string, recvBuf *[]byte) {
		t.Helper()
		ids <- id
		if resp, err := c.RequestInto(t.Context(), kmsg.NewPtrMetadataRequest(), recvBuf); err != nil ||
			*resp.(*kmsg.MetadataResponse).ClusterID != id {
			t.Fatalf("%+v, %v", resp, err)
		}
	}
	var recvBuf []byte
	ask("small", &recvBuf)
	ask(strings.Repeat("large", 1000), &recvBuf)
	grown := recvBuf
	ask("again", &recvBuf)
	ask("other", nil)
	if !strings.Contains(string(grown), "again") {
		t.Errorf("the buffer holds %q", grown[:30])
	}
}
