package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
)

// restart stops the node cleanly and restarts it with the same disk and metadata.
func (n *node) restart(with ...func(*Options)) {
	n.t.Helper()
	if err := n.m.Close(context.Background(), 7); err != nil {
		n.t.Fatal(err)
	}
	n.start(with...)
	n.m.Apply(n.img, nil)
}

// crash restarts the node on the disk state left by a process kill.
func (n *node) crash() {
	n.t.Helper()
	old := n.m
	n.fs = n.fs.CrashClone(vfs.LoseNothing, 1)
	n.files = n.fs
	if err := old.Close(context.Background(), -1); err != nil {
		n.t.Fatal(err)
	}
	n.start()
	n.m.Apply(n.img, nil)
}

// Fixture F1 keeps its records, timestamps and epochs across a clean stop and a
// kill, and the latest offset carries the new leader epoch.
func TestRecordsAndEpochsSurviveARestart(t *testing.T) {
	t.Parallel()
	for name, again := range map[string]func(*node){"clean": func(n *node) { n.restart() }, "kill": (*node).crash} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := fixtureF1(t)
			n.deleteTo(4)
			again(n)
			n.elect("t", -1)
			n.elect("t", 1)
			got := n.list(-1, -1) + n.list(-2, -1) + n.list(13000, -1) + n.fetch(consume(5, -1, -1)) +
				n.fetch(consume(20, epochB, -1))
			if want := "(20,-1,7)(4,-1,0)(12,13000,2)[0-9 e0][10-14 e2][15-19 e5]div(2,15)"; got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
			if r := n.produce("t", stamped(1, 0)); r.BaseOffset != 20 {
				t.Errorf("next offset: %+v", r)
			}
		})
	}
}

// At startup, a log whose topic was deleted or recreated is renamed
// as a stray, and its records do not reappear.
func TestLogsOfDeletedOrRecreatedTopicsBecomeStrays(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.create("gone", 1)
	n.mustProduce("t", 3)
	if err := n.m.Close(context.Background(), -1); err != nil {
		t.Fatal(err)
	}
	n.img = metadata.EmptyImage()
	d := metadata.NewDelta(n.img)
	id := kafka.UUID{9}
	for _, r := range []metadata.Record{&metadata.TopicRecord{Name: "t", TopicID: id},
		&metadata.PartitionRecord{
			TopicID: id, Replicas: []int32{1}, ISR: []int32{1}, Leader: 1, Directories: make([]kafka.UUID, 1),
		}} {
		if err := d.Replay(r, 0); err != nil {
			t.Fatal(err)
		}
	}
	n.img = d.Apply(1, 0)
	n.start()
	n.m.Apply(n.img, nil)
	if pos := n.partition("t").Positions(); pos.End != 0 {
		t.Errorf("the offsets are %+v, want log end offset 0", pos)
	}
	if _, err := n.m.Partition("gone", 0); kind(err) != "UNKNOWN_TOPIC_OR_PARTITION" {
		t.Errorf("%v, want UNKNOWN_TOPIC_OR_PARTITION", err)
	}
	strays := 0
	entries, err := n.fs.ReadDir("/data")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), "-stray") {
			strays++
		}
	}
	if strays != 2 {
		t.Errorf("%d strays among %v, want 2", strays, entries)
	}
}

// TestRecordsWithoutTopicID: an assigned partition with a missing or corrupt partition.metadata goes offline with its
// files intact. Restoring the file as the error describes recovers the records. An empty log is exempt.
func TestRecordsWithoutTopicID(t *testing.T) {
	t.Parallel()
	const file = "/data/t-0/" + log.PartitionMetadataName
	for name, damage := range map[string]func(n *node) error{
		"gone":  func(n *node) error { return n.fs.Remove(file) },
		"empty": func(n *node) error { return vfs.WriteFileAtomic(n.fs, file, nil) },
		"noise": func(n *node) error { return vfs.WriteFileAtomic(n.fs, file, []byte("version: 0\ntopic_id: AAAA")) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := newNode(t)
			n.create("t", 1)
			n.create("empty", 1)
			n.mustProduce("t", 3)
			good, err := vfs.ReadFile(n.fs, file)
			if err != nil {
				t.Fatal(err)
			}
			n.must(n.m.Close(t.Context(), 7)) // a running broker would write the files again
			if err := n.fs.Remove("/data/empty-0/" + log.PartitionMetadataName); err != nil {
				t.Fatal(err)
			}
			if err := damage(n); err != nil {
				t.Fatal(err)
			}
			n.start()
			n.m.Apply(n.img, nil)
			var corrupt *log.CorruptError
			if _, err := n.m.Partition("t", 0); !errors.As(err, &corrupt) ||
				!strings.Contains(err.Error(), fmt.Sprintf("%q", good)) {
				t.Errorf("%v, want the bytes %q among the words", err, good)
			}
			if pos := n.partition("empty").Positions(); pos.End != 0 {
				t.Errorf("the offsets are %+v, want log end offset 0", pos)
			}
			if err := vfs.WriteFileAtomic(n.fs, file, good); err != nil {
				t.Fatal(err)
			}
			n.restart()
			if pos := n.partition("t").Positions(); pos.End != 3 {
				t.Errorf("the offsets are %+v, want log end offset 3", pos)
			}
		})
	}
}

// TestSnapshotReplacesEverything: an image with no delta removes missing partitions, adds new ones and leaves the rest
// unchanged.
func TestSnapshotReplacesEverything(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("stays", 1)
	n.create("goes", 1)
	n.mustProduce("stays", 3)
	base := metadata.EmptyImage()
	d := metadata.NewDelta(base)
	for i, name := range []string{"stays", "comes"} {
		id := topicID(name)
		for _, r := range []metadata.Record{&metadata.TopicRecord{Name: name, TopicID: id},
			&metadata.PartitionRecord{
				TopicID: id, Replicas: []int32{1}, ISR: []int32{1}, Leader: 1, Directories: make([]kafka.UUID, 1),
			}} {
			if err := d.Replay(r, int64(i)); err != nil {
				t.Fatal(err)
			}
		}
	}
	n.img = d.Apply(9, 0)
	n.m.Apply(n.img, d)
	if n.partition("stays").Positions().End != 3 || n.partition("comes").Role().Kind != partitionstate.RoleLeader {
		t.Error("something was lost")
	}
	if _, err := n.m.Partition("goes", 0); kind(err) != "UNKNOWN_TOPIC_OR_PARTITION" {
		t.Errorf("%v, want UNKNOWN_TOPIC_OR_PARTITION", err)
	}
}

// TestFirstDeltaAfterLoad: the first delta after Load assigns a role to every partition.
func TestFirstDeltaAfterLoad(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 2)
	if err := n.m.Close(context.Background(), -1); err != nil {
		t.Fatal(err)
	}
	n.start()
	n.create("other", 1)
	if p := n.partition("t"); p.Role().Kind != partitionstate.RoleLeader || p.Positions().End != 2 {
		t.Errorf("%+v", p.Role())
	}
}

// TestReassignedAway: a reassigned replica is deleted, and requests for it return the new leader.
func TestReassignedAway(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 1)
	p := n.partition("t")
	c := metadata.NewPartitionChange(topicID("t"), 0)
	c.Replicas, c.ISR, c.Leader, c.Directories = []int32{2}, []int32{2}, 2, make([]kafka.UUID, 1)
	n.replay(c)
	_, err := n.m.Partition("t", 0)
	var not *partitionstate.NotLeaderOrFollowerError
	if !errors.As(err, &not) || not.Current != (partitionstate.LeaderAndEpoch{Leader: 2, Epoch: 1}) {
		t.Errorf("%v", err)
	}
	if _, _, err := p.AppendCoordinator(
		stamped(1, 0), -1, -1, CoordinatorAppend{},
	); kind(err) != "NOT_LEADER_OR_FOLLOWER" {
		t.Errorf("append through a stale reference: %v", err)
	}
}

// TestLeaderless: data requests to a leaderless partition fail with NOT_LEADER_OR_FOLLOWER and no leader hint.
func TestLeaderless(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.elect("t", -1)
	r := n.produce("t", stamped(1, 0))
	var not *partitionstate.NotLeaderOrFollowerError
	if !errors.As(r.Err, &not) || not.Current != (partitionstate.LeaderAndEpoch{Leader: -1, Epoch: 1}) {
		t.Errorf("%v", r.Err)
	}
}

// TestStaleMetadataIsIgnored: metadata with an older or equal leader epoch does not change the leadership.
func TestStaleMetadataIsIgnored(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	before := n.img
	n.elect("t", 1)
	n.mustProduce("t", 1)
	n.m.Apply(before, nil)
	if e := n.partition("t").Role().LeaderEpoch; e != 1 {
		t.Errorf("went back to epoch %d, want 1", e)
	}
}

// TestAFailedSyncTakesTheDirectoryOffline: with flush.messages=1, a failed fsync fails the produce, delayed fetches and
// all later requests with a storage error. The directory is reported once.
func TestAFailedSyncTakesTheDirectoryOffline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reported []string
		n := newNode(t, func(o *Options) {
			o.DirectoryFailed = func(path string, _ error) { reported = append(reported, path) }
		})
		fault := vfs.NewFault(n.fs)
		if err := n.m.Close(context.Background(), -1); err != nil {
			t.Fatal(err)
		}
		n.files = fault
		n.start(func(o *Options) {
			o.DirectoryFailed = func(path string, _ error) { reported = append(reported, path) }
		})
		n.m.Apply(n.img, nil)
		n.configs["t"] = TopicConfig{Log: log.Config{FlushMessages: 1}, MinISR: 1}
		n.create("t", 2)
		n.mustProduce("t", 1)
		parked := consume(1, -1, -1)
		parked.MaxWait = time.Hour
		got := make(chan error)
		go func() {
			res := n.m.Fetch(t.Context(), parked)
			res.Release()
			got <- res.Partitions[0].Err
		}()
		synctest.Wait()
		fault.Add(vfs.Rule{Kind: vfs.OpSync, Name: ".log", Count: -1, Err: errors.New("input/output error")})
		offline := func(what string, err error) {
			t.Helper()
			var storage *log.StorageError
			if !errors.As(err, &storage) || !storage.Offline {
				t.Errorf("%s: %v", what, err)
			}
		}
		offline("the produce", n.produce("t", stamped(1, 0)).Err)
		offline("the parked fetch", <-got)
		synctest.Wait()
		offline("the next produce", n.produce("t", stamped(1, 0)).Err)
		_, err := n.m.Partition("t", 1)
		offline("the other partition", err)
		if len(reported) != 1 || reported[0] != "/data" {
			t.Errorf("reported %v", reported)
		}
		if d := n.m.DescribeLogDirs(); len(d) != 1 || d[0].Err == nil || d[0].Replicas != nil {
			t.Errorf("%+v", d)
		}
		fault.Clear()
	})
}

// A write to a full disk fails and is rolled back. The directory stays
// online and readable, and writes resume once space is freed.
func TestAFullDiskFailsOnlyTheWrite(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	fault := vfs.NewFault(n.fs)
	if err := n.m.Close(context.Background(), -1); err != nil {
		t.Fatal(err)
	}
	n.files = fault
	n.start()
	n.m.Apply(n.img, nil)
	n.create("t", 1)
	n.mustProduce("t", 2)
	fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log", Count: -1, Short: 20})
	r := n.produce("t", stamped(1, 0))
	var storage *log.StorageError
	if !errors.As(r.Err, &storage) || storage.Offline {
		t.Errorf("full: %v", r.Err)
	}
	if got := n.fetch(consume(0, -1, -1)); got != "[0-1 e0]" {
		t.Errorf("reads: %s, want [0-1 e0]", got)
	}
	fault.Clear()
	if r := n.produce("t", stamped(1, 0)); r.Err != nil || r.BaseOffset != 2 {
		t.Errorf("space again: %+v", r)
	}
}

// TestCheckpointsAndRetentionRunPeriodically: the high watermark is checkpointed every 5 s, recovery points and log
// starts every minute, and old segments go.
func TestCheckpointsAndRetentionRunPeriodically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.configs["t"] = TopicConfig{Log: log.Config{RetentionMs: 60_000, FileDeleteDelayMs: 1000}, MinISR: 1}
		n.create("t", 1)
		n.produce("t", stamped(3, time.Now().UnixMilli()))
		<-time.After(36 * time.Second)
		synctest.Wait()
		data, err := vfs.ReadFile(n.fs, "/data/"+log.HighWatermarkCheckpoint)
		if err != nil || string(data) != "0\n1\nt 0 3\n" {
			t.Errorf("high watermarks: %q %v", data, err)
		}
		<-time.After(10 * time.Minute)
		synctest.Wait()
		if pos := n.partition("t").Positions(); pos.LogStart != 3 {
			t.Errorf("the offsets are %+v, want log start offset 3", pos)
		}
	})
}

// TestNewReplicaDirectoryIsReported: a new replica uses its assigned directory, or a chosen one that is reported to the
// controller. DescribeLogDirs lists it.
func TestNewReplicaDirectoryIsReported(t *testing.T) {
	t.Parallel()
	type told struct {
		partition int32
		dir       kafka.UUID
	}
	reports := make(chan told, 10)
	one, two := kafka.UUID{1, 1}, kafka.UUID{2, 2}
	n := newNode(t, func(o *Options) {
		o.Directories = map[kafka.UUID]string{one: "/data", two: "/data2"}
		o.DirectoryAssigned = func(_ kafka.UUID, p int32, dir kafka.UUID) { reports <- told{p, dir} }
		o.Usage = func(string) (int64, int64, error) { return 100, 40, nil }
	})
	id := topicID("t")
	n.replay(&metadata.TopicRecord{Name: "t", TopicID: id},
		&metadata.PartitionRecord{
			TopicID: id, PartitionID: 0, Replicas: []int32{1}, ISR: []int32{1}, Leader: 1,
			Directories: []kafka.UUID{one},
		},
		&metadata.PartitionRecord{
			TopicID: id, PartitionID: 1, Replicas: []int32{1}, ISR: []int32{1}, Leader: 1,
			Directories: []kafka.UUID{kafka.DirUnassigned},
		})
	n.mustProduce("t", 5)
	if r := <-reports; r != (told{1, one}) || len(reports) != 0 {
		t.Errorf("%+v and %d more", r, len(reports))
	}
	d := n.m.DescribeLogDirs()
	if len(d) != 1 || d[0].Total != 100 || d[0].Usable != 40 || len(d[0].Replicas) != 2 || d[0].Replicas[0].Size == 0 ||
		d[0].Replicas[1].Size != 0 {
		t.Errorf("%+v", d)
	}
}

// TestReplicaInOfflineDirectoryIsNotRecreated: with one of two directories offline, an existing partition
// returns a storage error instead of being recreated empty. A new partition uses the online directory.
func TestReplicaInOfflineDirectoryIsNotRecreated(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	if err := n.m.Close(context.Background(), -1); err != nil {
		t.Fatal(err)
	}
	fault := vfs.NewFault(n.fs)
	fault.Add(vfs.Rule{Kind: vfs.OpMkdir, Name: "/bad", Count: -1, Err: errors.New("input/output error")})
	n.files, n.more = fault, []string{"/bad"}
	n.start()
	id := topicID("t")
	lived := metadata.NewPartitionChange(id, 0)
	lived.Leader = 1
	n.replay(&metadata.TopicRecord{Name: "t", TopicID: id},
		&metadata.PartitionRecord{
			TopicID: id, PartitionID: 0, Replicas: []int32{1}, ISR: []int32{1}, Leader: 1,
			Directories: make([]kafka.UUID, 1),
		},
		lived)
	_, err := n.m.Partition("t", 0)
	var storage *log.StorageError
	if !errors.As(err, &storage) || !storage.Offline {
		t.Errorf("the old partition: %v", err)
	}
	n.create("fresh", 1)
	if p := n.partition("fresh"); p.directory() != "/data" {
		t.Errorf("the new one is in %s", p.directory())
	}
	if d := n.m.DescribeLogDirs(); len(d) != 2 || d[0].Path != "/bad" || d[0].Err == nil || len(d[1].Replicas) != 1 {
		t.Errorf("%+v", d)
	}
}

// TestALogThatCannotBeOpenedIsReportedLost: the partition returns the open error and is reported to the controller.
// Other partitions keep working.
func TestALogThatCannotBeOpenedIsReportedLost(t *testing.T) {
	t.Parallel()
	lost := make(chan kafka.UUID, 10)
	n := newNode(t)
	n.create("t", 2)
	n.mustProduce("t", 2)
	n.m.Close(context.Background(), -1)
	n.start(func(o *Options) {
		o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) { lost <- dir }
	})
	t1, _ := n.img.Topic("t")
	p0, _ := t1.Partition(0)
	n.m.recordOpenFailure(assignment{t1, p0}, &log.CorruptError{Dir: "/data/t-0", Err: errors.New("epochs fall")})
	_, err := n.m.Partition("t", 0)
	var corrupt *log.CorruptError
	if !errors.As(err, &corrupt) || <-lost != kafka.DirLost {
		t.Errorf("%v", err)
	}
	n.m.Apply(n.img, nil)
	if _, err := n.m.Partition("t", 1); err != nil {
		t.Errorf("the other: %v, want no error", err)
	}
}

// TestClosedManager: requests after Close fail with ErrClosed, and Close is idempotent.
func TestClosedManager(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1)
	n.mustProduce("t", 1)
	p := n.partition("t")
	for range 2 {
		if err := n.m.Close(context.Background(), -1); err != nil {
			t.Fatal(err)
		}
	}
	n.create("late", 1)
	if _, err := n.m.Partition("late", 0); err == nil {
		t.Error("a partition was made after Close")
	}
	for what, err := range map[string]error{
		"produce": n.produce("t", stamped(1, 0)).Err,
		"fetch":   n.m.Fetch(t.Context(), consume(0, -1, -1)).Partitions[0].Err,
		"list": n.m.ListOffsets(context.Background(), ListOffsetsRequest{
			Version: 1, Partitions: []ListOffsetsPartition{{Topic: "t", Timestamp: -1}},
		})[0].Err,
		"err": p.Err(),
	} {
		if !errors.Is(err, partitionstate.ErrClosed) {
			t.Errorf("%s: %v, want %q", what, err, partitionstate.ErrClosed)
		}
	}
}

// Corruption found on read fails only that read. The replica stays online, since it may be the last copy.
func TestACorruptBatchFailsOnlyItsReads(t *testing.T) {
	t.Parallel()
	lost := make(chan int32, 10)
	n := newNode(t, func(o *Options) {
		o.DirectoryAssigned = func(_ kafka.UUID, p int32, dir kafka.UUID) {
			if dir == kafka.DirLost {
				lost <- p
			}
		}
		o.DirectoryFailed = func(path string, cause error) { t.Errorf("%s was taken offline: %v", path, cause) }
	})
	n.create("t", 1)
	n.create("u", 1)
	n.mustProduce("t", 1)
	n.mustProduce("u", 1)
	f, err := n.fs.OpenFile("/data/t-0/00000000000000000000.log", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt(bytes.Repeat([]byte{0xff}, 30), 0); err != nil {
		t.Fatal(err)
	}
	f.Close()
	for range 2 {
		req := consume(0, -1, -1)
		res := n.m.Fetch(t.Context(), req)
		var corrupt *log.CorruptError
		if err := res.Partitions[0].Err; !errors.As(err, &corrupt) {
			t.Errorf("fetch: %v", err)
		}
		res.Release()
	}
	n.mustProduce("t", 1)
	n.mustProduce("u", 1)
	if len(lost) != 0 {
		t.Error("the replica was reported lost")
	}
}

// An electable replica whose directory is missing returns
// KAFKA_STORAGE_ERROR and is neither recreated nor reassigned. An out-of-sync replica is recreated, and one that is in
// another directory is found.
func TestAnEmptyDirectoryIsNotTakenForALostOne(t *testing.T) {
	t.Parallel()
	here, gone := kafka.UUID{1, 1}, kafka.UUID{2, 2}
	told := make(chan int32, 10)
	with := func(o *Options) {
		o.Directories = map[kafka.UUID]string{here: "/data"}
		o.DirectoryAssigned = func(_ kafka.UUID, p int32, _ kafka.UUID) { told <- p }
	}
	n := newNode(t, with)
	id := topicID("t")
	part := func(p int32, isr []int32, dir kafka.UUID) *metadata.PartitionRecord {
		return &metadata.PartitionRecord{TopicID: id, PartitionID: p, Replicas: []int32{1, 2}, ISR: isr, Leader: -1,
			PartitionEpoch: 3,
			Directories:    []kafka.UUID{dir, {9}}}
	}
	if _, err := n.m.o.Dirs.Create(kafka.TopicPartition{Topic: "t", Partition: 3}, id, log.Config{}, "",
		true); err != nil {
		t.Fatal(err)
	}
	eligible, lastKnown := part(5, nil, gone), part(6, nil, gone)
	eligible.EligibleLeaderReplicas, lastKnown.LastKnownELR = []int32{1}, []int32{1}
	n.replay(&metadata.TopicRecord{Name: "t", TopicID: id}, part(0, []int32{1}, gone), part(1, []int32{2}, gone),
		part(2, []int32{1, 2}, kafka.DirLost),
		part(3, []int32{1}, gone), part(4, []int32{1}, kafka.DirMigrating), eligible, lastKnown)
	for p, missing := range []bool{true, false, true, false, false, true, true} {
		_, err := n.m.Partition("t", int32(p))
		var storage *log.StorageError
		if errors.Is(err, partitionstate.ErrDirectoryMissing) != missing || (missing && !errors.As(err, &storage)) {
			t.Errorf("t-%d: %v", p, err)
		}
	}
	close(told)
	for p := range told {
		if p == 0 || p == 2 || p > 4 {
			t.Errorf("the controller is told that t-%d has moved", p)
		}
	}
	if off := n.m.o.Dirs.Offline(); len(off) > 0 {
		t.Error(off)
	}
}

// min.insync.replicas rises and the ISR falls below it in one delta: the high watermark stays, for the follower that
// left is an eligible leader.
func TestRaisedMinISRAppliesBeforeShrink(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	if r := n.produceAcks("t", 1, stamped(3, 0)); r.Err != nil {
		t.Fatal(r.Err)
	}
	n.configs["t"] = TopicConfig{MinISR: 2}
	shrink := metadata.NewPartitionChange(topicID("t"), 0)
	shrink.ISR = []int32{1}
	n.replay(&metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "min.insync.replicas", Value: new("2"),
	}, shrink)
	if pos := n.partition("t").Positions(); pos.HighWatermark != 0 {
		t.Errorf("the offsets are %+v, want high watermark 0", pos)
	}
}

// The high watermark does not advance when a shrink's AlterPartition response overtakes an earlier increase of
// min.insync.replicas.
func TestAShrinkDoesNotOvertakeARaisedMinISR(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.create("t", 1, 1, 2)
	if r := n.produceAcks("t", 1, stamped(3, 0)); r.Err != nil {
		t.Fatal(r.Err)
	}
	n.partition("t").shrinkISR(time.Now().Add(time.Hour))
	(<-n.altered).done(partitionstate.AlterAccepted, partitionstate.LeaderAndISR{Leader: 1, PartitionEpoch: 1, ISR: []int32{1}})
	n.configs["t"] = TopicConfig{MinISR: 2}
	n.replay(&metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "min.insync.replicas", Value: new("2"),
	})
	n.setISR("t", 1)
	if p := n.partition("t"); p.Positions().HighWatermark != 0 || len(p.Role().ISR) != 1 {
		t.Errorf("%+v, in sync %v", p.Positions(), p.Role().ISR)
	}
}

// If one delta elects another leader and then lowers min.insync.replicas, the old leader does not commit its
// unreplicated records.
func TestLoweredMinISRAppliesAfterElection(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	n.configs["t"] = TopicConfig{MinISR: 2}
	n.create("t", 1, 1, 2)
	shrink, election := metadata.NewPartitionChange(topicID("t"), 0), metadata.NewPartitionChange(topicID("t"), 0)
	shrink.ISR, election.ISR, election.Leader = []int32{1}, []int32{2}, 2
	n.replay(shrink)
	if r := n.produceAcks("t", 1, stamped(3, 0)); r.Err != nil {
		t.Fatal(r.Err)
	}
	n.configs["t"] = TopicConfig{MinISR: 1}
	n.replay(election, &metadata.ConfigRecord{
		ResourceType: metadata.ResourceTopic, ResourceName: "t", Name: "min.insync.replicas", Value: new("1"),
	})
	if pos := n.partition("t").Positions(); pos.HighWatermark != 0 {
		t.Errorf("the offsets are %+v, want high watermark 0", pos)
	}
}

// After truncation or power loss below the high watermark, a stale checkpoint does not commit the new records at those
// offsets.
func TestACheckpointDoesNotCommitOtherRecords(t *testing.T) {
	t.Parallel()
	crash := func(n *node, loss vfs.Loss) {
		left := n.fs.CrashClone(loss, 1)
		if err := n.m.Close(t.Context(), -1); err != nil {
			n.t.Fatal(err)
		}
		n.fs, n.files = left, left
		n.start()
	}
	for name, goBack := range map[string]func(*node){
		"power": func(n *node) { crash(n, vfs.LoseUnsynced) },
		"truncation": func(n *node) {
			p := n.partition("t")
			p.log().SetHighWatermark(0) // a follower's high watermark may drop before truncation
			if err := p.log().TruncateTo(0, "test"); err != nil {
				n.t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			n.create("t", 1, 1, 2)
			n.setISR("t", 1)
			n.mustProduce("t", 5)
			if err := n.m.o.Dirs.CheckpointHighWatermarks(); err != nil {
				t.Fatal(err)
			}
			n.setISR("t", 1, 2)
			n.elect("t", 2)
			goBack(n)
			n.elect("t", 1)
			n.produceAcks("t", 1, stamped(5, 0))
			crash(n, vfs.LoseNothing)
			n.elect("t", 1)
			if pos := n.partition("t").Positions(); pos.HighWatermark != 0 || pos.End != 5 {
				t.Errorf("the offsets are %+v, want high watermark 0 and log end offset 5", pos)
			}
		})
	}
}
