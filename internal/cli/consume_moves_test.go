package cli

import (
	"context"
	"strings"
	"sync"
	"testing"

	"github.com/stelelog/stele/test/harness"
)

// delayedOutput calls before with the size of each write.
type delayedOutput struct {
	text   strings.Builder
	before func(size int)
}

func (d *delayedOutput) Write(p []byte) (int, error) {
	d.before(len(p))
	return d.text.Write(p)
}

// consumeInBackground runs stele consume until the test ends. printed reports whether its output has a text so far.
func consumeInBackground(t *testing.T, args ...string) (printed func(text string) bool) {
	out := new(harness.LockedBuffer)
	args = append([]string{"consume", "-b", sharedNode(t)}, args...)
	var command sync.WaitGroup
	command.Go(func() { execute(t.Context(), args, strings.NewReader(""), out, out) })
	t.Cleanup(command.Wait)
	return func(text string) bool { return strings.Contains(out.String(), text) }
}

// addSecondPartition adds partition 1 to a topic, and writes the record "first" to it.
func addSecondPartition(t *testing.T, topic string) {
	t.Helper()
	ok(t, "", "topic", "alter", topic, "--partitions", "2", "--yes")
	harness.Until(t, "the new partition accepts a record", func() bool {
		return run(t, "first\n", "produce", topic, "--partition", "1").status == 0
	})
}

func TestConsumeReadsAnAddedPartitionFromItsStart(t *testing.T) {
	t.Parallel()
	for topic, flags := range map[string][]string{
		"t-added": nil, "t-added-group": {"-g", "t-added-group", "--from", "latest"}, "t-added-offset": {"--from", "1"},
	} {
		t.Run(topic, func(t *testing.T) {
			t.Parallel()
			fresh(t, topic)
			ok(t, "old\n", "produce", topic)
			printed := consumeInBackground(t, append(flags, topic)...)
			harness.Until(t, "the command has started", func() bool {
				ok(t, "started\n", "produce", topic)
				return printed("started")
			})
			addSecondPartition(t, topic)
			harness.Until(t, "the first record of the new partition is printed", func() bool {
				return printed("first")
			})
		})
	}
}

func TestConsumeNotesTheRecordsThatItLeavesUnread(t *testing.T) {
	t.Parallel()
	const topic = "t-unread"
	fresh(t, topic)
	ok(t, lines(6000), "produce", topic)
	expectNote := func(r result, note string) {
		t.Helper()
		if r.status != 0 || !strings.Contains(r.err, note) {
			t.Errorf("expected status 0 and the note %q, got %d and %q", note, r.status, r.err)
		}
	}

	for _, end := range []string{"--stop-at-end", "--count=7000"} {
		ctx, interrupt := context.WithCancel(t.Context())
		var notes strings.Builder
		args := []string{"consume", topic, end, "--from", "earliest", "-b", sharedNode(t)}
		status := execute(ctx, args, strings.NewReader(""), &delayedOutput{before: func(int) { interrupt() }}, &notes)
		interrupt()
		expectNote(result{status: status, err: notes.String()}, "interrupted before the end")
	}

	ok(t, "", "consume", topic, "-e", "-g", topic)
	addSecondPartition(t, topic)
	expectNote(run(t, "", "consume", topic, "-e", "-g", topic, "--from", "latest"),
		"t-unread-1: moved from no position to 1@0: no-committed-offset, log [0, 1), 1 skipped")

	ok(t, "later\n", "produce", topic)
	printed := consumeInBackground(t, topic, "-g", topic)
	harness.Until(t, "the other member has joined", func() bool { return printed("later") })
	expectNote(run(t, "", "consume", topic, "-e", "-g", topic), "other members of group t-unread read t-unread-")
}
