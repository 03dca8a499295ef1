package topics

import (
	"strings"
	"testing"
)

func TestRetentionIsDescribedInWords(t *testing.T) {
	for settings, want := range map[string]string{
		"delete 604800000 -1":           "Keeps records for 7 days, with no limit on size.",
		"delete -1 10000000000":         "Keeps records forever, but only about the newest 10.0 GB of each partition.",
		"delete 9223372036854775807 -1": "Keeps records forever, with no limit on size.",
		"compact 604800000 1000":        "Keeps the latest record of each key forever, with no limit on size.",
		"compact,delete 5400000 -1":     "Keeps the latest record of each key for 90 minutes, with no limit on size.",
	} {
		v := strings.Fields(settings)
		if got := InWords(map[string]string{"cleanup.policy": v[0], "retention.ms": v[1], "retention.bytes": v[2]}, 3)[0]; got != want {
			t.Errorf("%s: got %q, want %q", settings, got, want)
		}
	}
}
