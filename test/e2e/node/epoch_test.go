package node

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
)

// history is a topic with 20 records in three leader epochs: a from offset 0, b from 10, and the current epoch c from
// 15. Epochs without records lie between them.
type history struct {
	topic
	a, b, c int32
}

// writeHistory writes a history to each topic, restarting the node to bump the epoch.
func writeHistory(t testing.TB, n *node, names ...string) map[string]history {
	t.Helper()
	made := map[string]history{}
	c := n.dial(t)
	for _, name := range names {
		made[name] = history{topic: c.createTopic(name, 1)}
	}
	for i, size := range []int{10, 5, 5} {
		if i > 0 {
			n.Restart(t)
			n.Restart(t) // create an epoch without records
			c = n.dial(t)
		}
		for _, name := range names {
			h := made[name]
			epoch := c.leaderEpoch(h.topic)
			if p := c.produce(9, h.topic, 0, plain(size, stamp+int64([]int{0, 10, 15}[i]))); p.ErrorCode != 0 {
				t.Fatalf("produce to %s: error %d", name, p.ErrorCode)
			}
			*[]*int32{&h.a, &h.b, &h.c}[i] = epoch
			made[name] = h
		}
	}
	for name, h := range made {
		if h.a+1 >= h.b || h.b+1 >= h.c {
			t.Fatalf("%s: epochs %d, %d, %d leave no gap", name, h.a, h.b, h.c)
		}
	}
	return made
}

// A new topic has leader epoch 0; epoch 0 ends at 0, and at 10 after ten
// records.
func TestNewTopicHasLeaderEpochZero(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	if epoch := c.leaderEpoch(tp); epoch != 0 {
		t.Errorf("leader epoch %d, want 0", epoch)
	}
	c.wantEpochEnd(tp, 0, 0, epochEnd{0, 0, 0})
	c.mustProduce(tp, 0, plain(10, stamp))
	c.wantEpochEnd(tp, 0, 0, epochEnd{0, 0, 10})
}

var past struct {
	once   sync.Once
	n      *node
	made   map[string]history
	failed bool
}

// histories returns the histories on a shared node. They are read-only, except that each test that deletes records has
// its own.
func histories(t *testing.T) (*client, map[string]history) {
	t.Helper()
	if os.Getenv("STELE_NODE_TARGET") != "" {
		t.Skip("needs a node of its own")
	}
	past.once.Do(func() {
		past.failed = true
		n := newNode(filepath.Join(sharedDir, "history"))
		n.Run(t)
		past.n = n
		past.made = writeHistory(t, n, "plain", "deleted-5", "deleted-22", "deleted-24", "deleted-92", "deleted-all",
			"session", "session-epoch")
		past.failed = false
	})
	if past.failed {
		t.Fatal("the history could not be written")
	}
	return past.n.dial(t), past.made
}

// With epochs a, b and c from 0, 10 and 15, each ends where the next
// begins, and c at 20.
func TestEachEpochEndsWhereTheNextBegins(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	c.wantEpochEnd(h.topic, h.c, h.a, epochEnd{0, h.a, 10})
	c.wantEpochEnd(h.topic, h.c, h.b, epochEnd{0, h.b, 15})
	c.wantEpochEnd(h.topic, h.c, h.c, epochEnd{0, h.c, 20})
}

// An epoch without records has the end offset of the preceding epoch.
func TestUnusedEpochEndsWhereThePreviousOneDoes(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	c.wantEpochEnd(h.topic, h.c, h.a+1, epochEnd{0, h.a, 10})
}

// A future or undefined epoch returns (-1, -1) without an error.
func TestUnknownEpochHasNoEndOffset(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	c.wantEpochEnd(h.topic, h.c, h.c+1, epochEnd{0, -1, -1})
	c.wantEpochEnd(h.topic, h.c, -1, epochEnd{0, -1, -1})
}

// After DeleteRecords, an epoch entirely below the log start offset ends at that offset.
func TestDeletedEpochEndsAtTheLogStart(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["deleted-5"]
	c.mustDeleteRecords(h.topic, 12)
	c.wantEpochEnd(h.topic, h.c, h.a, epochEnd{0, h.a, 12})
	c.wantEpochEnd(h.topic, h.c, h.b, epochEnd{0, h.b, 15})
	c.mustDeleteRecords(h.topic, 15)
	c.wantEpochEnd(h.topic, h.c, h.a, epochEnd{0, h.a, 15})
	c.wantEpochEnd(h.topic, h.c, h.b, epochEnd{0, h.b, 15})
}

// An older current leader epoch, including -2, returns FENCED_LEADER_EPOCH, a newer
// one returns UNKNOWN_LEADER_EPOCH, and -1 skips the check.
func TestCurrentEpochIsChecked(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	c.wantEpochEnd(h.topic, h.c-1, h.a, epochEnd{74, -1, -1})
	c.wantEpochEnd(h.topic, h.c+1, h.a, epochEnd{75, -1, -1})
	c.wantEpochEnd(h.topic, -1, h.a, epochEnd{0, h.a, 10})
	c.wantEpochEnd(h.topic, -2, h.a, epochEnd{74, -1, -1})
}

// OffsetForLeaderEpoch v2, which has no replica ID, gives the same results as v4; v1 closes the
// connection.
func TestOffsetForLeaderEpochAgreesAcrossVersions(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	for version := int16(2); version <= 4; version++ {
		if got, want := c.offsetForEpoch(version, h.topic, 0, h.c, h.b), (epochEnd{0, h.b, 15}); got != want {
			t.Errorf("v%d: %+v, want %+v", version, got, want)
		}
	}
	c.write(unhex("0000000f 0017 0001 00000063 0001 78 00000000"))
	c.closed()
}

// OffsetForLeaderEpoch and Fetch v12 return UNKNOWN_TOPIC_OR_PARTITION for an
// unknown partition, and Fetch v13 returns UNKNOWN_TOPIC_ID for an unknown topic ID.
func TestUnknownTopicsPartitionsAndIDsAreRejected(t *testing.T) {
	t.Parallel()
	c := shared(t).dial(t)
	tp := c.topic(1)
	nowhere := topic{name: "no-such-topic", id: [16]byte{1, 2, 3}}
	if got, want := c.offsetForEpoch(4, nowhere, 0, -1, 0), (epochEnd{3, -1, -1}); got != want {
		t.Errorf("OffsetForLeaderEpoch of an unknown topic: %+v, want %+v", got, want)
	}
	if got, want := c.offsetForEpoch(4, tp, 7, -1, 0), (epochEnd{3, -1, -1}); got != want {
		t.Errorf("OffsetForLeaderEpoch of an unknown partition: %+v, want %+v", got, want)
	}
	beyond := at(tp, 0)
	beyond.partition = 7
	for _, test := range []struct {
		version int16
		at      position
		want    int16
	}{{12, at(nowhere, 0), 3}, {12, beyond, 3}, {13, at(nowhere, 0), 100}, {13, beyond, 3}, {18, at(topic{}, 0), 100}} {
		if p := c.fetch(test.version, test.at); p.ErrorCode != test.want || p.HighWatermark != -1 {
			t.Errorf("Fetch v%d of %q-%d: error %d, high watermark %d; want error %d and -1", test.version,
				test.at.topic.name, test.at.partition, p.ErrorCode, p.HighWatermark, test.want)
		}
	}
}

// checkpointOf returns the expected contents of leader-epoch-checkpoint.
func checkpointOf(h history) string {
	return fmt.Sprintf("0\n3\n%d 0\n%d 10\n%d 15\n", h.a, h.b, h.c)
}

// wantEnds verifies the epoch end offsets of h under the current leader epoch.
func (c *client) wantEnds(h history) {
	c.t.Helper()
	now := c.leaderEpoch(h.topic)
	c.wantEpochEnd(h.topic, now, h.a, epochEnd{0, h.a, 10})
	c.wantEpochEnd(h.topic, now, h.b, epochEnd{0, h.b, 15})
	c.wantEpochEnd(h.topic, now, h.c, epochEnd{0, h.c, 20})
}

// A deleted leader epoch checkpoint is rebuilt at startup with the same end offsets.
func TestLostEpochCheckpointIsRebuilt(t *testing.T) {
	t.Parallel()
	n := start(t)
	h := writeHistory(t, n, "lost")["lost"]
	n.Shutdown(t)
	if got, want := string(n.read(t, n.path("lost", "leader-epoch-checkpoint"))), checkpointOf(h); got != want {
		t.Errorf("checkpoint: %q, want %q", got, want)
	}
	if err := os.Remove(n.path("lost", "leader-epoch-checkpoint")); err != nil {
		t.Fatal(err)
	}
	n.Run(t)
	n.dial(t).wantEnds(h)
}

// A leader epoch checkpoint with a wrong entry count is set aside and rebuilt with the
// same end offsets.
func TestDamagedEpochCheckpointIsRebuilt(t *testing.T) {
	t.Parallel()
	n := start(t)
	h := writeHistory(t, n, "damaged")["damaged"]
	n.Shutdown(t)
	damaged := strings.Replace(checkpointOf(h), "\n3\n", "\n5\n", 1)
	if err := os.WriteFile(n.path("damaged", "leader-epoch-checkpoint"), []byte(damaged), 0o644); err != nil {
		t.Fatal(err)
	}
	n.Run(t)
	n.dial(t).wantEnds(h)
	if kept, _ := filepath.Glob(n.path("damaged", "*.corrupt-*")); len(kept) != 1 {
		t.Errorf("the damaged checkpoint was not set aside: %v", kept)
	}
}

// Epoch end offsets survive kill -9, and the leader epoch is bumped.
func TestEpochEndOffsetsSurviveAKill(t *testing.T) {
	t.Parallel()
	n := start(t)
	h := writeHistory(t, n, "killed")["killed"]
	n.Kill()
	n.Run(t)
	c := n.dial(t)
	c.wantEnds(h)
	if now := c.leaderEpoch(h.topic); now <= h.c {
		t.Errorf("the leader epoch is %d, was %d", now, h.c)
	}
}

// After two restarts without writes, the first empty epoch resolves to the last record's
// epoch and the current one to itself, both ending at 20. ListOffsets for the latest offset returns the leader's epoch,
// not the last batch's.
func TestEpochsWithoutDataEndAtTheLogEnd(t *testing.T) {
	t.Parallel()
	n := start(t)
	h := writeHistory(t, n, "quiet")["quiet"]
	n.Restart(t)
	c := n.dial(t)
	d := c.leaderEpoch(h.topic)
	c.wantOffset(h.topic, -1, found{20, -1, d})
	n.Restart(t)
	c = n.dial(t)
	f := c.leaderEpoch(h.topic)
	if d <= h.c || f <= d {
		t.Fatalf("epochs %d, %d, %d do not rise", h.c, d, f)
	}
	c.wantEpochEnd(h.topic, f, d, epochEnd{0, h.c, 20})
	c.wantEpochEnd(h.topic, f, f, epochEnd{0, f, 20})
}

// After kill -9 and a restart within the session timeout, the leader epoch is
// above the old one before the first produce is accepted.
func TestLeaderEpochRisesAfterAKill(t *testing.T) {
	t.Parallel()
	n := start(t)
	c := n.dial(t)
	tp := c.topic(1)
	old := c.leaderEpoch(tp)
	c.mustProduce(tp, 0, plain(1, stamp))
	n.Kill()
	n.Run(t)
	c = n.dial(t)
	for {
		p := c.produce(9, tp, 0, plain(1, stamp))
		if p.ErrorCode == 0 {
			break
		}
		if p.ErrorCode != 3 && p.ErrorCode != 6 && p.ErrorCode != 5 {
			t.Fatalf("produce after the restart: error %d", p.ErrorCode)
		}
	}
	stored := batches(t, c.stored(tp, 0))
	if len(stored) != 2 || stored[1].PartitionLeaderEpoch() <= old ||
		c.leaderEpoch(tp) != stored[1].PartitionLeaderEpoch() {
		t.Errorf("%d batches, the last in epoch %d; the old epoch was %d, Metadata returned %d", len(stored),
			stored[len(stored)-1].PartitionLeaderEpoch(), old, c.leaderEpoch(tp))
	}
}

// Batches carry the epoch in which they were appended, whatever the producer put
// there.
func TestBatchesCarryTheirEpoch(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	var got []string
	for _, b := range batches(t, c.stored(h.topic, 0)) {
		got = append(got, fmt.Sprintf("%d:%d-%d", b.PartitionLeaderEpoch(), b.BaseOffset(), b.LastOffset()))
	}
	want := []string{fmt.Sprintf("%d:0-9", h.a), fmt.Sprintf("%d:10-14", h.b), fmt.Sprintf("%d:15-19", h.c)}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("epochs and offsets: %v, want %v", got, want)
	}
	tp := c.topic(1)
	sent := put32(exampleA(), atEpoch, 99)
	c.mustProduce(tp, 0, bytes.Clone(sent))
	if b := batches(t, c.stored(tp, 0))[0]; b.PartitionLeaderEpoch() != c.leaderEpoch(tp) ||
		!bytes.Equal(b[atMagic:], sent[atMagic:]) {
		t.Errorf("stored %x, sent %x", []byte(b), sent)
	}
}

// From Fetch v16 on, FENCED_LEADER_EPOCH includes the current leader, its epoch and
// its address. UNKNOWN_LEADER_EPOCH never does.
func TestFencedResponseNamesTheLeader(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	for _, version := range []int16{9, 11, 12, 13, 15, 16, 17, 18} {
		where := at(h.topic, 0)
		where.epoch = h.c - 1
		resp := c.fetchAll(version, fetchRequest(where))
		p := c.only(resp)
		leader, epoch, brokers := int32(-1), int32(-1), 0
		if version >= 16 {
			leader, epoch, brokers = 1, h.c, 1
		}
		if p.ErrorCode != 74 || p.CurrentLeader.LeaderID != leader || p.CurrentLeader.LeaderEpoch != epoch ||
			len(resp.Brokers) != brokers {
			t.Errorf("v%d: error %d, leader %+v, %d brokers", version, p.ErrorCode, p.CurrentLeader, len(resp.Brokers))
		}
		if brokers == 1 && (resp.Brokers[0].NodeID != 1 ||
			fmt.Sprintf("%s:%d", resp.Brokers[0].Host, resp.Brokers[0].Port) != c.conn.RemoteAddr().String()) {
			t.Errorf("v%d: endpoint %+v, connected to %s", version, resp.Brokers[0], c.conn.RemoteAddr())
		}
		where.epoch = h.c + 1
		resp = c.fetchAll(version, fetchRequest(where))
		if p := c.only(resp); p.ErrorCode != 75 || p.CurrentLeader.LeaderID != -1 || len(resp.Brokers) != 0 {
			t.Errorf("v%d, unknown epoch: error %d, leader %+v, %d brokers", version, p.ErrorCode, p.CurrentLeader,
				len(resp.Brokers))
		}
	}
}

// ListOffsets returns the leader's epoch for the latest offset, the first epoch for the
// earliest, and no tiered offset.
func TestSpecialOffsetsCarryTheirEpochs(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	c.wantOffset(h.topic, -1, found{20, -1, h.c})
	c.wantOffset(h.topic, -2, found{0, -1, h.a})
	c.wantOffset(h.topic, -4, found{0, -1, h.a})
	c.wantOffset(h.topic, -5, found{-1, -1, -1})
	c.wantOffset(h.topic, -6, found{-1, -1, -1})
}

// A timestamp lookup returns the matching record's epoch, and nothing for a time after the
// last record.
func TestLookupByTimeReturnsTheEpochOfTheRecord(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	c.wantOffset(h.topic, stamp+12, found{12, stamp + 12, h.b})
	c.wantOffset(h.topic, stamp+20, found{-1, -1, -1})
	c.wantOffset(h.topic, 0, found{0, stamp, h.a})
}

// ListOffsets rejects a stale or future current leader epoch in every version
// that has the field.
func TestListOffsetsChecksTheEpoch(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	for version := int16(4); version <= 11; version++ {
		for _, test := range []struct {
			epoch int32
			want  int16
		}{{h.c - 1, 74}, {h.c + 1, 75}, {h.c, 0}, {-1, 0}, {-2, 74}} {
			p := c.offset(version, h.topic, 0, -1, test.epoch)
			if p.ErrorCode != test.want ||
				(test.want != 0 && (p.Offset != -1 || p.LeaderEpoch != -1 || p.Timestamp != -1)) {
				t.Errorf("v%d, epoch %d: %+v, want error %d", version, test.epoch, p, test.want)
			}
		}
	}
}

// After all records are deleted, the earliest and latest offsets are equal and carry the current
// epoch.
func TestEmptiedLogHasEqualEarliestAndLatestOffsets(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["deleted-all"]
	c.mustDeleteRecords(h.topic, 20)
	c.wantOffset(h.topic, -2, found{20, -1, h.c})
	c.wantOffset(h.topic, -1, found{20, -1, h.c})
}

// OffsetForLeaderEpoch handles known, skipped, unknown and deleted epochs, and a wrong
// current epoch.
func TestEndOffsetsOfEpochsAreLookedUp(t *testing.T) {
	t.Parallel()
	c, made := histories(t)
	h := made["plain"]
	for requested, want := range map[int32]epochEnd{
		h.a: {0, h.a, 10}, h.b - 1: {0, h.a, 10}, h.b: {0, h.b, 15}, h.c - 1: {0, h.b, 15}, h.c: {0, h.c, 20},
		h.c + 1: {0, -1, -1}, -1: {0, -1, -1},
	} {
		c.wantEpochEnd(h.topic, h.c, requested, want)
	}
	deleted := made["deleted-92"]
	c.mustDeleteRecords(deleted.topic, 15)
	c.wantEpochEnd(deleted.topic, deleted.c, deleted.a, epochEnd{0, deleted.a, 15})
	c.wantEpochEnd(deleted.topic, deleted.c-1, deleted.a, epochEnd{74, -1, -1})
	c.wantEpochEnd(deleted.topic, deleted.c+5, deleted.a, epochEnd{75, -1, -1})
}
