package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin/groups"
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

// consumeImpatiently prints count records in a group named after the topic, with a max.poll.interval.ms of one second.
func consumeImpatiently(t *testing.T, topic, from string, count int64, out io.Writer) (notes string) {
	t.Helper()
	o := consumeOptions{topics: []string{topic}, group: topic, from: from, count: count, isolation: "read_committed"}
	settings, err := o.settings(consumer.Options{
		BootstrapServers: []string{sharedNode(t)}, MaxPollInterval: time.Second,
		HeartbeatInterval: 50 * time.Millisecond,
	})
	if err != nil {
		t.Fatal(err)
	}
	var written strings.Builder
	loop := &consumeLoop{o: &o, notes: &lockedWriter{w: &written}, out: bufio.NewWriterSize(out, o.outputBufferSize())}
	loop.print, _ = (&env{}).recordPrinter(t.Context(), "%v", nil, io.Discard)
	if err := loop.consume(t.Context(), settings, []consumer.TopicPartition{{Topic: topic}}); err != nil {
		t.Fatal(err)
	}
	return written.String()
}

func TestConsumeIntoASlowReaderRepeatsNothing(t *testing.T) {
	t.Parallel()
	fresh(t, "t-slow-reader")
	var records strings.Builder
	for i := range 1500 {
		fmt.Fprintf(&records, "%099d\n", i)
	}
	ok(t, records.String(), "produce", "t-slow-reader")
	out := &delayedOutput{before: func(size int) { <-time.After(time.Duration(size) * 20 * time.Microsecond) }}
	notes := consumeImpatiently(t, "t-slow-reader", "", 1500, out)
	if out.text.String() != records.String() {
		t.Errorf("expected every record once, in order; notes: %s", notes)
	}
}

func TestConsumeIntoAPagerContinuesAfterTheGroupHasRemovedIt(t *testing.T) {
	t.Parallel()
	for topic, c := range map[string]struct{ from, commit string }{
		"t-pager": {}, "t-pager-from": {from: "0"}, "t-pager-committed": {commit: "0"},
	} {
		t.Run(topic, func(t *testing.T) {
			fresh(t, topic)
			ok(t, lines(6000), "produce", topic)
			if c.commit != "" {
				ok(t, "", "group", "reset-offsets", topic, "-t", topic, "--to", c.commit, "--execute")
			}
			blockOnce := sync.OnceFunc(func() {
				harness.Until(t, "the blocked member has left", func() bool {
					return len(asJSON[[]groups.Group](t, "group", "describe", topic)[0].Members) == 0
				})
			})
			out := &delayedOutput{before: func(int) { blockOnce() }}
			notes := consumeImpatiently(t, topic, c.from, 6000, out)
			if out.text.String() != lines(6000) || !strings.Contains(notes, "the group has taken "+topic+"-0 away") {
				t.Errorf("expected every record once, and a note on the loss; notes: %s", notes)
			}
		})
	}
}

// consumeInBackground runs stele consume until the test ends. printed reports whether its output has a text so far.
func consumeInBackground(t *testing.T, args ...string) (printed func(text string) bool) {
	var output strings.Builder
	out := &lockedWriter{w: &output}
	args = append([]string{"consume", "-b", sharedNode(t)}, args...)
	var command sync.WaitGroup
	command.Go(func() { execute(t.Context(), args, strings.NewReader(""), out, out) })
	t.Cleanup(command.Wait)
	return func(text string) bool {
		out.mu.Lock()
		defer out.mu.Unlock()
		return strings.Contains(output.String(), text)
	}
}

// addSecondPartition adds partition 1 to a topic, and writes the record "first" to it.
func addSecondPartition(t *testing.T, topic string) {
	t.Helper()
	ok(t, "", "topic", "alter", topic, "--partitions", "2")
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

// The seek to --from is dropped if the partition comes back with another member's commit during the lookup.
func TestConsumeStaysBeforeAnUnprintedRecordAfterADroppedSeekToItsStart(t *testing.T) {
	t.Parallel()
	tp := consumer.TopicPartition{Topic: "t-dropped-seek"}
	fresh(t, tp.Topic)
	ok(t, "beyond the end\n", "produce", tp.Topic)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	loop := &consumeLoop{
		o: &consumeOptions{}, notes: io.Discard, out: bufio.NewWriter(io.Discard), progress: newProgress(true),
	}
	c, err := consumer.New(consumer.Options{
		BootstrapServers: []string{sharedNode(t)}, Reset: consumer.ResetEarliest, OnReset: loop.onReset,
	})
	must(err)
	defer func() { must(c.Close(t.Context())) }()
	loop.c = c
	must(c.Assign(tp))
	fetch, err := c.Poll(t.Context())
	must(err)

	loop.seeksToStart = map[consumer.TopicPartition]bool{tp: true}
	must(loop.printFetch(t.Context(), fetch))
	brief, cancel := context.WithTimeout(t.Context(), pollTimeout)
	defer cancel()
	_, _ = c.Poll(brief) // calls onReset, and times out because the partition is paused
	if at, err := c.Position(t.Context(), tp); err != nil || at.Offset != 0 {
		t.Errorf("expected the position of the unprinted record 0, got %v and %v", at, err)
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

func TestBlockedConsumeFollowsAResetToRecordsThatItHasNotPrinted(t *testing.T) {
	t.Parallel()
	const topic = "t-pager-reset"
	fresh(t, topic)
	ok(t, "first\n"+lines(6000), "produce", topic)
	ok(t, "", "group", "reset-offsets", topic, "-t", topic, "--to", "1", "--execute")
	resetOnce := sync.OnceFunc(func() {
		harness.Until(t, "the blocked member has left, so that the reset succeeds", func() bool {
			return run(t, "", "group", "reset-offsets", topic, "-t", topic, "--to", "0", "--execute").status == 0
		})
	})
	out := &delayedOutput{before: func(int) { resetOnce() }}
	notes := consumeImpatiently(t, topic, "", 6000, out)
	if !strings.Contains(out.text.String(), "first") {
		t.Errorf("expected the record at offset 0; notes: %s", notes)
	}
}

func TestStopAtEndFailsIfTheLogNoLongerReachesItsEnd(t *testing.T) {
	t.Parallel()
	tp := consumer.TopicPartition{Topic: "t-shortened"}
	fresh(t, tp.Topic)
	ok(t, "kept\n", "produce", tp.Topic)
	o := consumeOptions{topics: []string{tp.Topic}, stopAtEnd: true, isolation: "read_committed"}
	settings, err := o.settings(consumer.Options{BootstrapServers: []string{sharedNode(t)}})
	if err != nil {
		t.Fatal(err)
	}
	loop := &consumeLoop{o: &o, notes: io.Discard, checkTopics: func(context.Context) error { return nil }}
	loop.print, _ = (&env{}).recordPrinter(t.Context(), "%v", nil, io.Discard)
	pretendLogWasLonger := func(int) { loop.progress.ends[tp] = 5 }
	loop.out = bufio.NewWriter(&delayedOutput{before: pretendLogWasLonger})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := loop.consume(ctx, settings, []consumer.TopicPartition{tp}); !errors.Is(err, errIncomplete) {
		t.Errorf("got %v, want the output to be incomplete", err)
	}
}
