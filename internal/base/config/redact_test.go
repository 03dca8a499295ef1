package config

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestNoDescribedSettingRevealsTheCredentialsOfAURL(t *testing.T) {
	const url = "https://hush:hush@example.com/keys?a=1&token=hush"
	settings := map[string]string{"listener.name.a.sasl.oauthbearer.jwks.endpoint.url": url}
	for _, d := range BrokerDefs() {
		settings[d.Name] = url
	}
	settings["client.telemetry.otlp.url"] = "https://example.com/hush"
	for _, entries := range [][]Entry{Layers{Static: Unchecked(settings)}.DescribeBroker(), DescribeClusterBroker(settings)} {
		for _, e := range entries {
			if text, err := json.Marshal(e); err != nil || strings.Contains(string(text), "hush") {
				t.Errorf("got %s and %v, want no credentials", text, err)
			}
		}
	}
	const want = "https://[hidden]@example.com/keys?[hidden]"
	if got := RedactURLs(url); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
