//go:build interop

package streams

import (
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness/reference"
)

var update = flag.Bool("update", false, "rewrite "+recording+" with Kafka's responses")

// Apache Kafka responds to the script as recorded. Stele then takes over its directory and has the same groups.
func TestKafka(t *testing.T) {
	dir := t.TempDir()
	kafka, err := reference.NewNode(t.Context(), dir, "", append(settings, "group.streams.session.timeout.ms=600000",
		"group.streams.max.session.timeout.ms=600000")...)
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

	a := newApp(t, kafka.Addr(), "takeover")
	x := a.member("a")
	x.beat("joins", func(r heartbeat) {
		r.UserEndpoint = &kmsg.StreamsGroupHeartbeatRequestUserEndpoint{Host: "h", Port: 40000}
	})
	describe := &kmsg.StreamsGroupDescribeRequest{Groups: []string{a.name, "members", "static", "epochs"}}
	before := summary(a.send(describe))
	if err := kafka.Stop(); err != nil {
		t.Fatal(err)
	}
	a.connect(startStele(t, dir+"/data", "log.dirs="+dir+"/data").Addr("PLAINTEXT").String())
	if after := summary(a.until(describe, "")); after != before {
		t.Errorf("after the takeover:\n got: %s\nwant: %s", after, before)
	}
	resp := a.until(x.request(), "").(*kmsg.StreamsGroupHeartbeatResponse)
	if resp.ActiveTasks != nil || resp.PartitionsByUserEndpoint[0].UserEndpoint.Port != 40000 {
		t.Errorf("the member's tasks or endpoint have changed: %s", summary(resp))
	}
}
