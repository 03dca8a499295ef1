package node

import (
	"log/slog"
	"strings"
	"testing"
)

// A cluster keeps the min.insync.replicas of its first start. A restart with another static value logs a warning.
func TestOverriddenSettingIsWarnedOf(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, value := range []string{"1", "2"} {
		n, err := startFor(t.Context(), dir, "min.insync.replicas="+value)
		if err != nil {
			t.Fatal(err)
		}
		n.Stop()
		var logged strings.Builder
		n.logger = slog.New(slog.NewTextHandler(&logged, nil))
		n.broker.warnOfOverriddenSettings()
		if warned := strings.Contains(logged.String(), "--all-brokers min.insync.replicas="); warned != (value == "2") {
			t.Errorf("started with %s: %q", value, logged.String())
		}
	}
}
