package log

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

var orders = kafka.TopicPartition{Topic: "orders"}

// load starts the broker with metadata in which orders has the topic ID id, and returns why orders failed to open.
func (b *broker) load(id [16]byte, verdict Verdict) error {
	b.t.Helper()
	b.dirs = must(OpenDirs(b.options()))
	return must(b.dirs.Load(context.Background(), func(_ kafka.TopicPartition, found [16]byte) Verdict {
		if found == ([16]byte{}) {
			return Verdict{TopicID: id}
		}
		verdict.Keep, verdict.LastCopy = found == id, true
		return verdict
	}))[orders]
}

func (b *broker) check(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// withOrders returns a running broker with five committed records in /d1/orders-0, whose high watermark is
// checkpointed.
func withOrders(t *testing.T) *broker {
	b := newBroker(t, "/d1", "/d2").start()
	b.create("orders", 0, Config{})
	b.produce("orders", 0, 5)
	b.check(b.dirs.CheckpointHighWatermarks())
	return b
}

func (b *broker) offsetsOf(tp kafka.TopicPartition) (start, end int64) {
	b.t.Helper()
	l, ok := b.dirs.Log(tp.Topic, tp.Partition)
	if !ok {
		b.t.Fatalf("%s is not open, want it to be", tp)
	}
	v := l.View()
	defer v.Release()
	return v.LogStartOffset, v.EndOffset
}

var requiredInD1 = Verdict{Required: true, Assigned: "/d1"}

func TestRemovedOrEmptiedDirectoryStaysOfflineUntilItIsSalvaged(t *testing.T) {
	for _, name := range []string{"stopped, removed", "stopped, emptied", "killed, removed", "killed, emptied"} {
		t.Run(name, func(t *testing.T) {
			b := withOrders(t)
			if strings.HasPrefix(name, "killed") {
				b.kill(vfs.LoseNothing)
			} else {
				b.stop()
			}
			b.check(b.fs.RemoveAll("/d1/orders-0"))
			if strings.HasSuffix(name, "emptied") {
				b.check(b.fs.MkdirAll("/d1/orders-0", 0o755))
			}
			for start := range 2 {
				err := b.load(topicID, requiredInD1)
				if damage, ok := errors.AsType[*DamagedFlushedError](err); !ok || damage.From != 0 || damage.To != 5 {
					t.Fatalf("start %d gave %v with %+v, want offsets 0 to 4 as damaged", start, err, damage)
				}
				b.stop()
			}
			must(Salvage(b.fs, "/d1/orders-0", true, b.now))
			b.check(b.load(topicID, requiredInD1))
			defer b.stop()
			if start, end := b.offsetsOf(orders); start != 5 || end != 5 {
				t.Errorf("the salvaged log has offsets %d to %d, want it to start and end at 5", start, end)
			}
		})
	}
}

func TestCheckpointsOfAReplicaThatLeftOnPurposeAreNoDamage(t *testing.T) {
	deleted := func(b *broker) { b.check(b.dirs.Delete(orders, Delete)) }
	moved := func(b *broker) { b.move(b.dirs.Logs()[0], "/d2") }
	for name, c := range map[string]struct {
		change  func(*broker)
		id      [16]byte
		verdict Verdict
	}{
		"topic created again":          {deleted, [16]byte{8}, requiredInD1},
		"reassigned away and back":     {deleted, topicID, Verdict{Assigned: "/d1"}},
		"moved":                        {moved, topicID, Verdict{Required: true, Assigned: "/d2"}},
		"moved, and the metadata lags": {moved, topicID, requiredInD1},
		"written by Apache Kafka": {func(b *broker) {
			deleted(b)
			b.check(b.fs.Remove("/d1/" + TopicIDCheckpoint))
		}, topicID, requiredInD1},
		"created again, and killed before its first checkpoint": {func(b *broker) {
			deleted(b)
			b.dirs.Place("/d1").Prepare(orders, topicID, true)
			b.check(b.fs.RemoveAll("/d1/orders-0"))
		}, topicID, requiredInD1},
	} {
		t.Run(name, func(t *testing.T) {
			b := withOrders(t)
			c.change(b)
			b.check(b.kill(vfs.LoseNothing).load(c.id, c.verdict))
			defer b.stop()
			if _, err := b.fs.Stat("/d1/orders-0"); !isNotExist(err) {
				t.Errorf("stat of /d1/orders-0 gave %v, want the directory to stay absent", err)
			}
		})
	}
}

func TestDirectoryIsMissedInTheLogDirectoryThatItMovedTo(t *testing.T) {
	b := withOrders(t)
	b.move(b.dirs.Logs()[0], "/d2")
	b.check(b.stop().fs.RemoveAll("/d2/orders-0"))
	if err := b.load(topicID, Verdict{Required: true, Assigned: "/d2"}); !IsDamagedFlushed(err) {
		t.Errorf("the start gave %v, want the log to be damaged", err)
	}
	b.stop()
}

func TestDirectoryWithADamagedTopicIDIsNotSetAside(t *testing.T) {
	b := withOrders(t).stop()
	path := "/d1/orders-0/" + PartitionMetadataName
	b.check(vfs.WriteFileAtomic(b.fs, path, formatPartitionMetadata([16]byte{8})))
	if _, ok := errors.AsType[*CorruptError](b.load(topicID, requiredInD1)); !ok {
		t.Error("the start did not fail the log, want it to stay offline")
	}
	if _, err := b.dirs.Place("/d1").Create(orders, topicID, Config{}, false); err == nil {
		t.Error("an empty log was created in its place, want it to stay offline")
	}
	b.check(vfs.WriteFileAtomic(b.stop().fs, path, formatPartitionMetadata(topicID)))
	b.check(b.load(topicID, requiredInD1))
	defer b.stop()
	if _, end := b.offsetsOf(orders); end != 5 {
		t.Errorf("with its topic ID restored the log ends at %d, want 5", end)
	}
}

func TestCommittedRecordsLostInAPowerLossAreListedAfterARestart(t *testing.T) {
	b := withOrders(t).kill(vfs.LoseUnsynced).start()
	b.dirs.SetGrace(Grace{Ms: 1000})
	l := b.dirs.Logs()[0]
	b.check(l.ReportLostRecords(l.LoadedHighWatermark()))
	b.kill(vfs.LoseUnsynced).start()
	defer b.stop()
	if got := b.dirs.Discarded(); len(got) != 1 || !got[0].Lost || got[0].From != 0 || got[0].To != 5 {
		t.Errorf("listed %+v, want offsets 0 to 4 as lost", got)
	}
}

func TestNoChangedBitRaisesACheckpointedLogStartOffset(t *testing.T) {
	intact := FormatLogStarts(map[kafka.TopicPartition]int64{orders: 0, {Topic: "orders", Partition: 1}: 4})
	for bit := range 8 * len(intact) {
		changed := []byte(string(intact))
		changed[bit/8] ^= 1 << (bit % 8)
		if starts, _ := ParseCheckpoint(changed); starts[orders] != 0 {
			t.Errorf("%q gives the log start offset %d, want an error or 0", changed, starts[orders])
		}
	}
}

func TestLogStartOffsetsThatKafkaHasWrittenNeedNoChecksum(t *testing.T) {
	b := withOrders(t).stop()
	b.check(vfs.WriteFileAtomic(b.fs, "/d1/"+LogStartCheckpoint, []byte("0\n1\norders 0 4\n")))
	if start, _ := b.start().offsetsOf(orders); start != 4 {
		t.Errorf("the log starts at %d, want 4", start)
	}
	b.stop()
}

func TestDamagedLogOfADeletedTopicDoesNotBlockANewTopicOfThatName(t *testing.T) {
	b := withOrders(t)
	b.stop()
	b.check(vfs.WriteFileAtomic(b.fs, "/d1/orders-0/"+segment.LogName(0), nil))
	if err := b.load(topicID, requiredInD1); !IsDamagedFlushed(err) {
		t.Fatalf("the start gave %v, want the log to stay closed as damaged", err)
	}
	if _, err := b.dirs.Place("/d1").Create(orders, [16]byte{15: 99}, Config{}, true); err != nil {
		t.Fatalf("the log of the new topic was not created: %v", err)
	}
	if start, end := b.offsetsOf(orders); start != 0 || end != 0 {
		t.Errorf("the new log has the offsets %d to %d, want none", start, end)
	}
}

func TestACorruptLogStartCheckpointIsReportedUntilItsCopyIsDeleted(t *testing.T) {
	b := withOrders(t).stop()
	b.check(vfs.WriteFileAtomic(b.fs, "/d1/"+LogStartCheckpoint, []byte("0\n2\n#crc32 0 1\norders 0 4\n")))
	b.start().stop().start()
	defer b.stop()
	if got := strings.Count(b.out.String(), "reason=log-start-lost"); got != 1 {
		t.Errorf("%d events were recorded, want 1", got)
	}
	b.dirs.Housekeep(b.now)
	paths := b.dirs.CorruptLogStarts()
	if len(paths) != 1 {
		t.Fatalf("after a restart the corrupt files are %v, want one", paths)
	}
	b.check(b.fs.Remove(paths[0]))
	b.dirs.Housekeep(b.now)
	if paths := b.dirs.CorruptLogStarts(); len(paths) > 0 {
		t.Errorf("after the deletion the corrupt files are %v, want none", paths)
	}
}

func TestOnlyReplicaWithoutSegmentsStaysClosedUntilItIsSalvaged(t *testing.T) {
	alone := Verdict{Required: true, Assigned: "/d1", OnlyReplica: true}
	for _, name := range []string{
		"stopped, segment", "killed, segment", "killed, directory", "killed, never flushed segment",
	} {
		t.Run(name, func(t *testing.T) {
			b := withOrders(t)
			if !strings.Contains(name, "never flushed") {
				b.check(b.stop().load(topicID, alone)) // the recovery point is 5
			}
			b.produce("orders", 0, 4)
			b.check(b.dirs.CheckpointHighWatermarks())
			removed := "/d1/orders-0"
			if strings.HasSuffix(name, "segment") {
				removed += "/" + segment.LogName(0)
			}
			if strings.HasPrefix(name, "stopped") {
				b.check(b.stop().fs.RemoveAll(removed))
			} else {
				b.check(b.kill(vfs.LoseNothing).fs.RemoveAll(removed))
			}
			for start := range 2 {
				err := b.load(topicID, alone)
				b.stop()
				if damage, ok := errors.AsType[*DamagedFlushedError](err); !ok || damage.To != 9 {
					t.Fatalf("start %d gave %v with %+v, want offsets 0 to 8 as damaged", start, err, damage)
				}
			}
			must(Salvage(b.fs, "/d1/orders-0", true, b.now))
			b.check(b.load(topicID, alone))
			defer b.stop()
			if _, end := b.offsetsOf(orders); end != 9 {
				t.Errorf("the log continues at %d, want 9", end)
			}
		})
	}
}
