package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// mirrorSite runs commands against one node.
type mirrorSite struct {
	t     *testing.T
	addr  string
	flags []string
}

// expect runs a command, and checks its exit status and that it prints all words.
func (s mirrorSite) expect(status int, line string, words ...string) string {
	s.t.Helper()
	r := runAt(s.addr, "record\n", append(strings.Fields(line), s.flags...)...)
	if r.status != status {
		s.t.Fatalf("stele %s: got %+v, want status %d", line, r, status)
	}
	for _, word := range words {
		harness.Contains(s.t, r.out+r.err, word)
	}
	return r.out + r.err
}

func (s mirrorSite) awaitStatus(text string) {
	s.t.Helper()
	harness.Eventually(s.t, time.Minute, 50*time.Millisecond, func() error {
		got := s.expect(0, "mirror status")
		return harness.Expect(strings.Contains(got, text), "the status is\n%swant %q", got, text)
	})
}

func TestALinkFromItsCreationToAFailback(t *testing.T) {
	t.Parallel()
	secured := startTiered(t, t.TempDir())
	east := mirrorSite{t, secured.addr, []string{"--command-config", secured.user}}
	dir := t.TempDir()
	n, err := startFor(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Kill)
	west := mirrorSite{t: t, addr: n.Addr("PLAINTEXT").String()}
	east.expect(0, "topic create orders other")
	east.expect(0, "produce orders")

	west.expect(2, "mirror create east", "--source is missing")
	west.expect(2, "mirror create east --source east:1 --topics (", "no regular expression")
	west.expect(1, "mirror create east --source "+west.addr, "is one of this cluster")
	west.expect(1, "mirror create east --source "+east.addr+" --source-config "+secured.as("nobody").user,
		"cannot authenticate")
	west.expect(0, "mirror create east --topics orders --source "+east.addr+" --source-config "+secured.user,
		"mirrors the cluster tiered")
	west.awaitStatus("mirrors 1 topic, and has caught up")
	for _, command := range []string{"update", "follow --yes"} {
		west.expect(1, "mirror "+command+" east --source 127.0.0.1:1", "are not sent to the new address")
	}
	west.expect(0, "mirror update east --throttle 5MB")
	west.awaitStatus("topics orders; groups (all), at present none that it may describe; at most 5.0 MB/s")
	west.expect(2, "mirror update east --retention 48h", "never copy them again", "pass --yes")
	west.expect(0, "mirror update east --retention 48h --yes")
	west.expect(0, "mirror update east --retention 72h", "is changed")
	west.expect(0, "mirror update east --retention 0", "is changed")
	west.expect(1, "mirror delete --yes east", "promote or delete them first")
	west.expect(1, "mirror pause east --topic other", "not mirrored by the link east")
	east.expect(1, "mirror follow --yes west --source "+west.addr, "has promoted no mirror")

	west.expect(0, "mirror pause east", "Paused 1 topic")
	promote := "mirror promote east --source-command-config " + secured.user
	west.expect(1, promote, "resume it first")
	west.expect(0, "mirror resume east", "Resumed 1 topic")
	west.expect(1, "mirror promote east", "nothing was promoted", "--source-command-config")
	west.expect(0, promote+" --dry-run", "can be promoted", "Nothing was changed")
	west.expect(0, promote, "Nothing was lost")
	west.expect(1, "mirror resume east", "stele mirror follow east")
	east.expect(0, "mirror status", "holds up writes to 1 topic")
	east.expect(0, "mirror resume --applications --dry-run", "may accept them too")
	east.expect(0, "mirror resume --applications --yes")
	east.expect(0, "produce orders")
	west.awaitStatus("orders-0: the source has offset 1, which the topic here lacks")
	west.expect(1, "mirror promote east", "records that were not mirrored")

	east.expect(0, "mirror follow --yes west --source "+west.addr, "mirrors 1 topic again", "orders-0: offset 1")
	east.expect(0, "mirror promote west", "Nothing was lost")
	east.expect(0, "mirror follow west --dry-run", "undo the promotion of 1 topic")
	east.expect(0, "mirror follow west", "mirrors 1 topic again", "The source accepts writes again")
	east.awaitStatus("has caught up")
	east.expect(0, "mirror promote west", "Nothing was lost")
	east.expect(0, "produce orders")
	east.expect(1, "mirror follow --yes west", "the command at the other cluster")
	west.expect(0, "mirror follow --yes east", "mirrors 1 topic again")
	west.awaitStatus("has caught up")
	east.expect(0, "mirror delete --yes west")
	east.expect(0, "mirror status", "orders  promoted")

	segment := filepath.Join(dir, "__cluster_metadata-0", "00000000000000000000.log")
	if stored, err := os.ReadFile(segment); err != nil || !strings.Contains(string(stored), "sasl.password") {
		t.Fatalf("want the link's properties in %s (%v)", segment, err)
	}
	west.expect(0, "log dump --records "+segment, `"Properties":"[hidden]"`)
}
