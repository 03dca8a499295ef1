package config

import (
	"errors"
	"maps"
	"strings"
	"testing"
)

// max.connections.per.ip.overrides accepts IPv4 and IPv6 addresses. Invalid entries are rejected at startup.
func TestConnectionsPerIPOverrides(t *testing.T) {
	t.Parallel()
	const name = "max.connections.per.ip.overrides="
	b, _, err := Parse(Sources{Set: []string{name + "127.0.0.1:100, ::1:5,[fe80::1]:0,::ffff:10.0.0.1:7"}})
	if err != nil {
		t.Fatal(err)
	}
	want := map[string]int{"127.0.0.1": 100, "::1": 5, "fe80::1": 0, "10.0.0.1": 7}
	if got := (Layers{Static: b}).ConnectionLimits().ByIP; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	for _, wrong := range []string{"127.0.0.1", "example.com:5", "127.0.0.1:-1", "127.0.0.1:x"} {
		var value *ValueError
		if _, _, err := Parse(Sources{Set: []string{name + wrong}}); !errors.As(err, &value) || value.Value != wrong {
			t.Errorf("%q: %v", wrong, err)
		}
	}
}

// A listener without a configured security protocol is rejected instead of defaulting to PLAINTEXT.
func TestListenersNeedASecurityProtocol(t *testing.T) {
	t.Parallel()
	_, _, err := Parse(Sources{Set: []string{"listeners=INSIDE://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"}})
	if err == nil || !strings.Contains(err.Error(), "listener.security.protocol.map is not set") || !strings.Contains(err.Error(), "INSIDE") {
		t.Errorf("got %v, want an error that names the missing setting and the listener", err)
	}
}
