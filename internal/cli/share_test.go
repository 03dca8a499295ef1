package cli

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// A share group is consumed, listed, described and reset, and explain names a redelivered record and its holder.
func TestShareGroupCommands(t *testing.T) {
	t.Parallel()
	n, err := startFor(t.Context(), t.TempDir(), "offsets.topic.num.partitions=1",
		"share.coordinator.state.topic.num.partitions=1", "group.share.assignment.interval.ms=0")
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	addr := n.Addr("PLAINTEXT").String()
	run := func(status int, command string, words ...string) {
		t.Helper()
		r := runAt(addr, "a\nb\nc\n", strings.Fields(command)...)
		text := strings.Join(strings.Fields(r.out+r.err), " ")
		for _, want := range append(words, "") {
			if r.status != status || !strings.Contains(text, want) {
				t.Fatalf("%s: status %d, want %d and %q in:\n%s%s", command, r.status, status, want, r.out, r.err)
			}
		}
	}
	run(0, "topic create jobs -p 1")
	run(0, "produce jobs")
	run(2, "consume jobs --share-group workers --from earliest", "share.auto.offset.reset")
	run(0, "group reset-offsets workers --share --topic jobs --to earliest --execute")
	run(0, "config set --group workers share.delivery.count.limit=9")
	run(1, "config set --group workers share.delivery.count.limit=99", "range 2 to 10")
	run(0, "config get --group workers", "share.delivery.count.limit 9")
	run(0, "config set --group workers --delete share.delivery.count.limit")
	run(0, "config get --group workers share.delivery.count.limit", "share.delivery.count.limit 5")
	run(0, "group list", "workers Empty share")
	run(0, "consume jobs --share-group workers --count 1 --format %o=%v", "0=a")
	run(0, "group describe workers", "protocol share", "jobs 0 1 - 3 2")
	run(0, "consume jobs --share-group workers --count 1 --acknowledge release --format %o=%v", "1=b")

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs"),
		kgo.ClientID("stuck"), kgo.FetchMaxWait(100*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	if err := cl.PollFetches(ctx).Err(); err != nil {
		t.Fatal(err)
	}
	run(0, "group explain workers", "redelivered", "times, now held by member", "client stuck at", "--from 1 --count 1")
	run(1, "group reset-offsets workers --topic jobs --to 0 --execute", "stop its consumers")
	cl.Close()
	harness.Eventually(t, time.Minute, 10*time.Millisecond, func() error {
		if r := runAt(addr, "", "group", "delete-offsets", "--yes", "workers", "--topic", "jobs"); r.status != 0 {
			return errors.New(r.err)
		}
		return nil
	})
	run(0, "group delete --yes workers")
	run(1, "group describe workers", "no such group")

	run(0, "consume jobs --group readers --from earliest --stop-at-end")
	run(1, "consume jobs --share-group readers --count 1", "readers exists and is not a share group")
}

func TestShareConsumeWithACountDoesNotFetchFarBeyondIt(t *testing.T) {
	t.Parallel()
	n, err := startFor(t.Context(), t.TempDir(), "offsets.topic.num.partitions=1",
		"share.coordinator.state.topic.num.partitions=1", "group.share.assignment.interval.ms=0")
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	addr := n.Addr("PLAINTEXT").String()
	var r result
	for _, command := range []string{
		"topic create jobs -p 1", "produce jobs",
		"group reset-offsets workers --share --topic jobs --to earliest --execute",
		"consume jobs --share-group workers --count 563",
	} {
		if r = runAt(addr, strings.Repeat("job\n", 1000), strings.Fields(command)...); r.status != 0 {
			t.Fatalf("%s: %s", command, r.err)
		}
	}
	if printed := strings.Count(r.out, "job\n"); printed != 563 {
		t.Errorf("%d records were printed", printed)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cl, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs"))
	if err != nil {
		t.Fatal(err)
	}
	defer cl.Close()
	for {
		fetches := cl.PollRecords(ctx, 1)
		if err := fetches.Err(); err != nil {
			t.Fatal(err)
		}
		for r := range fetches.RecordsAll() {
			if r.Offset == 700 { // a second fetch of 500 records would have included it
				if r.DeliveryCount() != 1 {
					t.Errorf("the next member gets offset 700 in delivery attempt %d", r.DeliveryCount())
				}
				return
			}
		}
	}
}
