package replication

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

// writeSegments writes 6 batches of 5 records to a new topic, each in a segment of its own, and returns the log.
func (c *cluster) writeSegments(topic string, replicas ...int32) []byte {
	c.t.Helper()
	c.create(topic, replicas, "internal.segment.bytes=200")
	c.led(topic, replicas[0], replicas...)
	for i := range 6 {
		c.mustProduce(replicas[0], topic, -1, "v", 5*i, 5)
	}
	return c.equal(topic, 30, replicas...)
}

func (n *node) segment(topic string, base int) string {
	return filepath.Join(n.Dir, topic+"-0", fmt.Sprintf("%020d.log", base))
}

// flip inverts a bit of a segment in place and returns the file's new content.
func (n *node) flip(topic string, base, position int) []byte {
	n.t.Helper()
	data, err := os.ReadFile(n.segment(topic, base))
	if err != nil {
		n.t.Fatal(err)
	}
	f, err := os.OpenFile(n.segment(topic, base), os.O_WRONLY, 0)
	if err != nil {
		n.t.Fatal(err)
	}
	data[position] ^= 0x10
	_, err = f.WriteAt(data[position:position+1], int64(position))
	if err = errors.Join(err, f.Close()); err != nil {
		n.t.Fatal(err)
	}
	return data
}

func (c *cluster) untilMetric(broker int32, series, want string) {
	c.t.Helper()
	c.until(fmt.Sprintf("%s of broker %d is %s", series, broker, want), func() (bool, string) {
		got := c.brokers[broker].metric(series)
		return got == want, got
	})
}

// The leader and both followers of one topic are damaged in different segments, and so is the only replica of another.
func TestTheScrubRepairsLeadersAndFollowersAndKeepsTheLastCopy(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "log.initial.task.delay.ms=0", "log.scrub.interval.ms=0")
	want, alone := c.writeSegments("t", 1, 2, 3), c.writeSegments("alone", 3)
	c.brokers[1].flip("t", 5, record.HeaderSize+6) // a record
	c.brokers[2].flip("t", 10, 7)                  // the base offset
	c.brokers[3].flip("t", 25, 15)                 // the leader epoch, in the active segment
	damaged := c.brokers[3].flip("alone", 0, record.HeaderSize+6)

	for id := range c.brokers {
		c.untilMetric(id, "stele_log_repaired_segments_total", "1")
	}
	got := c.equal("t", 30, 1, 2, 3)
	records := values(t, got)
	for offset := range int64(30) {
		if records[offset] != fmt.Sprint("v", offset) || !bytes.Equal(got, want) {
			t.Fatalf("offset %d has %q; the log has %d bytes, and had %d", offset, records[offset], len(got), len(want))
		}
	}
	c.led("t", 1, 1, 2, 3)
	c.mustProduce(1, "t", -1, "v", 30, 5)
	c.equal("t", 35, 1, 2, 3)

	last := c.brokers[3]
	c.until("the last copy is reported", func() (bool, string) {
		return len(last.Lines("segment-unrepaired", "alone-0", "move consumers to offset 5,")) == 1, "no event"
	})
	last.stop()
	last.Settings = append(last.Settings, "log.scrub.bytes.per.second=0") // the checkpoint must restore the damage
	last.Run(t)
	c.led("alone", 3, 3)
	c.until("the damaged batch is not served", func() (bool, string) {
		_, _, err := c.read(3, "alone", 0)
		return errors.Is(err, kerr.InvalidRecord), fmt.Sprint(err) // the code for franz-go
	})
	if rest, _, err := c.read(3, "alone", 5); err != nil || !bytes.Equal(rest, alone[len(damaged):]) {
		t.Errorf("%d bytes of intact records are served, want %d: %v", len(rest), len(alone)-len(damaged), err)
	}
	if kept, err := os.ReadFile(last.segment("alone", 0)); !bytes.Equal(kept, damaged) {
		t.Errorf("the last copy was changed: %v", err)
	}
	c.mustProduce(3, "alone", -1, "v", 30, 5)
	c.untilMetric(3, "stele_log_damaged_segments", "1")
}

// With the scrub disabled, a follower that rejects a batch makes the leader check it.
func TestALeaderRepairsABatchThatAFollowerRejects(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "log.scrub.bytes.per.second=0")
	c.writeSegments("t", 1, 2, 3)
	c.brokers[3].stop()
	c.led("t", 1, 1, 2)
	c.mustProduce(1, "t", -1, "v", 30, 5)
	want := c.equal("t", 35, 1, 2)
	c.brokers[1].flip("t", 30, record.HeaderSize+6)
	c.brokers[3].Run(t)
	c.led("t", 1, 1, 2, 3)
	if got := c.equal("t", 35, 1, 2, 3); !bytes.Equal(got, want) {
		t.Errorf("the log has %d bytes, and had %d", len(got), len(want))
	}
}

// The only replica is damaged in its active segment, and the broker crashes before anything can be done about it.
func TestTheLastCopySurvivesACrashAndCanBeSalvaged(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, "log.scrub.bytes.per.second=0")
	n := c.brokers[1]
	c.create("t", []int32{1})
	c.led("t", 1, 1)
	for i := range 3 {
		c.mustProduce(1, "t", -1, "v", 5*i, 5)
	}
	second := record.Batch(c.equal("t", 15, 1)).Length()
	n.stop() // flushes the log
	n.Run(t)
	c.led("t", 1, 1)
	c.mustProduce(1, "t", -1, "v", 15, 5)
	damaged := n.flip("t", 0, second+record.HeaderSize+6)
	salvage := func(flags ...string) (string, error) {
		args := append([]string{"log", "salvage", filepath.Dir(n.segment("t", 0))}, flags...)
		out, err := exec.Command(harness.MustBinary(t), args...).CombinedOutput()
		return string(out), err
	}
	if out, err := salvage("--execute"); err == nil || !strings.Contains(out, "stop it first") {
		t.Fatalf("on a running node: %v: %s", err, out)
	}
	n.Kill()

	n.Run(t)
	c.until("the log names the command", func() (bool, string) {
		return len(n.Lines("t-0", "stele log salvage")) > 0, n.Log()
	})
	if _, err := c.produce(1, "t", -1, "w", 0, 1); err == nil {
		t.Fatal("the partition accepted a record")
	}
	n.stop()
	if out, err := salvage("--dry-run"); err != nil || !strings.Contains(out, "would lose offsets 5 to 9") {
		t.Fatalf("dry run: %v: %s", err, out)
	}
	if kept, err := os.ReadFile(n.segment("t", 0)); !bytes.Equal(kept, damaged) {
		t.Fatalf("the last copy was changed: %v", err)
	}
	if out, err := salvage("--execute"); err != nil || !strings.Contains(out, "lost offsets 5 to 9") {
		t.Fatalf("%v: %s", err, out)
	}

	n.Run(t)
	c.led("t", 1, 1)
	c.mustProduce(1, "t", -1, "v", 20, 5)
	records := values(t, c.equal("t", 25, 1))
	for offset := range int64(25) {
		if got, ok := records[offset]; ok != (offset < 5 || offset > 9) || (ok && got != fmt.Sprint("v", offset)) {
			t.Errorf("offset %d has %q", offset, got)
		}
	}
}

// After a full outage the metadata still names the other replica as the leader, although it may never return.
func TestADamagedReplicaIsTruncatedOnlyWhenAnotherOneLeads(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "log.scrub.bytes.per.second=0")
	c.create("t", []int32{2, 3})
	c.led("t", 2, 2, 3)
	for i := range 3 {
		c.mustProduce(2, "t", -1, "v", 5*i, 5)
	}
	want, leader, follower := c.equal("t", 15, 2, 3), c.brokers[2], c.brokers[3]
	follower.stop() // flushes the log
	follower.Run(t)
	c.led("t", 2, 2, 3)
	leader.Pause()
	follower.Kill()
	damaged := follower.flip("t", 0, record.HeaderSize+6)
	follower.Run(t)
	c.until("the partition has no leader", func() (bool, string) {
		s, err := c.describe(1, "t")
		return err == nil && s.leader < 0, fmt.Sprint(s, err)
	})
	if kept, err := os.ReadFile(follower.segment("t", 0)); !bytes.Equal(kept, damaged) {
		t.Fatalf("the only available copy was changed: %v", err)
	}
	leader.Resume()
	c.led("t", 2, 2, 3)
	if got := c.equal("t", 15, 2, 3); !bytes.Equal(got, want) {
		t.Errorf("the log has %d bytes, and had %d", len(got), len(want))
	}
}

func TestAFullOutageWithOneDamagedReplicaNeedsNoOperator(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3, "log.scrub.bytes.per.second=0")
	c.create("t", []int32{1, 2, 3})
	c.led("t", 1, 1, 2, 3)
	for i := range 3 {
		c.mustProduce(1, "t", -1, "v", 5*i, 5)
	}
	want := c.equal("t", 15, 1, 2, 3)
	c.brokers[3].stop() // flushes the log
	c.brokers[3].Run(t)
	c.led("t", 1, 1, 2, 3)
	for _, n := range c.brokers {
		n.Pause() // so that no replica leaves the ISR
	}
	// Kill waits for the exit, during which the controller could fence one broker while the others still seem alive.
	for _, n := range c.brokers {
		_ = n.Cmd.Process.Kill()
	}
	for _, n := range c.brokers {
		n.Kill()
	}
	c.brokers[3].flip("t", 0, len(want)/3*2+15) // the last batch's leader epoch, which would win the election
	// Replica 3 is removed from the ISR last, so it is the last known leader.
	for _, id := range []int32{1, 2} {
		c.brokers[id].Launch(t)
	}
	for _, id := range []int32{1, 2} {
		c.brokers[id].AwaitReady(t)
	}
	c.until("the partition waits for replica 3", func() (bool, string) {
		s, err := c.describe(1, "t")
		return err == nil && s.leader < 0 && slices.Contains(slices.Concat(s.elr, s.last), 3), fmt.Sprint(s, err)
	})
	c.brokers[3].Run(t)
	c.state("t", func(s state) bool { return s.leader > 0 && len(s.isr) == 3 })
	if got := c.equal("t", 15, 1, 2, 3); !bytes.Equal(got, want) {
		t.Errorf("the log has %d bytes, and had %d", len(got), len(want))
	}
}
