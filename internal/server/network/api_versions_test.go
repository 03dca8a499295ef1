package network

import (
	"bytes"
	"encoding/hex"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
)

const recordings = "../../../test/harness/reference/testdata/kafka-4.4.0/api/"

// recorded returns a response recorded from Apache Kafka 4.4.0, starting at its correlation id.
func recorded(t *testing.T, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(recordings + name + ".hex")
	if err != nil {
		t.Fatal(err)
	}
	b, err := hex.DecodeString(strings.Join(strings.Fields(string(text)), ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// everything registers a handler for every API that Kafka serves on the recorded node.
func everything() []Handler {
	var hs []Handler
	for _, a := range wire.APIs() {
		if !slices.Contains([]int16{wire.KeyApiVersions, keySaslHandshake, keySaslAuthenticate, 71, 72}, a.Key) {
			hs = append(hs, Handler{Key: a.Key, Scopes: a.Scopes, Handle: func(*Request) Response { return NoReply() }})
		}
	}
	return hs
}

func recordedFeatures(t *testing.T) Features {
	t.Helper()
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.Version = 4
	if err := resp.ReadFrom(recorded(t, "ApiVersions-broker-v4")[4:]); err != nil {
		t.Fatal(err)
	}
	return Features{
		Supported: resp.SupportedFeatures, Finalized: resp.FinalizedFeatures,
		FinalizedEpoch: resp.FinalizedFeaturesEpoch,
	}
}

// With every API registered, ApiVersions responses equal Kafka's byte for byte on both listener types: all versions, an
// unknown version, invalid software names, and wrong cluster and node ids.
func TestApiVersionsMatchesKafka(t *testing.T) {
	t.Parallel()
	features := recordedFeatures(t)
	s, _ := start(t, Options{
		Listeners: []Listener{
			{Name: "PLAINTEXT", Address: "127.0.0.1:0", Scope: wire.ScopeBroker},
			{Name: "CONTROLLER", Address: "127.0.0.1:0", Scope: wire.ScopeController},
		},
		Handlers: everything(), ClusterID: "SteleReferenceCluster1", NodeID: 1,
		Features: func() Features { return features },
	})
	for listener, name := range map[string]string{"PLAINTEXT": "broker", "CONTROLLER": "controller"} {
		c := dialRaw(t, s.Addr(listener).String())
		ask := func(recording string, version int16, change func(*kmsg.ApiVersionsRequest)) {
			t.Helper()
			req := kmsg.NewPtrApiVersionsRequest()
			req.Version = version
			req.ClientSoftwareName, req.ClientSoftwareVersion = "stele", "1.0"
			if change != nil {
				change(req)
			}
			c.send(frame(req, 1))
			_, rest := c.response()
			got := append([]byte{0, 0, 0, 1}, rest...)
			want := recorded(t, "ApiVersions-"+name+"-"+recording)
			if !bytes.Equal(withoutEpoch(t, got, version), withoutEpoch(t, want, version)) {
				t.Errorf("%s %s:\n got %x\nwant %x", name, recording, got, want)
			}
		}
		node := func(cluster *string, id int32) func(*kmsg.ApiVersionsRequest) {
			return func(r *kmsg.ApiVersionsRequest) { r.ClusterID, r.NodeID = cluster, id }
		}
		ours := new("SteleReferenceCluster1")
		ask("v0", 0, nil)
		ask("v1", 1, nil)
		ask("v2", 2, nil)
		ask("v3", 3, nil)
		ask("v4", 4, nil)
		ask("v5", 5, nil)
		ask("v99", 99, nil)
		ask("empty-name-v5", 5, func(r *kmsg.ApiVersionsRequest) { r.ClientSoftwareName = "" })
		ask("right-node-v5", 5, node(ours, 1))
		ask("other-node-v5", 5, node(ours, 2))
		ask("other-cluster-v5", 5, node(new("another"), 1))
		ask("node-no-cluster-v5", 5, node(nil, 1))
	}
}

// withoutEpoch removes the finalized features epoch, which varies between recordings.
func withoutEpoch(t *testing.T, b []byte, version int16) []byte {
	t.Helper()
	resp := kmsg.NewPtrApiVersionsResponse()
	resp.Version = version
	if version > 5 {
		return b
	}
	if err := resp.ReadFrom(b[4:]); err != nil {
		t.Fatal(err)
	}
	if resp.FinalizedFeaturesEpoch >= 0 {
		resp.FinalizedFeaturesEpoch = 0
	}
	return append(b[:4:4], resp.AppendTo(nil)...)
}

// A software name with characters other than letters, digits, dots and dashes gets INVALID_REQUEST and leaves the
// connection open. Valid names are counted.
func TestSoftwareNames(t *testing.T) {
	t.Parallel()
	s, addr := start(t, Options{})
	c := dialRaw(t, addr)
	plain := regexp.MustCompile(`^[a-zA-Z0-9]([a-zA-Z0-9.\-]*[a-zA-Z0-9])?$`)
	for _, name := range []string{"kgo", "a", "a-b.c", "-a", "a-", "a b", "ä", "", "a\n", "apache-kafka-java"} {
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version = 3
		req.ClientSoftwareName, req.ClientSoftwareVersion = name, "1.0"
		c.send(frame(req, 5))
		body := c.wantResponse(5)
		want := byte(42)
		if plain.MatchString(name) {
			want = 0
		}
		if body[1] != want {
			t.Errorf("%q: code %d, want %d", name, body[1], want)
		}
	}
	if n := len(s.Stats().Software); n != 4 {
		t.Errorf("%d kinds of software are counted: %v", n, s.Stats().Software)
	}
	// Old versions carry no software name. They count as unknown unless the connection has already sent one.
	old := dialRaw(t, addr)
	for _, conn := range []*rawClient{c, old} {
		req := kmsg.NewPtrApiVersionsRequest()
		req.Version = 2
		conn.send(frame(req, 6))
		conn.wantResponse(6)
	}
	if n := s.Stats().Software[[2]string{"unknown", "unknown"}]; n != 1 {
		t.Errorf("%d unknown: %v", n, s.Stats().Software)
	}
}

// Clients cannot grow the software counters without bound.
func TestSoftwareCountersAreBounded(t *testing.T) {
	t.Parallel()
	m := newMetrics()
	for i := range 10 * maxSoftware {
		m.clientSoftware("made-up", strings.Repeat("x", i%100))
		m.clientSoftware(strings.Repeat("y", i), "1")
	}
	if n := len(m.software); n > maxSoftware+1 {
		t.Fatalf("%d kinds", n)
	}
}
