//go:build interop

package authorization

import (
	"flag"
	"os"
	"testing"

	"github.com/stelelog/stele/test/harness/reference"
)

var update = flag.Bool("update", false, "rewrite "+recording+" with Kafka's responses")

func TestKafka(t *testing.T) {
	m := newMatrix()
	kafka, err := reference.NewNode(t.Context(), t.TempDir(), "", append(m.settings(), reference.TelemetrySetting)...)
	if err == nil {
		err = kafka.AddTelemetryPlugin(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Kill)
	if err := kafka.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	s, results := newServer(t, kafka.Addr(), kafka.ControllerAddr()), map[string]string{}
	m.prepare(s)
	m.run(s, true, results)
	m.run(s, false, results)
	if *update {
		if err := os.WriteFile(recording, []byte(m.format(results)), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(recording)
	if err != nil {
		t.Fatal(err)
	}
	recorded := parse(string(text))
	for key, got := range results {
		if got != recorded[key] {
			t.Errorf("%s\n     got: %s\nrecorded: %s", key, got, recorded[key])
		}
	}
}
