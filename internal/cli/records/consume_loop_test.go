package records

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

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/inprocess"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// Each test reads the only partition of one topic, in one group.
const testTopic, testGroup = "orders", "billing"

var testPartition = consumer.TopicPartition{Topic: testTopic}

// fixture is a node of its own for one test.
type fixture struct {
	*testing.T
	bootstrap []string
	client    *kgo.Client
}

// startWith starts a node whose topic has a record for each line of text.
func startWith(t *testing.T, text string) fixture {
	t.Helper()
	n := inprocess.Run(t, inprocess.Options{
		Dir: t.TempDir(), Settings: []string{"group.initial.rebalance.delay.ms=0", "offsets.topic.num.partitions=1"},
	})
	f := fixture{t, []string{n.Addr("PLAINTEXT").String()}, harness.Client(t, n)}
	_, err := kadm.NewClient(f.client).CreateTopic(t.Context(), 1, 1, nil, testTopic)
	f.must(err)
	var records []*kgo.Record
	for line := range strings.Lines(text) {
		records = append(records, &kgo.Record{Topic: testTopic, Value: []byte(strings.TrimSuffix(line, "\n"))})
	}
	f.must(f.client.ProduceSync(t.Context(), records...).FirstErr())
	return f
}

func (f fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// resetTo commits an offset as an operator does. It waits until the group accepts that, which needs it to be empty.
func (f fixture) resetTo(offset int64) {
	f.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(testTopic, 0, offset, -1)
	harness.Eventually(f, time.Minute, 20*time.Millisecond, func() error {
		return kadm.NewClient(f.client).CommitAllOffsets(f.Context(), testGroup, offsets)
	})
}

// numbered returns count lines, each with its number in at least width digits.
func numbered(count, width int) string {
	var text strings.Builder
	for i := range count {
		fmt.Fprintf(&text, "%0*d\n", width, i+1)
	}
	return text.String()
}

// delayedOutput calls before with the size of each write.
type delayedOutput struct {
	text   strings.Builder
	before func(size int)
}

func (d *delayedOutput) Write(p []byte) (int, error) {
	d.before(len(p))
	return d.text.Write(p)
}

// consumeImpatiently prints count records as a member of the group, with a max.poll.interval.ms of one second.
func (f fixture) consumeImpatiently(from string, count int64, out io.Writer) (notes string) {
	f.Helper()
	o := consumeOptions{
		topics: []string{testTopic}, group: testGroup, from: from, count: count, isolation: "read_committed",
	}
	settings, err := o.settings(consumer.Options{
		BootstrapServers: f.bootstrap, MaxPollInterval: time.Second, HeartbeatInterval: 50 * time.Millisecond,
	})
	f.must(err)
	var written strings.Builder
	loop := &consumeLoop{o: &o, notes: &lockedWriter{w: &written}, out: bufio.NewWriterSize(out, o.outputBufferSize())}
	loop.print, err = RecordPrinter(f.Context(), &command.Env{}, "%v", nil, io.Discard)
	f.must(err)
	f.must(loop.consume(f.Context(), settings, []consumer.TopicPartition{testPartition}))
	return written.String()
}

func TestConsumeIntoASlowReaderRepeatsNothing(t *testing.T) {
	t.Parallel()
	records := numbered(1500, 99)
	out := &delayedOutput{before: func(size int) { <-time.After(time.Duration(size) * 20 * time.Microsecond) }}
	notes := startWith(t, records).consumeImpatiently("", 1500, out)
	if out.text.String() != records {
		t.Errorf("expected every record once, in order; notes: %s", notes)
	}
}

func TestConsumeIntoAPagerContinuesAfterTheGroupHasRemovedIt(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		from      string
		hasCommit bool
	}{"a new group": {}, "--from": {from: "0"}, "a committed offset": {hasCommit: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			records := numbered(6000, 1)
			f := startWith(t, records)
			if c.hasCommit {
				f.resetTo(0)
			}
			blockOnce := sync.OnceFunc(func() {
				harness.Until(t, "the blocked member has left", func() bool {
					described, err := groups.Describe(t.Context(), f.client, testGroup)
					return err == nil && len(described.Members) == 0
				})
			})
			out := &delayedOutput{before: func(int) { blockOnce() }}
			notes := f.consumeImpatiently(c.from, 6000, out)
			if out.text.String() != records || !strings.Contains(notes, "the group has taken orders-0 away") {
				t.Errorf("expected every record once, and a note on the loss; notes: %s", notes)
			}
		})
	}
}

// The seek to --from is dropped if the partition comes back with another member's commit during the lookup.
func TestConsumeStaysBeforeAnUnprintedRecordAfterADroppedSeekToItsStart(t *testing.T) {
	t.Parallel()
	f := startWith(t, "beyond the end\n")
	loop := &consumeLoop{
		o: &consumeOptions{}, notes: io.Discard, out: bufio.NewWriter(io.Discard), progress: newProgress(true),
	}
	c, err := consumer.New(consumer.Options{
		BootstrapServers: f.bootstrap, Reset: consumer.ResetEarliest, OnReset: loop.onReset,
	})
	f.must(err)
	defer func() { f.must(c.Close(t.Context())) }()
	loop.c = c
	f.must(c.Assign(testPartition))
	fetch, err := c.Poll(t.Context())
	f.must(err)

	loop.seeksToStart = map[consumer.TopicPartition]bool{testPartition: true}
	f.must(loop.printFetch(t.Context(), fetch))
	brief, cancel := context.WithTimeout(t.Context(), pollTimeout)
	defer cancel()
	_, _ = c.Poll(brief) // calls onReset, and times out because the partition is paused
	if at, err := c.Position(t.Context(), testPartition); err != nil || at.Offset != 0 {
		t.Errorf("expected the position of the unprinted record 0, got %v and %v", at, err)
	}
}

func TestBlockedConsumeFollowsAResetToRecordsThatItHasNotPrinted(t *testing.T) {
	t.Parallel()
	f := startWith(t, "first\n"+numbered(6000, 1))
	f.resetTo(1)
	resetOnce := sync.OnceFunc(func() { f.resetTo(0) })
	out := &delayedOutput{before: func(int) { resetOnce() }}
	notes := f.consumeImpatiently("", 6000, out)
	if !strings.Contains(out.text.String(), "first") {
		t.Errorf("expected the record at offset 0; notes: %s", notes)
	}
}

func TestStopAtEndFailsIfTheLogNoLongerReachesItsEnd(t *testing.T) {
	t.Parallel()
	f := startWith(t, "kept\n")
	o := consumeOptions{topics: []string{testTopic}, stopAtEnd: true, isolation: "read_committed"}
	settings, err := o.settings(consumer.Options{BootstrapServers: f.bootstrap})
	f.must(err)
	loop := &consumeLoop{o: &o, notes: io.Discard, checkTopics: func(context.Context) error { return nil }}
	loop.print, err = RecordPrinter(t.Context(), &command.Env{}, "%v", nil, io.Discard)
	f.must(err)
	pretendLogWasLonger := func(int) { loop.progress.ends[testPartition] = 5 }
	loop.out = bufio.NewWriter(&delayedOutput{before: pretendLogWasLonger})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := loop.consume(ctx, settings, []consumer.TopicPartition{testPartition}); !errors.Is(err, errIncomplete) {
		t.Errorf("got %v, want the output to be incomplete", err)
	}
}
