//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sys/unix"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
)

// smallDisk mounts a file system of mib MiB on a new directory.
func smallDisk(t *testing.T, mib int) string {
	t.Helper()
	dir := filepath.Join(folder(t), "disk")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%dm", mib)); err != nil {
		t.Fatalf("mount: %v", err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			keepDisk(dir)
		}
		_ = unix.Unmount(dir, unix.MNT_DETACH)
	})
	return dir
}

// keepDisk saves a failed test's files before the unmount.
func keepDisk(dir string) {
	if err := os.CopyFS(dir+"-kept", os.DirFS(dir)); err != nil {
		fmt.Println("disk not kept:", err)
	}
}

// fill creates a file that uses all free space under dir and returns its path.
func fill(t *testing.T, dir string) string {
	t.Helper()
	name := filepath.Join(dir, "filler")
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	block := make([]byte, 64<<10)
	for len(block) > 0 {
		if _, err := f.Write(block); err != nil {
			block = block[:len(block)/2]
		}
	}
	return name
}

// filler writes records with one connection and remembers the acknowledged ones.
type filler struct {
	t       *testing.T
	n       *node
	history *history
	conn    *probe.Conn
	next    int
}

func (f *filler) write(topic string, partition int32, size int) error {
	if f.conn == nil {
		c, err := probe.Dial(f.n.addr(), 10*time.Second)
		if err != nil {
			return err
		}
		f.conn = c
		f.t.Cleanup(c.Close)
	}
	key := fmt.Sprintf("full-%06d", f.next)
	f.next++
	offset, err := f.conn.Produce(topic, partition, []byte(key), valueOf(key, size))
	// As in Kafka, a topic becomes usable shortly after the CreateTopics response.
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		_ = harness.PollFor(2*time.Second, 5*time.Millisecond, func() error { // err has the outcome of the last attempt
			offset, err = f.conn.Produce(topic, partition, []byte(key), valueOf(key, size))
			return harness.Expect(!errors.Is(err, kerr.UnknownTopicOrPartition), "the topic is unknown")
		})
	}
	if err == nil {
		f.history.acknowledged(acked{topicPartition{topic, partition}, offset, key})
	}
	return err
}

// untilFull writes until a write fails, and returns that error.
func (f *filler) untilFull(topic string, size, most int) error {
	for i := range most {
		if err := f.write(topic, int32(i%2), size); err != nil {
			return err
		}
	}
	f.t.Fatalf("%d writes of %d bytes did not fill the disk", most, size)
	return nil
}

// untilWritable produces until a write succeeds.
func (f *filler) untilWritable(when, topic string) {
	f.t.Helper()
	err := harness.PollFor(10*time.Second, 50*time.Millisecond, func() error {
		err := errors.Join(f.write(topic, 0, 16<<10), f.write(topic, 1, 16<<10))
		if err != nil {
			f.n.mustRun()
		}
		return err
	})
	if err != nil {
		f.t.Fatalf("%s: writes did not come back: %v\n%s", when, err, f.n.log())
	}
}

// TestFullDisk: on a full disk, writes fail with KAFKA_STORAGE_ERROR while reads continue, and resume once space is
// freed. No acknowledged record is lost or duplicated, even if the node is killed or started on the full disk. The
// reserve is disabled so that writes hit ENOSPC.
func TestFullDisk(t *testing.T) {
	disk := smallDisk(t, 64)
	n := newNode(t, "replica.high.watermark.checkpoint.interval.ms=300", "log.flush.offset.checkpoint.interval.ms=400",
		"log.initial.task.delay.ms=1", "offsets.topic.num.partitions=2",
		"log.segment.delete.delay.ms=100", "log.dir.soft.limit.bytes=0", "log.dir.reserve.bytes=0",
		"metadata.max.idle.interval.ms=0") // without a reserve, the deletion must fit into the metadata log's last page
	n.data = filepath.Join(disk, "data")
	n.start()
	n.mustAck("probe", "probe-start")
	createTopics(t, n, 2, 1, "logs", "ballast")
	history := newHistory()
	checker := newChecker(t, n, history, "logs")
	checker.check("at the start", true) // creates the offsets topic while there is space
	f := &filler{t: t, n: n, history: history}
	other := &filler{t: t, n: n, history: newHistory()}
	for i := range 128 {
		if err := other.write("ballast", int32(i%2), 100<<10); err != nil {
			t.Fatal(err)
		}
	}

	full := func(err error) {
		t.Helper()
		n.mustRun()
		if !errors.Is(err, kerr.KafkaStorageError) {
			t.Fatalf("a write to a full disk: %v, want %v\n%s", err, kerr.KafkaStorageError, n.log())
		}
		if err := f.write("logs", 0, 16<<10); !errors.Is(err, kerr.KafkaStorageError) {
			t.Fatalf("a second write to a full disk: %v, want %v\n%s", err, kerr.KafkaStorageError, n.log())
		}
	}
	full(f.untilFull("logs", 48<<10, 3000))
	time.Sleep(time.Second) // checkpoints come due on the full disk
	n.mustRun()
	checker.check("on a full disk", true)

	ctx, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	defer cancel()
	admin := kadm.NewClient(n.client())
	if _, err := admin.DeleteTopic(ctx, "ballast"); err != nil {
		t.Fatalf("deleting a topic on a full disk: %v\n%s", err, n.log())
	}
	f.untilWritable("after a topic was deleted", "logs")
	checker.check("after a topic was deleted", true)

	// Writes resume when the first files of the topic are gone. The other files would free the disk after it was filled.
	n.eventually(20*time.Second, 20*time.Millisecond, func() error {
		left := filesMatching(t, n.data, "ballast-*")
		return harness.Expect(len(left) == 0, "%q still exist after their topic was deleted", left)
	})
	name := fill(t, disk)
	full(f.untilFull("logs", 20<<10, 100))
	n.Kill()
	if err := os.Remove(name); err != nil {
		t.Fatal(err)
	}
	f.conn = nil
	n.start()
	f.untilWritable("killed on a full disk, started with space", "logs")
	checker.check("killed on a full disk, started with space", true)

	name = fill(t, disk)
	full(f.untilFull("logs", 20<<10, 100))
	n.stop()
	if err := os.Remove(name); err != nil {
		t.Fatal(err)
	}
	f.conn = nil
	n.start()
	f.untilWritable("stopped on a full disk, started with space", "logs")
	checker.check("stopped on a full disk, started with space", true)
	t.Logf("%d records acknowledged around a disk that was full three times", len(history.records))
}

// TestFullDiskUnderClients: no acknowledged record is lost or duplicated while the disk is repeatedly filled and freed
// under load.
func TestFullDiskUnderClients(t *testing.T) {
	disk := smallDisk(t, 160)
	n := newNode(t, "offsets.topic.num.partitions=4", "group.initial.rebalance.delay.ms=0",
		"replica.high.watermark.checkpoint.interval.ms=300", "log.flush.offset.checkpoint.interval.ms=400",
		"log.initial.task.delay.ms=1")
	n.data = filepath.Join(disk, "data")
	n.start()
	n.mustAck("probe", "probe-start")
	topics := []string{"orders", "clicks", "sensors"}
	createTopics(t, n, 4, 1, topics...)
	random, history := source(t), newHistory()
	checker := newChecker(t, n, history, topics...)
	load := startLoad(n, history, topics)
	t.Cleanup(load.cancel)
	for range 4 {
		time.Sleep(time.Duration(500+random.IntN(500)) * time.Millisecond)
		name := fill(t, disk)
		time.Sleep(time.Duration(300+random.IntN(1200)) * time.Millisecond)
		n.mustRun()
		if random.IntN(2) == 0 {
			n.Kill()
		}
		if err := os.Remove(name); err != nil {
			t.Fatal(err)
		}
		select {
		case <-n.exited():
			n.start()
			n.mustAck("probe", "probe-again")
		default:
		}
	}
	before := load.writes.Load()
	n.eventually(10*time.Second, 20*time.Millisecond, func() error {
		writes := load.writes.Load() - before
		return harness.Expect(writes >= 500, "producers did not come back: %d writes", writes)
	})
	load.cancel()
	checker.check("at the end", true)
	n.Kill()
	n.start()
	n.mustAck("probe", "probe-end")
	checker.check("after a kill", true)
	t.Logf("%d records acknowledged", load.writes.Load())
}
