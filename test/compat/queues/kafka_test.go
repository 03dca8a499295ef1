//go:build interop

package queues

import (
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness/reference"
)

var update = flag.Bool("update", false, "rewrite "+recording+" with Kafka's responses")

// Apache Kafka responds to the script as recorded. Stele then takes over its directory and has the same share state.
func TestKafka(t *testing.T) {
	dir := t.TempDir()
	kafka, err := reference.NewNode(t.Context(), dir, "", settings...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Kill)
	if err := kafka.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	lines := transcript(t, kafka.Addr())
	if *update {
		if err := os.WriteFile(recording, []byte(strings.Join(lines, "\n")+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	compare(t, lines, nil)

	q := newQueue(t, kafka.Addr(), "takeover")
	q.produce(10)
	a := q.session("a")
	a.fetch("acquire", 10)
	a.close("settle some", ack(0, 1, accept), ack(5, 6, accept, reject))
	if err := kafka.Stop(); err != nil {
		t.Fatal(err)
	}
	q.addr = startStele(t, dir+"/data", "log.dirs="+dir+"/data").Addr("PLAINTEXT").String()
	q.conn = q.dial()
	q.until(&kmsg.ShareGroupDescribeRequest{GroupIDs: []string{q.name}},
		func(s string) bool { return strings.Contains(s, "Stable") })
	b := q.session("b")
	want := "{{{FirstOffset=2 LastOffset=4 DeliveryCount=2} {FirstOffset=7 LastOffset=9 DeliveryCount=2}}}"
	if got := b.send(b.request(10)); got != want {
		t.Errorf("after the takeover: %s, want %s", got, want)
	}
}
