//go:build interop

package differential

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// settings apply to both servers: short delays, small internal topics, and retention of old records.
var settings = []string{
	"group.initial.rebalance.delay.ms=0",
	"offsets.topic.num.partitions=1",
	"transaction.state.log.num.partitions=1",
	"share.coordinator.state.topic.num.partitions=1",
	"group.share.assignment.interval.ms=0",
	"group.streams.assignment.interval.ms=0",
	"group.streams.initial.rebalance.delay.ms=0",
	"log.retention.ms=-1",
	// Kafka's controller resigns when a handler throws, so make re-election fast.
	"controller.quorum.election.timeout.ms=50",
	"controller.quorum.election.backoff.max.ms=50",
}

// servers starts the servers and returns their addresses.
func servers(ctx context.Context, t *testing.T, both bool) (addrs [2]string) {
	if given := os.Getenv("STELE_DIFFERENTIAL_ADDRS"); given != "" {
		kafka, stele, _ := strings.Cut(given, ",")
		return [2]string{kafka, stele}
	}
	stele := harness.MustBinary(t)
	if !both {
		addrs[1] = startStele(ctx, t, stele)
		return addrs
	}
	node, err := reference.NewNode(ctx, filepath.Join(t.TempDir(), "kafka"), "",
		append(settings, reference.TelemetrySetting)...)
	if err == nil {
		err = node.AddTelemetryPlugin(ctx)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		node.Kill()
		if log, err := os.ReadFile(filepath.Join(node.Dir, "server.log")); err == nil {
			_ = os.WriteFile(filepath.Join(os.TempDir(), "stele-differential-kafka.log"), log, 0o644)
		}
	})
	started := make(chan error, 1)
	go func() { started <- node.Start(ctx) }()
	addrs[1] = startStele(ctx, t, stele)
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	addrs[0] = node.Addr()
	return addrs
}

func startStele(ctx context.Context, t *testing.T, path string) string {
	server := harness.NewServer(t, filepath.Join(t.TempDir(), "stele"))
	server.Binary = path
	collector := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(collector.Close)
	server.Defaults, server.Settings = settings, []string{"client.telemetry.otlp.url=" + collector.URL}
	server.LogFile = filepath.Join(os.TempDir(), "stele-differential-server.log")
	_ = os.Remove(server.LogFile) // the log of the previous run
	// The node would read this suite's variables as settings.
	server.Env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "STELE_") })
	t.Cleanup(server.Kill)
	if err := server.RunUntilReadyz(ctx); err != nil {
		t.Fatalf("%v\nsee %s", err, server.LogFile)
	}
	return server.Addr
}
