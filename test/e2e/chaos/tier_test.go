//go:build chaos

package chaos

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/s3server"
)

const (
	tieredTopic      = "tiered"
	tieredPartitions = 3
)

// Producers and groups run on a tiered topic in a real S3 server, while nodes are killed and the store fails. Then all
// nodes lose their disks. After a restore, every uploaded record is at its offset and the groups resume.
func TestTieredClusterIsRestoredFromTheBucket(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "remote.log.manager.task.interval.ms=300", "remote.log.storage.snapshot.interval.ms=500",
		"log.segment.delete.delay.ms=2000", "remote.log.manager.orphan.check.interval.ms=5000")
	store, err := s3server.Start(t.Context(), folder(t), c.network.ip(0))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(store.Stop)
	for _, n := range c.nodes {
		n.settings, n.Prefix = append(n.settings, store.Settings("chaos")...), append(n.Prefix, "env", "NO_PROXY=*")
	}
	c.start()
	c.command(strings.Fields(fmt.Sprintf("topic create %s --if-not-exists -p %d -c remote.storage.enable=true "+
		"-c local.retention.bytes=1 -c internal.segment.bytes=131072", tieredTopic, tieredPartitions)))
	topics, history := []string{tieredTopic}, newHistory()
	c.settled("with the topic", topics...)
	load := newLoad(history, 200*time.Millisecond)
	t.Cleanup(load.cancel)
	load.startProducers(c.front, 8, topics)
	load.goes(func() {
		member := groupMember(c.front, "current", topics)
		defer member.CloseAllowingRebalance()
		load.consume(load.stopped, member, "current")
	})

	inStore := func(name string, f s3server.Fault, killed int) fault {
		return fault{name, func(c *cluster, order []int) {
			store.Inject(f)
			c.repairs = append(c.repairs, func() { store.Inject(nil) })
			c.crash(order[:killed]...)
		}}
	}
	checker := newChecker(t, c.front, history, topics...)
	check := func(when string) { checker.check(when, false) }
	// The first round is always an outage, during which a node restarts. The new leader of an empty partition would
	// wait for the store.
	c.awaitUploads(tieredPartitions)
	store.Inject(s3server.Unavailable)
	c.crash(0)
	c.heal()
	c.settled("during the outage", topics...)
	c.awaitLog(0, "SlowDown")
	store.Inject(nil)
	c.runFaults(source(t), faultDuration(t, 30*time.Second), append(slices.Clone(nodeFaults[:2]),
		inStore("lose the store's responses and kill one", s3server.Every(3, s3server.LoseResponse), 1),
		inStore("corrupt uploads and kill all", s3server.Every(2, s3server.Corrupt), 3),
		inStore("store outage", s3server.Unavailable, 0),
		inStore("slow store and kill one", func(w http.ResponseWriter, r *http.Request, next http.Handler) {
			<-time.After(time.Second)
			next.ServeHTTP(w, r)
		}, 1),
	), topics, check)
	load.cancel()
	checker.check("before the loss", true)

	// One group is behind the uploaded records, and "current" is ahead of them.
	behind := kadm.Offsets{}
	for p := range int32(tieredPartitions) {
		behind.AddOffset(tieredTopic, p, 10, checker.logs[topicPartition{tieredTopic, p}].epochs[9])
	}
	if err := kadm.NewClient(c.front.client()).CommitAllOffsets(t.Context(), "behind", behind); err != nil {
		t.Fatal(err)
	}
	uploaded := c.awaitUploads(2 * tieredPartitions)

	for _, n := range c.nodes {
		n.Kill()
		if err := os.RemoveAll(n.data); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range c.nodes {
		n.start()
	}
	c.awaitReady(c.nodes...)
	// Until the restore, the empty cluster serves only Stele's own commands.
	if out, status := c.once("", "doctor --in-sync --wait 30s --brokers 3"); status != 0 {
		t.Fatalf("the empty cluster has not formed, want three brokers:\n%s", out)
	}
	out, status := c.once("", "backup restore --yes --all")
	// Without a backup, the partitions end at different times, so the command exits with status 1.
	if t.Log(out); status != 0 && !strings.Contains(out, "the restore has finished") {
		t.Fatalf("the restore failed\n%s", c.logs())
	}
	c.settled("after the restore", topics...)
	c.checkRestored(checker.logs, uploaded)
	if out, status := c.once("", "backup verify --data"); status != 0 {
		t.Errorf("verify:\n%s", out)
	}
	c.finish()
}

// awaitUploads waits until all closed segments are uploaded and the snapshot has the given number of committed offsets.
// It returns the remote end offsets.
func (c *cluster) awaitUploads(offsets int) (ends [tieredPartitions]int64) {
	harness.Eventually(c.t, time.Minute, 200*time.Millisecond, func() error {
		var status struct {
			Partitions []struct{ Partition, RemoteEndOffset, LocalLogStartOffset, UploadLagSegments int64 }
		}
		out, _ := c.once("", "backup status -o json")
		if err := json.Unmarshal([]byte(out), &status); err != nil || len(status.Partitions) != tieredPartitions {
			return fmt.Errorf("backup status: %s", out)
		}
		for _, p := range status.Partitions {
			if ends[p.Partition] = p.RemoteEndOffset; p.UploadLagSegments > 0 || p.LocalLogStartOffset == 0 {
				return fmt.Errorf("backup status: %s", out)
			}
		}
		if out, _ = c.once("", "backup verify"); !strings.Contains(out, fmt.Sprint(offsets, " committed offsets")) {
			return fmt.Errorf("backup verify: %s", out)
		}
		return nil
	})
	return ends
}

// checkRestored appends a record to each partition, and reads the log as a new group and as the two restored ones.
func (c *cluster) checkRestored(before map[topicPartition]*seenLog, uploaded [tieredPartitions]int64) {
	t := c.t
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	producer := c.front.client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	committed, err := kadm.NewClient(producer).FetchOffsets(ctx, "current")
	if err != nil {
		t.Fatal(err)
	}
	var appended [tieredPartitions]int64 // after the gap of the restore
	for p, end := range uploaded {
		r, err := producer.ProduceSync(ctx, &kgo.Record{Topic: tieredTopic, Partition: int32(p),
			Key: []byte("new")}).First()
		if o, _ := committed.Lookup(tieredTopic, int32(p)); err != nil || r.Offset <= end || o.At <= 10 || o.At > end {
			t.Fatalf("partition %d was uploaded up to %d; appended at %d (%v); committed %d", p, end, r.Offset, err,
				o.At)
		}
		appended[p] = r.Offset
	}
	for _, group := range []string{"new", "behind", "current"} {
		var next [tieredPartitions]int64
		for p := range next {
			o, _ := committed.Lookup(tieredTopic, int32(p))
			next[p] = map[string]int64{"behind": 10, "current": o.At}[group]
		}
		member := groupMember(c.front, group, []string{tieredTopic})
		for left := tieredPartitions; left > 0; member.AllowRebalance() {
			fetches := member.PollFetches(ctx)
			if err := fetches.Err(); err != nil {
				t.Fatalf("group %s at %v of %v: %v\n%s", group, next, uploaded, err, c.logs())
			}
			for r := range fetches.RecordsAll() {
				old, key := before[topicPartition{tieredTopic, r.Partition}], string(r.Key)
				if next[r.Partition] == uploaded[r.Partition] {
					next[r.Partition] = appended[r.Partition]
				}
				switch {
				case r.Offset != next[r.Partition]:
					t.Fatalf("group %s read offset %d of partition %d, want %d", group, r.Offset, r.Partition,
						next[r.Partition])
				case r.Offset == appended[r.Partition]:
					left--
				case key != old.keys[r.Offset] || r.LeaderEpoch != old.epochs[r.Offset] || !valueFits(key, r.Value):
					t.Fatalf("offset %d of partition %d has %s in epoch %d, and had %s in epoch %d", r.Offset,
						r.Partition, key, r.LeaderEpoch, old.keys[r.Offset], old.epochs[r.Offset])
				}
				next[r.Partition]++
			}
		}
	}
	t.Logf("restored %v records", uploaded)
}
