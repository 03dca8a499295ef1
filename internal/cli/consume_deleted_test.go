package cli

import (
	"context"
	"io"
	"strings"
	"testing"
	"time"
)

// With --stop-at-end, a topic that is deleted before its end is reached must neither pass for read nor be waited for.
func TestConsumeFailsWhenItsTopicIsDeletedBeforeTheEnd(t *testing.T) {
	t.Parallel()
	for topic, flags := range map[string][]string{"t-deleted-alone": nil, "t-deleted-group": {"--group", "g-deleted"}} {
		t.Run(topic, func(t *testing.T) {
			t.Parallel()
			fresh(t, topic)
			// This is more than the consumer fetches ahead, so that some records are unread at the deletion.
			ok(t, strings.Repeat(strings.Repeat("x", 100_000)+"\n", 200), "produce", topic, "--compression", "none")

			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			output, commandOutput := io.Pipe()
			defer output.Close()
			args := append([]string{"consume", topic, "--stop-at-end", "--bootstrap-server", sharedNode(t)}, flags...)
			var notes strings.Builder
			var status int
			go func() {
				defer commandOutput.Close()
				status = execute(ctx, args, strings.NewReader(""), commandOutput, &notes)
			}()

			// The command is blocked in its first write until the rest of the output is read.
			if _, err := output.Read(make([]byte, 1)); err != nil {
				t.Fatalf("expected a record: %v; standard error: %s", err, &notes)
			}
			ok(t, "", "topic", "delete", "--yes", topic)
			if _, err := io.Copy(io.Discard, output); err != nil {
				t.Fatal(err)
			}
			if want := "the topic " + topic + " was deleted"; status != 1 || !strings.Contains(notes.String(), want) {
				t.Errorf("expected status 1 and %q, got %d and %q", want, status, &notes)
			}
		})
	}
}
