package cli

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
)

// incident is a topic and group created for one test, with a client to manipulate them.
type incident struct {
	t    *testing.T
	name string // of the topic and the group
	adm  *kadm.Client
}

func newIncident(t *testing.T) *incident {
	t.Helper()
	name := "t-explain-" + strings.ToLower(strings.TrimPrefix(t.Name(), "TestExplain"))
	fresh(t, name)
	client, err := kgo.NewClient(kgo.SeedBrokers(sharedNode(t)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	ok(t, lines(10), "produce", name)
	return &incident{t, name, kadm.NewClient(client)}
}

// commit commits an offset for partition 0.
func (i *incident) commit(offset int64, epoch int32) {
	i.t.Helper()
	if err := i.adm.CommitAllOffsets(i.t.Context(), i.name, kadm.Offsets{
		i.name: {0: {Topic: i.name, At: offset, LeaderEpoch: epoch}},
	}); err != nil {
		i.t.Fatal(err)
	}
}

// explained returns the diagnosis of partition 0. It checks that the text contains words and arrives within 2 seconds.
func (i *incident) explained(finding string, words ...string) rules.Explanation {
	i.t.Helper()
	x := asJSON[rules.Explanation](i.t, "group", "explain", i.name)
	if len(x.Partitions) != 1 || x.Partitions[0].Finding != finding {
		i.t.Fatalf("found %+v, want %s", x.Partitions, finding)
	}
	out := ok(i.t, "", "group", "explain", i.name)
	for _, w := range words {
		if !strings.Contains(out, w) {
			i.t.Errorf("%q is missing in\n%s", w, out)
		}
	}
	return x
}

// A caught-up group is reported as fine. A group without consumers is reported with its lag in records and time.
func TestExplainFine(t *testing.T) {
	t.Parallel()
	i := newIncident(t)
	ok(t, "", "consume", i.name, "-g", i.name, "-e")
	i.explained(rules.FindingFine, "all is well", "[0, 10)", "it has no member")
	ok(t, "more\n", "produce", i.name)
	x := i.explained(rules.FindingUnassigned, "1 record behind", "start its consumers")
	if p := x.Partitions[0]; p.Lag != 1 || p.LagTime == nil || p.UntilRetention == nil || p.NextTime == nil ||
		p.CommittedEpoch < 0 || p.EpochEnd != 11 {
		t.Errorf("%+v", p)
	}
	fails(t, 1, []string{"group", "explain", "g-nowhere"}, "no such group", "stele group list")
}

// A commit below the log start offset is reported with the number of lost records and the reset position.
func TestExplainBelowLogStart(t *testing.T) {
	t.Parallel()
	i := newIncident(t)
	i.commit(3, 0)
	if _, err := i.adm.DeleteRecords(t.Context(), kadm.Offsets{i.name: {0: {Topic: i.name, At: 8}}}); err != nil {
		t.Fatal(err)
	}
	i.explained(rules.FindingBelowLogStart,
		"5 records from 3 to 7 were deleted before they were consumed: the log starts at 8",
		"continue at 8; with latest they skip 2 records more")
	if out := ok(t, "", "group", "explain", i.name); strings.Contains(out, "events:") ||
		strings.Index(out, "were deleted") > strings.Index(out, "COMMITTED") {
		t.Errorf("the diagnosis must come first, without events:\n%s", out)
	}
	harness.Contains(t, ok(t, "", "group", "explain", i.name, "--verbose"), "events:")
	ok(t, "", "consume", i.name, "--group", i.name, "--stop-at-end")
	harness.Contains(t, ok(t, "", "events", "--warnings", "--topic", i.name), "offset 3 is below the log start")
}

// A commit beyond the log end without an epoch has no known cause. An unknown epoch indicates a recreated topic.
func TestExplainBeyond(t *testing.T) {
	t.Parallel()
	i := newIncident(t)
	i.commit(50, -1)
	i.explained(rules.FindingAboveLogEnd, "40 records beyond the end of the log at 10", "no epoch")
	i.commit(10, -1)
	i.explained(rules.FindingUnchecked, "the commit has no epoch")
	i.commit(5, 77)
	i.explained(rules.FindingEpochUnknown, "epoch 77 was committed, and the partition is only at 0", "recreated")
	i.commit(50, 0)
	// No election has happened, so nothing can have been truncated.
	i.explained(rules.FindingAboveLogEnd, "40 records beyond the end of the log at 10", "set wrongly", "resume at 10")
}

// --watch repeats until it is interrupted, and then exits successfully.
func TestExplainWatch(t *testing.T) {
	t.Parallel()
	i := newIncident(t)
	i.commit(5, 0)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	looks := &countingWriter{want: fmt.Sprintf("%s  Empty", i.name), enough: 2, done: cancel}
	if status := execute(ctx, []string{
		"group", "explain", i.name, "--watch", "--interval", "10ms", "-b", sharedNode(t),
	}, strings.NewReader(""), looks, looks); status != 0 {
		t.Errorf("status %d: %s", status, looks.text)
	}
	fails(t, 2, []string{"group", "explain", i.name, "--watch", "--interval", "0s"}, "a positive duration")
}

// countingWriter calls done when a text was written often enough.
type countingWriter struct {
	text   string
	want   string
	enough int
	done   func()
}

func (w *countingWriter) Write(b []byte) (int, error) {
	w.text += string(b)
	if strings.Count(w.text, w.want) >= w.enough {
		w.done()
	}
	return len(b), nil
}
