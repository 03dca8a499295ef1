package rpc

import (
	"errors"
	"runtime"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
)

// dialListing connects to a peer that responds to ListGroups with groups.
func dialListing(t *testing.T, memory *ResponseMemory, groups []kmsg.ListGroupsResponseGroup) *Conn {
	const version = 4
	body := (&kmsg.ListGroupsResponse{Version: version, Groups: groups}).AppendTo(nil)
	dial := peer(t, func(h wire.RequestHeader, _ []byte) []byte {
		if h.Key == wire.KeyApiVersions {
			listGroups := kmsg.ApiVersionsResponseApiKey{ApiKey: kmsg.ListGroups.Int16(), MaxVersion: version}
			return respond(h, apiVersions(h.Version, 0, listGroups))
		}
		return wire.AppendFrame(nil, func(b []byte) []byte {
			return append(wire.AppendResponseHeader(b, h.Key, h.CorrelationID, true), body...)
		})
	})
	conn, err := Dial(t.Context(), dial, "source", DialOptions{Memory: memory})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	return conn
}

func TestACraftedResponseIsRejectedBeforeItIsDecoded(t *testing.T) {
	const limit = 16 << 20
	var crafted kmsg.ListGroupsResponseGroup
	crafted.UnknownTags.Set(100, nil)
	// 1 MB, which decodes to about 90 MB.
	conn := dialListing(t, NewResponseMemory(limit), slices.Repeat([]kmsg.ListGroupsResponseGroup{crafted}, 200_000))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := conn.Request(t.Context(), kmsg.NewPtrListGroupsRequest())
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; !errors.Is(err, ErrResponseTooLarge) || allocated > limit {
		t.Errorf("got %v after allocating %d bytes, want a rejection within %d", err, allocated, limit)
	}
}

func TestConnectionsShareTheirResponseMemoryUntilTheyAreClosed(t *testing.T) {
	memory := NewResponseMemory(3 << 20)
	large := slices.Repeat([]kmsg.ListGroupsResponseGroup{{Group: string(make([]byte, 16<<10))}}, 64) // 1 MB
	expect := func(when string, conn *Conn, want error) {
		t.Helper()
		if _, err := conn.Request(t.Context(), kmsg.NewPtrListGroupsRequest()); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", when, err, want)
		}
	}
	first := dialListing(t, memory, large)
	expect("the first response", first, nil)
	expect("the next response of that connection", first, nil)
	expect("beside that connection", dialListing(t, memory, large), ErrResponseTooLarge)
	first.Close()
	expect("after it is closed", dialListing(t, memory, large), nil)
}

func TestARequestWithTooLongAStringFailsAndLeavesTheConnectionUsable(t *testing.T) {
	conn := dialListing(t, NewResponseMemory(1<<20), nil)
	tooLong := &kmsg.ListGroupsRequest{StatesFilter: []string{string(make([]byte, 1<<15))}}
	if _, err := conn.Request(t.Context(), tooLong); !errors.Is(err, wire.ErrMalformed) {
		t.Errorf("got %v, want ErrMalformed", err)
	}
	if _, err := conn.Request(t.Context(), kmsg.NewPtrListGroupsRequest()); err != nil {
		t.Errorf("the next request got %v, want its response", err)
	}
}
