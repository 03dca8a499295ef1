package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/node"
	"github.com/stelelog/stele/internal/server/interbroker"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/test/harness"
)

// Topic and group operations appear as ordered events, each filter selects its subset, and rejected operations record
// none.
func TestEvents(t *testing.T) {
	t.Parallel()
	n := startWithGroups(t, "group.initial.rebalance.delay.ms=0")
	addr := n.Addr("PLAINTEXT").String()
	stele := func(command string) string { return runAt(addr, lines(10), strings.Fields(command)...).out }
	for _, command := range []string{"topic create orders", "produce orders",
		"config set --topic orders retention.ms=3600000",
		"config set --topic orders retention.ms=never", "consume orders -g billing -e"} {
		stele(command)
	}
	secret := []kadm.AlterConfig{{Name: "listener.name.plaintext.ssl.key.password", Value: new("hunter2")}}
	if altered, err := kadm.NewClient(harness.Client(t, n)).AlterBrokerConfigs(t.Context(), secret, 1); err != nil ||
		altered[0].Err == nil || strings.Contains(altered[0].ErrMessage, "hunter2") {
		t.Fatal(altered, err)
	}
	for filter, want := range map[string][]events.Kind{
		"--group billing": {
			events.MemberJoined, events.Rebalance, events.MemberLeft, events.Rebalance,
		},
		"--group billing --last 1":           {events.Rebalance},
		"--topic orders --kind config,admin": {events.Admin, events.ConfigChange},
		"--topic orders --partition 1":       {events.Admin, events.ConfigChange},
		// of t and orders, not of __consumer_offsets
		"--kind election":           {events.Election, events.Election},
		"--topic orders --warnings": nil,
		"--node 2":                  nil,
		"--since 1ns":               nil,
	} {
		var got []events.Kind
		for line := range strings.Lines(stele("events -o json " + filter)) {
			var e events.Event
			if err := json.Unmarshal([]byte(line), &e); err != nil || e.Cause == "" || e.Actor == "" {
				t.Errorf("%v: %s", err, line)
			}
			got = append(got, e.Kind)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", filter, got, want)
		}
	}
	all := stele("events")
	harness.Contains(t, all, "by client stele at 127.0.0.1 (name=retention.ms operation=set value=1h)",
		"client reason: the consumer is closed")
	if strings.Contains(all, "hunter2") {
		t.Errorf("a secret in\n%s", all)
	}
	harness.Contains(t, stele("partition history orders 0"), "[0, 10)", "the partition was created")
	fails(t, 2, []string{"events", "--kind", "gossip"}, "use node, election")
	fails(t, 2, []string{"partition", "history", "orders", "x"}, "such as orders 3")
	fails(t, 1, []string{"partition", "history", "t-nowhere", "0"}, "no such topic")
}

// --follow prints each new event exactly once.
func TestEventsFollow(t *testing.T) {
	t.Parallel()
	addr := startWithGroups(t, "group.initial.rebalance.delay.ms=0").Addr("PLAINTEXT").String()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out, status := new(harness.LockedBuffer), make(chan int, 1)
	go func() { status <- execute(ctx, []string{"events", "-f", "-b", addr}, strings.NewReader(""), out, out) }()
	runAt(addr, "", "topic", "create", "orders")
	harness.Until(t, "the topic's event", func() bool {
		return strings.Contains(out.String(), "orders: topic created")
	})
	member, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ConsumerGroup("next"), kgo.ConsumeTopics("orders"))
	if err != nil {
		t.Fatal(err)
	}
	defer member.Close()
	harness.Until(t, "the group's event", func() bool { return strings.Contains(out.String(), "member joined") })
	if cancel(); <-status != 0 || strings.Count(out.String(), "orders: topic created") != 1 {
		t.Error(out.String())
	}
}

// The first reader creates the internal event topic, which preserves all events across a restart. If the topic is
// disabled, events are lost at a restart.
func TestEventsOutliveARestart(t *testing.T) {
	t.Parallel()
	for setting, retained := range map[string]int{"ledger.topic.enable=true": 1, "ledger.topic.enable=false": 0} {
		dir := t.TempDir()
		life := func(do func(stele func(...string) string)) {
			n, err := startFor(t.Context(), dir, setting)
			if err != nil {
				t.Fatal(err)
			}
			defer n.Stop()
			do(func(args ...string) string { return runAt(n.Addr("PLAINTEXT").String(), "", args...).out })
		}
		life(func(stele func(...string) string) {
			stele("topic", "create", "first")
			if strings.Contains(stele("topic", "list", "--internal"), events.Topic) {
				t.Error("the topic is there before anybody asked")
			}
			harness.Contains(t, stele("events"), "first: topic created")
			harness.Until(t, "the topic", func() bool {
				return retained == 0 || strings.Contains(stele("consume", events.Topic, "-e"), "first")
			})
			stele("topic", "create", "last")
		})
		life(func(stele func(...string) string) {
			harness.Until(t, "a leader", func() bool {
				return strings.Contains(stele("events"), "first-0: leader change; cause: the partition had no leader")
			})
			all := stele("events", "--internal")
			if strings.Count(all, "topic created") != 2*retained ||
				strings.Contains(all+stele("topic", "list"), events.Topic) ||
				strings.Count(stele("topic", "list", "--internal"), events.Topic) != retained {
				t.Errorf("%s:\n%s", setting, all)
			}
		})
	}
}

// Forged records in the event topic cannot hide events, break the output or inject terminal escapes.
func TestEventsFromAPoisonedTopic(t *testing.T) {
	t.Parallel()
	n := startWithGroups(t, "group.initial.rebalance.delay.ms=0")
	addr := n.Addr("PLAINTEXT").String()
	runAt(addr, "", "events")
	harness.Until(t, "the topic", func() bool { return runAt(addr, "", "consume", events.Topic, "-e").out != "" })
	forger, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ClientID(interbroker.AdminClientID),
		kgo.DefaultProduceTopic(events.Topic))
	if err != nil {
		t.Fatal(err)
	}
	defer forger.Close()
	forged := []*kgo.Record{kgo.StringRecord("null"), kgo.StringRecord("["),
		kgo.StringRecord(`{"sequence":1,"kind":"\u001b[2J"}`),
		kgo.StringRecord(`{"sequence":2,"time":"2030-01-01T00:00:00+24:00"}`)}
	last := n.Ledger().Read(time.Now(), events.ID{}, 1).Last
	for sequence := range 500 {
		forged = append(forged, kgo.StringRecord(fmt.Sprintf(`{"incarnation":%q,"sequence":%d}`, last.Incarnation,
			sequence)))
	}
	if err := forger.ProduceSync(t.Context(), forged...).FirstErr(); err != nil {
		t.Fatal(err)
	}
	for _, format := range []string{"table", "json"} {
		if r := runAt(addr, "", "events", "-n", "0", "-o", format); strings.Contains(r.out, "\x1b") ||
			strings.Contains(r.err, "Marshal") || r.out == "" {
			t.Errorf("%s: %q, %s", format, r.out, r.err)
		}
	}
	follower := history.NewEventReader(forger)
	follower.NextAvailable(t.Context())
	runAt(addr, "", "topic", "create", "orders")
	for _, reader := range []*history.EventReader{follower, history.NewEventReader(forger)} {
		harness.Until(t, "the true event", func() bool {
			recorded, _ := reader.NextAvailable(t.Context())
			return slices.ContainsFunc(recorded, func(e *events.Event) bool {
				return e.Topic == "orders" && e.Kind == events.Admin
			})
		})
	}
}

// startWithGroups starts a node and waits for its group coordinator.
func startWithGroups(t *testing.T, set ...string) *node.Node {
	t.Helper()
	n, err := startFor(t.Context(), t.TempDir(), append([]string{"offsets.topic.num.partitions=1"}, set...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Stop)
	addr := n.Addr("PLAINTEXT").String()
	if r := runAt(addr, "", "topic", "create", "t"); r.status != 0 {
		t.Fatal(r.err)
	}
	c, err := kgo.NewClient(kgo.SeedBrokers(addr))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := kadm.NewClient(c).CommitOffsets(t.Context(), "first",
		kadm.OffsetsFromRecords(kgo.Record{Topic: "t"})); err != nil {
		t.Fatal(err)
	}
	return n
}
