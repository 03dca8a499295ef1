//go:build interop

package interop

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// Salvage replaces each lost segment by a segment with one empty batch.
func TestEveryClientReadsPastSalvagedSegments(t *testing.T) {
	if onKafka() {
		t.Skip("Kafka has no salvage")
	}
	const topic = "salvaged"
	s := newSuite(t, newTarget(t))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(createTopic(ctx, s.target.Addr(), topic, 1, map[string]string{"internal.segment.bytes": "400"}))
	var written []record
	for offset := range 7 {
		fillsASegment := record{Key: []byte("k"), Value: fmt.Appendf(nil, "%0200d", offset)}
		must(franz{s.target.Addr()}.produce(ctx, batch{topic: topic, codec: "none", records: []record{fillsASegment}}))
		written = append(written, fillsASegment)
	}
	for _, base := range []int{0, 1, 2, 4} {
		must(os.Remove(filepath.Join(s.target.Data(), topic+"-0", fmt.Sprintf("%020d.log", base))))
	}
	want := []record{written[3], written[5], written[6]}
	must(harness.PollWithPause(ctx, 200*time.Millisecond, func() error {
		out, err := exec.CommandContext(ctx, harness.MustBinary(t), "partition", "salvage", topic+"-0", "--yes",
			"-b", s.target.Addr()).CombinedOutput()
		return harness.Expect(strings.Contains(string(out), "is available again"), "salvage: %v\n%s", err, out)
	}))
	s.each(t, "read", func(t *testing.T, c client) {
		s.check(t, c, "read-salvaged", func(ctx context.Context) error {
			got, err := c.consume(ctx, query{topic: topic, count: len(want)})
			if err != nil {
				return err
			}
			return differ(topic, compare(want, got, false))
		})
	})
}

func TestConsumersGetAnErrorUntilARemovedDirectoryIsSalvaged(t *testing.T) {
	if onKafka() {
		t.Skip("Kafka creates an empty log")
	}
	const topic = "removed"
	s := newSuite(t, newTarget(t))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err := errors.Join(
		s.topic(ctx, topic, 1),
		franz{s.target.Addr()}.produce(ctx, batch{topic: topic, codec: "none", records: plainRecords("none")}),
		s.target.Stop(),
		os.RemoveAll(filepath.Join(s.target.Data(), topic+"-0")),
		s.target.Start(ctx))
	if err != nil {
		t.Fatal(err)
	}
	// The other libraries do not pass a fetch error to the application by default.
	wantErrors := map[string]string{
		"java": "corrupt message", "kcat": "Invalid message", "confluent-kafka": "INVALID_MSG",
		"confluent-kafka-pypi": "INVALID_MSG", "kafka-python": "CorruptRecordError", "kafka-go": "Invalid Message",
		"franz-go": "INVALID_RECORD", "stele": "CORRUPT_MESSAGE",
	}
	s.clients = slices.DeleteFunc(slices.Clone(s.clients), func(c client) bool { return wantErrors[c.name()] == "" })
	s.each(t, "read", func(t *testing.T, c client) {
		s.check(t, c, "read-lost", func(ctx context.Context) error {
			_, err := c.consume(ctx, query{topic: topic, count: 1})
			want := wantErrors[c.name()]
			return harness.Expect(strings.Contains(fmt.Sprint(err), want), "got %v, want an error with %q", err, want)
		})
	})
}
