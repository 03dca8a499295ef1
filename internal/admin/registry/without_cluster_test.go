package registry_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/registry"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/test/harness"
)

// memoryLog is a registry.Log for one goroutine.
type memoryLog struct{ records []extension.SchemaRecord }

func (l *memoryLog) Read(_ context.Context, from extension.SchemaLogPosition) (extension.SchemaLogPage, error) {
	return extension.SchemaLogPage{Records: l.records[from.Offset:], Next: extension.SchemaLogPosition{Offset: int64(len(l.records))}}, nil
}

func (l *memoryLog) Append(_ context.Context, request extension.SchemaLogAppend) (bool, error) {
	l.records = append(l.records, request.Records...)
	return true, nil
}

func (l *memoryLog) Losses() int64 { return 0 }

// broker is a registry without a cluster.
type broker struct {
	*registry.Registry
	requests int
}

func newBroker(log *memoryLog) *broker {
	logger := slog.New(slog.DiscardHandler)
	return &broker{Registry: registry.New(registry.Options{Log: log, Authorizer: security.AllowAll{}, Now: time.Now, Logger: logger})}
}

// send sends a request from the host 10.0.0.host, and returns the status and the response, separated by a space.
func (b *broker) send(host byte, request, body string) string {
	method, target, _ := strings.Cut(request, " ")
	client := security.RequestContext{Principal: security.Anonymous, ClientAddr: net.IPv4(10, 0, 0, host)}
	resp := b.Serve(context.Background(), client, extension.RegistryRequest{Method: method, Target: target, Body: []byte(body)})
	return fmt.Sprintf("%d %.300s", resp.Status, resp.Body)
}

func (b *broker) RoundTrip(r *http.Request) (*http.Response, error) {
	b.requests++
	resp := b.Serve(r.Context(), security.RequestContext{}, extension.RegistryRequest{Method: r.Method, Target: r.URL.RequestURI()})
	return &http.Response{StatusCode: resp.Status, Body: io.NopCloser(bytes.NewReader(resp.Body))}, nil
}

func TestOneClientCannotFillTheRegistryForAnother(t *testing.T) {
	t.Parallel()
	// In real time, a busy machine with the race detector would not load 60 MB of schemas within the timeout of a request.
	synctest.Test(t, testOneClientCannotFillTheRegistryForAnother)
}

func testOneClientCannotFillTheRegistryForAnother(t *testing.T) {
	const greedy, modest = 1, 2
	log := new(memoryLog)
	first := newBroker(log)
	fill := func(request, body string) {
		for i := range 1000 {
			if got := first.send(greedy, fmt.Sprintf(request, i), body); !strings.HasPrefix(got, "200 ") {
				harness.Contains(t, got, "42205", "no more room for 10.0.0.1")
				return
			}
		}
		t.Fatalf("%s was accepted 1,000 times, want the client's share to be used up", request)
	}
	fill("POST /subjects/large-%d/versions", bodyOf(withDoc(strings.Repeat("x", 400_000))))
	fill("PUT /config/level-%d", `{"compatibility":"NONE"}`)

	// Another broker knows the owners only from the log. A soft deletion frees nothing, whoever asks for it.
	second := newBroker(log)
	harness.Contains(t, second.send(modest, "DELETE /subjects/large-0/versions/1", ""), "200 ")
	harness.Contains(t, second.send(greedy, "POST /subjects/one-more/versions", bodyOf(withDoc(strings.Repeat("x", 5000)))), "no more room")
	harness.Contains(t, second.send(modest, "POST /subjects/orders-value/versions", bodyOf(withDoc(strings.Repeat("x", 5000)))), "200 ")
	if usage := second.Usage(); usage.LargestUser != "10.0.0.1" || usage.LargestUse < usage.Limit*8/10 {
		t.Errorf("got %+v, want 10.0.0.1 to hold over 80%% of the limit", usage)
	}
	harness.Contains(t, second.send(greedy, "DELETE /subjects/large-0/versions/1?permanent=true", ""), "200 ")
	harness.Contains(t, second.send(greedy, "POST /subjects/one-more/versions", bodyOf(`"int"`)), "200 ")
}

// turns notes whether each turn was an expensive one.
type turns []bool

func (t *turns) Begin(expensive bool) error { *t = append(*t, expensive); return nil }
func (t *turns) Check() error               { return nil }
func (t *turns) End()                       {}

func TestIDValidationDecompressesInTheClientsTurns(t *testing.T) {
	t.Parallel()
	b := newBroker(new(memoryLog))
	harness.Contains(t, b.send(1, "POST /subjects/orders-value/versions", bodyOf(`"bytes"`)), `{"id":1,`)
	for records, want := range map[int]turns{1: {false}, 8: {false, true}} {
		builder := record.NewBuilder(record.BuilderOptions{Codec: record.Zstd})
		for range records {
			if err := builder.Append(0, nil, withID(1, strings.Repeat("x", 1<<20)), nil); err != nil {
				t.Fatal(err)
			}
		}
		var got turns
		_, err := b.CheckRecords(t.Context(), "orders", []string{"key", "value"}, builder.Bytes(), &got)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%d MiB: got the turns %v and %v, want %v, where true is an expensive turn", records, got, err, want)
		}
	}
}

func TestBinaryKeysThatStartLikeIDsCostFewLookups(t *testing.T) {
	t.Parallel()
	b := newBroker(new(memoryLog))
	harness.Contains(t, b.send(1, "POST /subjects/old-value/versions", bodyOf(`"int"`)), `{"id":1,`)
	harness.Contains(t, b.send(1, "DELETE /subjects/old-value", ""), "200 ")
	client, err := payload.NewRegistry(payload.RegistryOptions{BuiltIn: b})
	if err != nil {
		t.Fatal(err)
	}
	decoder := &payload.Decoder{Registry: client}
	for i := range uint64(5000) {
		key := binary.BigEndian.AppendUint64(nil, (i+1)<<40)
		if _, err := decoder.JSON(t.Context(), payload.Key, key, nil); !errors.Is(err, payload.ErrNoSchema) {
			t.Fatalf("the key %x: got %v, want it to have no schema", key, err)
		}
	}
	if b.requests > 200 {
		t.Errorf("5,000 keys have cost %d requests, want at most 200", b.requests)
	}
	harness.Contains(t, b.send(1, "POST /subjects/new-value/versions", bodyOf(`"long"`)), `{"id":2,`)
	for _, id := range []int{1, 2} {
		if decoded, err := decoder.JSON(t.Context(), payload.Value, withID(id, "\x02"), nil); string(decoded.JSON) != "1" {
			t.Errorf("the schema %d has decoded %s with %v, want 1", id, decoded.JSON, err)
		}
	}
}

// The registry and the record tools have different parsers.
func TestTheRecordToolsDecodeWhateverTheRegistryAccepts(t *testing.T) {
	t.Parallel()
	b := newBroker(new(memoryLog))
	client, err := payload.NewRegistry(payload.RegistryOptions{BuiltIn: b})
	if err != nil {
		t.Fatal(err)
	}
	avro := func(attributes, typ string) string {
		return bodyOf(`{"type":"record","name":"A",` + attributes + `"fields":[{"name":"a","type":` + typ + `}]}`)
	}
	for i, c := range []struct{ body, data, want string }{
		{avro(`"namespace":null,`, `"int"`), "\x02", `{"a":1}`},
		{avro(`"namespace":7,"doc":[],`, `"int"`), "\x02", `{"a":1}`},
		{avro(`"namespace":"shop-db",`, `{"type":"int","logicalType":7}`), "\x02", `{"a":1}`},
		{avro("", `{"type":"int","precision":"high","scale":null}`), "\x02", `{"a":1}`},
		{avro("", `{"type":"int","size":"large","items":3,"fields":"none","symbols":{},"values":1,"name":5}`), "\x02", `{"a":1}`},
		{avro("", `{"type":"bytes","logicalType":"decimal","precision":1,"scale":5}`), "\x02a", `{"a":"YQ=="}`},
		{avro("", `{"type":"error","name":"É","fields":[]}`), "", `{"a":{}}`},
		{avro("", `["null",{"type":"A"}]`), "\x00", `{"a":null}`},
		{avro("", `{"type":"enum","name":"E","symbols":["X"],"default":7}`), "\x00", `{"a":"X"}`},
		{bodyOf(`syntax = "proto3"; message A { int32 a = 1 [(unknown) = 1]; }`, `"schemaType":"PROTOBUF"`), "\x00\x08\x01", `{"a":1}`},
	} {
		harness.Contains(t, b.send(1, fmt.Sprintf("POST /subjects/s%d/versions", i), c.body), fmt.Sprintf(`{"id":%d,`, i+1))
		decoded, err := (&payload.Decoder{Registry: client}).JSON(t.Context(), payload.Value, withID(i+1, c.data), nil)
		if string(decoded.JSON) != c.want {
			t.Errorf("%s: got %s and %v, want %s", c.body, decoded.JSON, err, c.want)
		}
	}
}
