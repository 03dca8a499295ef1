//go:build interop

package interop

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// The Java producer pushes the subscribed metrics, and no others, to a collector (KIP-714).
func TestClientTelemetry(t *testing.T) {
	if onKafka() {
		return // Kafka needs a receiver plug-in
	}
	var mu sync.Mutex
	var received []byte
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		mu.Lock()
		defer mu.Unlock()
		received = append(received, body...)
	}))
	defer collector.Close()
	addr := newTarget(t, "client.telemetry.otlp.url="+collector.URL).Addr()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	const prefix = "org.apache.kafka.producer.record."
	subscribe := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeClientMetrics, ResourceName: "producers",
		Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{
			{Name: "metrics", Value: new(prefix)}, {Name: "interval.ms", Value: new("200")},
			{Name: "match", Value: new("client_software_name=apache-kafka-java")},
		},
	}}}
	if resp, err := subscribe.RequestWith(ctx, cl.SeedBrokers()[0]); err != nil || resp.Resources[0].ErrorCode != 0 {
		t.Fatalf("%+v, %v", resp, err)
	}
	if out, err := reference.Run(ctx, "tool", "ProducerPerformance", "--topic", "measured", "--num-records", "30",
		"--throughput", "10", "--record-size", "10", "--producer-props", "bootstrap.servers="+addr,
		"client.id=billing"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	harness.Eventually(t, 30*time.Second, 20*time.Millisecond, func() error {
		mu.Lock()
		defer mu.Unlock()
		for text, want := range map[string]bool{
			prefix + "send.total": true, "billing": true, "apache-kafka-java": true, "User:ANONYMOUS": true,
			"org.apache.kafka.producer.connection.": false,
		} {
			if bytes.Contains(received, []byte(text)) != want {
				return fmt.Errorf("%q in the %d exported bytes: want %t", text, len(received), want)
			}
		}
		return nil
	})
}
