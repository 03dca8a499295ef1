package mirror

import (
	"errors"
	"os"
	"testing"

	"github.com/stelelog/stele/embedded"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
)

// Both clusters would show a lag of 0 and reject writes, and raise their leader epochs above each other's without end.
func TestADestinationFromBeforeItsPromotionDoesNotMirrorItsOwnMirror(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Topics: []embedded.Topic{{Name: orders}}})
	server := startProcess(t)
	destination := connect(t, []string{server.Addr})
	source.write("old", 3)
	destination.follow(source)
	destination.awaitEnd(3)
	server.Shutdown(t)
	snapshot := t.TempDir()
	must(t, os.CopyFS(snapshot, os.DirFS(server.Dir)))
	server.Run(t)
	destination.force(mirror.ForceOptions{KeepAll: true})
	_, err := mirror.Reverse(source.context(), source.client, specFor(destination))
	must(t, err)
	source.awaitStatus("no lag", caughtUp)

	server.Kill()
	server.Dir = snapshot
	server.Run(t)
	destination.awaitFailure(extension.MirrorSourceFollows)

	destination.force(mirror.ForceOptions{KeepAll: true})
	destination.write("new", 1)
	// The second gap reaches beyond the first one if the link has seen the source's end by then.
	want, err := destination.offset(destination.admin.ListEndOffsets)
	must(t, err)
	source.eventually(func() error {
		// It fails too, unless the promotion came first. An earlier verdict may still be on its way. The gap of the first
		// promotion must be truncated.
		source.resume(true)
		end, err := source.offset(source.admin.ListEndOffsets)
		return harness.Expect(end == want, "the log ends at %d (%v), want %d, one record after the gap", end, err, want)
	})
	source.expectLog(values("old", 3), values("new", 1))
}

// The source's end offset is that of the mirrored records again, so it shows no loss.
func TestWritesBelowThePromotedEndOfATruncatedSourceAreReported(t *testing.T) {
	source, destination := mirrored(t, 10, 1)
	destination.force(mirror.ForceOptions{KeepAll: true})
	_, err := source.Truncate(source.context(), orders, 0, 6)
	must(t, err)
	source.writeWith(source.newClient(), "late", 4)
	destination.awaitSync("whatever it has from offset 6")
}

func TestADeletedMirrorIsReportedAlsoByAPlannedPromotion(t *testing.T) {
	_, destination := mirrored(t, 3, 1)
	_, err := destination.admin.DeleteTopic(destination.context(), orders)
	must(t, err)
	destination.awaitSync("its mirror was deleted")
	_, err = mirror.Promote(destination.context(), destination.client, link, mirror.PromoteOptions{})
	if differs, found := errors.AsType[*mirror.DifferenceError](err); !found || differs.Comparison.Blocking()[0].Name != orders {
		t.Errorf("the promotion has returned %v, want a difference in %s", err, orders)
	}
}

func TestALinkThatSelectsNoTopicIsReported(t *testing.T) {
	t.Parallel()
	source := start(t, embedded.Options{Topics: []embedded.Topic{{Name: orders}}})
	destination, spec := start(t, embedded.Options{}), specFor(source)
	spec.Topics = "order"
	destination.createLink(spec)
	destination.awaitSync("no topic that the link selects")
}
