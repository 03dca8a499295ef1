//go:build chaos

package chaos

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
)

// audit compares acknowledged and consumed records with the files of every replica, which it decodes with franz-go. It
// is safe for concurrent use.
type audit struct {
	history *history

	mu    sync.Mutex
	views map[topicPartition]*consumed
}

// consumed is what the consumers of a partition have seen.
type consumed struct {
	shown   map[int64]identity
	skipped map[int64]string // by which group
	next    map[string]int64 // by group: highest consumed offset + 1
}

// identity distinguishes records written at the same offset.
type identity struct {
	key   string
	epoch int32
}

func identityOf(r *kgo.Record) identity { return identity{string(r.Key), r.LeaderEpoch} }

// replicaLog is the log of one replica as it lies on disk.
type replicaLog struct {
	records map[int64]identity
	hidden  map[int64]string // why consumers are not shown a record
	latest  map[string]int64 // the last offset of each key
}

// Why a consumer may skip an offset.
const (
	gapControl   = "control batch"
	gapAborted   = "aborted"
	gapCompacted = "compacted"
)

func newAudit(l *history) *audit { return &audit{history: l, views: map[topicPartition]*consumed{}} }

// view must be called with mu held.
func (c *audit) view(tp topicPartition) *consumed {
	if c.views[tp] == nil {
		c.views[tp] = &consumed{shown: map[int64]identity{}, skipped: map[int64]string{}, next: map[string]int64{}}
	}
	return c.views[tp]
}

// saw records one partition's records from a group member's fetch. They may repeat earlier ones after a rebalance.
func (c *audit) saw(group string, records []*kgo.Record) {
	c.mu.Lock()
	defer c.mu.Unlock()
	tp := topicPartition{records[0].Topic, records[0].Partition}
	v := c.view(tp)
	next := min(v.next[group], records[0].Offset)
	for _, r := range records {
		if r.Offset < next {
			c.history.fault("%s: %v: offset %d follows %d", group, tp, r.Offset, next-1)
		}
		for ; next < r.Offset; next++ {
			v.skipped[next] = group
		}
		if before, ok := v.shown[r.Offset]; ok && before != identityOf(r) {
			c.history.fault("%s: %v offset %d: was %v, is %v", group, tp, r.Offset, before, identityOf(r))
		}
		v.shown[r.Offset], next = identityOf(r), r.Offset+1
	}
	v.next[group] = max(v.next[group], next)
}

// awaitEnd waits until a group has read past all that was acknowledged in the topics.
func (c *audit) awaitEnd(t *testing.T, group string, topics ...string) {
	t.Helper()
	records, _, _ := c.history.snapshot()
	position := func(tp topicPartition) int64 {
		c.mu.Lock()
		defer c.mu.Unlock()
		return c.view(tp).next[group]
	}
	harness.Eventually(t, 2*time.Minute, 50*time.Millisecond, func() error {
		for ; len(records) > 0; records = records[1:] {
			r := records[0]
			if slices.Contains(topics, r.Topic) && position(r.topicPartition) <= r.Offset {
				return fmt.Errorf("%s stays at offset %d of %v, though %d was acknowledged", group,
					position(r.topicPartition), r.topicPartition, r.Offset)
			}
		}
		return nil
	})
}

// take checks the logs of stopped nodes and reports every violation. compacted is set if the run outlasted the
// compaction lag.
func (c *audit) take(t *testing.T, nodes []*node, compacted bool) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	records, _, _ := c.history.snapshot()
	promised := map[topicPartition]map[int64]string{}
	for _, r := range records {
		if promised[r.topicPartition] == nil {
			promised[r.topicPartition] = map[int64]string{}
		}
		if other, ok := promised[r.topicPartition][r.Offset]; ok {
			c.history.fault("%v offset %d was acknowledged for %s and for %s", r.topicPartition, r.Offset, other, r.Key)
		}
		promised[r.topicPartition][r.Offset] = r.Key
	}
	gaps := map[string]int{}
	for tp, keys := range promised {
		var logs []replicaLog
		known := maps.Clone(c.view(tp).shown)
		for i, n := range nodes {
			log := c.readReplica(t, filepath.Join(n.data, fmt.Sprintf("%s-%d", tp.Topic, tp.Partition)))
			c.checkReplica(fmt.Sprintf("node %d: %v", i+1, tp), tp, log, keys, known)
			logs = append(logs, log)
		}
		for offset, group := range c.view(tp).skipped {
			why := logs[0].hidden[offset]
			if slices.ContainsFunc(logs, func(l replicaLog) bool { return l.compacted(tp, offset, keys[offset]) }) {
				why = gapCompacted
			}
			if why == "" {
				c.history.fault("%s skipped %v offset %d, where the log has %v", group, tp, offset,
					logs[0].records[offset])
			}
			gaps[why]++
		}
	}
	if _, _, wrong := c.history.snapshot(); len(wrong) > 0 {
		t.Fatalf("the census found %d faults:\n%s", len(wrong), strings.Join(wrong[:min(20, len(wrong))], "\n"))
	}
	t.Logf("census: %d acknowledged records in each of %d replicas; offsets that consumers skipped: %v", len(records),
		len(nodes), gaps)
	if gaps[gapControl] == 0 || gaps[gapAborted] == 0 || (compacted && gaps[gapCompacted] == 0) {
		t.Error("consumers did not meet every kind of gap")
	}
}

// checkReplica compares a log with the acknowledged keys, the consumed records and the other replicas, and adds its
// records to known.
func (c *audit) checkReplica(
	name string, tp topicPartition, log replicaLog, promised map[int64]string, known map[int64]identity,
) {
	for offset, key := range promised {
		if log.records[offset].key != key && !log.compacted(tp, offset, key) {
			c.history.fault("%s offset %d: %s was acknowledged, the log has %v", name, offset, key, log.records[offset])
		}
	}
	for offset, shown := range c.view(tp).shown {
		if log.hidden[offset] != "" || (log.records[offset] != shown && !log.compacted(tp, offset, shown.key)) {
			c.history.fault("%s offset %d: consumers were shown %v, the log has %v %s", name, offset, shown,
				log.records[offset], log.hidden[offset])
		}
	}
	for offset, r := range log.records {
		if other, ok := known[offset]; ok && other != r {
			c.history.fault("%s offset %d: %v here, %v elsewhere", name, offset, r, other)
		}
		known[offset] = r
		// Only the transactional producer abandons records. Any other unacknowledged record is a duplicate.
		if _, ok := promised[offset]; !ok && tp.Topic != transactionalTopic {
			c.history.fault("%s offset %d: %v was not acknowledged there", name, offset, r)
		}
	}
}

// compacted reports whether the record at offset was removed in favor of a later one with the same key.
func (l replicaLog) compacted(tp topicPartition, offset int64, key string) bool {
	_, there := l.records[offset]
	return tp.Topic == compactedTopic && !there && l.latest[key] > offset
}

// readReplica reads the segments in a directory. The numbers in the keys of each idempotent producer must rise.
func (c *audit) readReplica(t *testing.T, dir string) replicaLog {
	t.Helper()
	log := replicaLog{records: map[int64]identity{}, hidden: map[int64]string{}, latest: map[string]int64{}}
	open := map[int64][]int64{} // the offsets of each producer's open transaction
	least := map[string]int{}   // minimum next number, by producer
	segments, _ := filepath.Glob(filepath.Join(dir, "*.log"))
	decompressor := kgo.DefaultDecompressor()
	for _, segment := range segments {
		batches, err := os.ReadFile(segment)
		if err != nil {
			t.Fatal(err)
		}
		read, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{KeepControlRecords: true},
			&kmsg.FetchResponseTopicPartition{RecordBatches: batches}, decompressor, nil)
		if read.Err != nil {
			t.Fatalf("%s: %v", segment, read.Err)
		}
		for _, r := range read.Records {
			id := identityOf(r)
			log.records[r.Offset], log.latest[id.key] = id, r.Offset
			if r.Attrs.IsControl() {
				log.hidden[r.Offset] = gapControl
				if kmsg.ControlRecordKeyType(r.Key[3]) == kmsg.ControlRecordKeyTypeAbort {
					for _, offset := range open[r.ProducerID] {
						log.hidden[offset] = gapAborted
					}
				}
				delete(open, r.ProducerID)
				continue
			}
			if r.Attrs.IsTransactional() {
				open[r.ProducerID] = append(open[r.ProducerID], r.Offset)
			}
			if !valueFits(id.key, r.Value) {
				c.history.fault("%s offset %d: key %q with a value of another record", dir, r.Offset, id.key)
			}
			if rest, ok := strings.CutPrefix(id.key, idempotentPrefix); ok {
				producer, digits, _ := strings.Cut(rest, "-")
				number, err := strconv.Atoi(digits)
				if err != nil || number < least[producer] {
					c.history.fault("%s offset %d: %s follows number %d of its producer", dir, r.Offset, id.key,
						least[producer]-1)
				}
				least[producer] = number + 1
			}
		}
	}
	return log
}
