package network

import (
	"errors"
	"io"
	"math"
	"net"
	"reflect"
	"runtime"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
)

// For every API and version, the worst-case request decodes to no more memory than it is charged.
func TestCostCoversDecodedSize(t *testing.T) {
	if underRace {
		t.Skip("allocations are larger under the race detector")
	}
	worst, worstName := 0.0, ""
	for _, api := range wire.APIs() {
		for v := api.Min; v <= api.Max; v++ {
			if !api.Supports(v) {
				continue
			}
			for name, body := range floods(t, api, v) {
				cost, err := decodeCost(api.Key, len(body), DefaultRequestMemory)
				if err != nil {
					t.Fatal(err)
				}
				made := decodedBytes(t, api.Key, v, body)
				if ratio := float64(made) / float64(len(body)); ratio > worst {
					worst, worstName = ratio, api.Name+" "+name
				}
				if made+int64(len(body)) > cost {
					t.Errorf("%s %d, %s: %d bytes make %d, the budget takes %d", api.Name, v, name, len(body), made,
						cost)
				}
			}
		}
	}
	t.Logf("worst: %.1f bytes for each byte, %s", worst, worstName)
}

// floods returns a request body for each top-level array, filled with minimal elements, and one full of tagged fields.
func floods(t *testing.T, api wire.API, version int16) map[string][]byte {
	t.Helper()
	out := map[string][]byte{}
	n := 1_500
	if api.Key == wire.KeyProduce {
		n = 400
	}
	fresh := func() kmsg.Request {
		req := kmsg.RequestForKey(api.Key)
		req.SetVersion(version)
		return req
	}
	bare := len(fresh().AppendTo(nil))
	shape := reflect.TypeOf(fresh()).Elem()
	for i := range shape.NumField() {
		if shape.Field(i).Type.Kind() != reflect.Slice {
			continue
		}
		req := fresh()
		field := reflect.ValueOf(req).Elem().Field(i)
		field.Set(reflect.MakeSlice(field.Type(), n, n))
		if body := req.AppendTo(nil); len(body) > bare+n/2 {
			out["array "+shape.Field(i).Name] = body
		}
		elem := shape.Field(i).Type.Elem()
		if elem.Kind() != reflect.Struct {
			continue
		}
		if api.Flexible(version) && api.Key != keySyncGroup {
			for k := range n {
				setTag(field.Index(k), 100)
			}
			if body := req.AppendTo(nil); len(body) > bare+n/2 {
				out["tagged "+shape.Field(i).Name] = body
			}
		}
		for j := range elem.NumField() {
			if elem.Field(j).Type.Kind() != reflect.Slice {
				continue
			}
			req := fresh()
			field := reflect.ValueOf(req).Elem().Field(i)
			field.Set(reflect.MakeSlice(field.Type(), 1, 1))
			inner := field.Index(0).Field(j)
			inner.Set(reflect.MakeSlice(inner.Type(), n, n))
			if body := req.AppendTo(nil); len(body) > bare+n/2 {
				out["array "+shape.Field(i).Name+"."+elem.Field(j).Name] = body
			}
		}
	}
	if api.Flexible(version) && api.Key != keySyncGroup {
		req := fresh()
		for tag := range uint32(3_500) {
			setTag(reflect.ValueOf(req).Elem(), tag+100)
		}
		out["tags"] = req.AppendTo(nil)
	}
	return out
}

func setTag(message reflect.Value, tag uint32) {
	message.FieldByName("UnknownTags").Addr().Interface().(*kmsg.Tags).Set(tag, nil)
}

// decodedBytes measures the memory allocated by decoding a body.
func decodedBytes(t *testing.T, key, version int16, body []byte) int64 {
	t.Helper()
	least := int64(math.MaxInt64)
	for range 3 { // take the minimum: other goroutines allocate too
		c := &conn{}
		r := &Request{Key: key, Version: version}
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := c.decode(r, body)
		runtime.ReadMemStats(&after)
		if err != nil {
			t.Fatalf("%s %d: %v", kmsg.NameForKey(key), version, err)
		}
		least = min(least, int64(after.TotalAlloc-before.TotalAlloc))
	}
	return least
}

// A body that could decode to more than the budget is rejected before it is read. A Produce request of the same size is
// accepted.
func TestTooCostlyIsRejected(t *testing.T) {
	t.Parallel()
	var costly *TooCostlyError
	if _, err := decodeCost(3, 20<<20, DefaultRequestMemory); !errors.As(err, &costly) {
		t.Fatalf("got %v", err)
	}
	if _, err := decodeCost(wire.KeyProduce, wire.DefaultMaxFrame, DefaultRequestMemory); err != nil {
		t.Fatal(err)
	}
}

func TestATelemetryPushOfTheDefaultLimitIsAdmitted(t *testing.T) {
	t.Parallel()
	if _, err := decodeCost(int16(kmsg.PushTelemetry), 1<<20+100, DefaultRequestMemory); err != nil {
		t.Error(err)
	}
}

// Unread responses use bounded memory: a client that does not read is disconnected when others are waiting.
func TestUnreadResponsesAreBounded(t *testing.T) {
	t.Parallel()
	const size = 16 << 20 // larger than the socket buffers
	const nameSize = 16 << 10
	topics := slices.Repeat([]kmsg.MetadataResponseTopic{{Topic: new(string(make([]byte, nameSize)))}}, size/nameSize)
	s, addr := start(t, Options{Requests: RequestLimits{RequestMemory: 64 << 20}, Handlers: []Handler{metadataHandler(func(r *Request) Response {
		resp := r.Msg.ResponseKind().(*kmsg.MetadataResponse)
		resp.Topics = topics
		return Reply(resp)
	})}})
	var deaf []*rawClient
	for range 2 {
		c := dialRaw(t, addr)
		if err := c.Conn.(*net.TCPConn).SetReadBuffer(4096); err != nil {
			t.Fatal(err)
		}
		c.send(frame(metadataRequest(), 1))
		deaf = append(deaf, c)
	}
	waitFor(t, "the memory for answers to be taken", func() bool { return s.traffic.clients.sending.Used() >= size })
	if used := s.traffic.clients.sending.Used(); used >= 2*size {
		t.Errorf("%d bytes are taken", used)
	}
	c := dialRaw(t, addr)
	req := metadataRequest()
	req.Version = 12
	c.send(frame(req, 2))
	if n, err := io.CopyN(io.Discard, c.r, size); err != nil {
		t.Errorf("the one who reads got %d bytes: %v", n, err)
	}
	for _, c := range deaf {
		c.Close()
	}
	waitFor(t, "the memory to be given back", func() bool { return s.traffic.clients.sending.Used() == 0 })
}

// A raft request with the largest metadata batch (8 MB) is admitted under any memory setting, and its charge covers its
// decoded size.
func TestQuorumPeerIsNeverTooCostly(t *testing.T) {
	if cost, err := decodeCost(wire.KeyQuorumPeer, 9<<20, DefaultRequestMemory); err != nil ||
		cost > DefaultRequestMemory/2 {
		t.Errorf("9 MB: %d, %v", cost, err)
	}
	if _, err := decodeCost(wire.KeyQuorumPeer, 9<<20, 1<<20); err != nil {
		t.Errorf("9 MB of little memory: %v", err)
	}
	if underRace {
		t.Skip("allocations are larger under the race detector")
	}
	body := (&extension.QuorumPeerRequest{Messages: make([][]byte, extension.MaxQuorumPeerMessages)}).AppendTo(nil)
	cost, err := decodeCost(wire.KeyQuorumPeer, len(body), DefaultRequestMemory)
	if err != nil {
		t.Fatal(err)
	}
	if made := decodedBytes(t, wire.KeyQuorumPeer, 0, body); made+int64(len(body)) > cost {
		t.Errorf("%d bytes make %d, the budget takes %d", len(body), made, cost)
	}
}
