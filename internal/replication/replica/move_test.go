package replica

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
)

// moving is a node with two more log directories, /b and /c.
func moving(t *testing.T, with ...func(*Options)) *node {
	t.Helper()
	n := &node{t: t, fs: vfs.NewMem(), logs: &bytesLogger{}, img: metadata.EmptyImage(),
		configs:  map[string]TopicConfig{},
		counters: &Counters{}, altered: make(chan altered, 100), more: []string{"/b", "/c"}}
	n.files = n.fs
	n.start(with...)
	t.Cleanup(func() { _ = n.m.Close(context.Background(), -1) })
	return n
}

func (n *node) move(to string) {
	n.t.Helper()
	if err := n.m.MoveReplica("t", 0, to); err != nil {
		n.t.Fatal(err)
	}
}

// replicas formats each replica in DescribeLogDirs as directory, future flag and lag.
func (n *node) replicas() (all []string) {
	for _, d := range n.m.DescribeLogDirs() {
		for _, r := range d.Replicas {
			what := "live"
			if r.IsFuture {
				what = "future"
			}
			all = append(all, fmt.Sprintf("%s %s lag %d", d.Path, what, r.OffsetLag))
		}
	}
	return all
}

// found are the partition directories on disk, with random parts of names left out.
func found(t *testing.T, fs vfs.FS) (all []string) {
	t.Helper()
	for _, dir := range []string{"/data", "/b", "/c"} {
		entries, err := fs.ReadDir(dir)
		if err != nil {
			continue
		}
		for _, e := range entries {
			if !e.IsDir() {
				continue
			}
			name := e.Name()
			if at := strings.IndexByte(name, '.'); at >= 0 {
				name = name[:at] + "..." + name[strings.LastIndexByte(name, '-'):]
			}
			all = append(all, dir+"/"+name)
		}
	}
	return all
}

// bytesOf is the whole log of partition 0 of t.
func (n *node) bytesOf() string {
	n.t.Helper()
	p := n.partition("t")
	raw, err := p.ReadLog(p.Positions().LogStart, make([]byte, 1<<20))
	if err != nil {
		n.t.Fatal(err)
	}
	return string(raw)
}

// Topic t of F1 moves to another directory. DescribeLogDirs shows the future replica's lag falling to 0. All
// epochs, even empty ones, are preserved in the new checkpoint, and the old log is deleted.
func TestPartitionMovesToAnotherDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rate := atomic.Int64{}
		rate.Store(1)
		n := moving(t, func(o *Options) {
			o.Rates = func(*metadata.Image) Rates { r := NoRates; r.Moves = rate.Load(); return r }
		})
		n.create("t", 1)
		for e, count := range []int{10, 0, 5, 0, 0, 5, 0} {
			if e > 0 {
				n.elect("t", 1)
			}
			if count > 0 {
				n.mustProduce("t", count)
			}
		}
		p := n.partition("t")
		raw, pos := n.bytesOf(), p.Positions()
		n.m.setRates(Rates{Leader: 1, Follower: 1, Moves: 1})
		n.m.moveRate.charge(1000, n.m.now())
		n.move("/b")
		if got := n.replicas(); !slices.Equal(got, []string{"/b future lag 20", "/data live lag 0"}) {
			t.Errorf("while it moves: %v, want [/b future lag 20, /data live lag 0]", got)
		}
		n.m.setRates(NoRates)
		settle(5 * time.Second)
		if got := n.replicas(); !slices.Equal(got, []string{"/b live lag 0"}) {
			t.Errorf("afterwards: %v\n%s", got, n.logs)
		}
		if got := found(t, n.fs); !slices.Equal(got, []string{"/data/t-0...-delete", "/b/t-0"}) {
			t.Errorf("on disk: %v, want [/data/t-0...-delete, /b/t-0]", got)
		}
		if n.bytesOf() != raw || p.Positions() != pos {
			t.Errorf("positions %+v, were %+v", p.Positions(), pos)
		}
		current := p.Role().LeaderEpoch
		for requested, want := range map[int32]partitionstate.OffsetAndEpoch{
			0: {Offset: 10, Epoch: 0}, 1: {Offset: 10, Epoch: 0}, 2: {Offset: 15, Epoch: 2}, 4: {Offset: 15, Epoch: 2},
			5: {Offset: 20, Epoch: 5}, current: {Offset: 20, Epoch: current},
		} {
			query := &EpochQuery{CurrentLeaderEpoch: current, LeaderEpoch: requested}
			if got, err := p.epochEnd(query); err != nil || got != want {
				t.Errorf("epoch %d ends: %+v, %v, want %+v", requested, got, err, want)
			}
		}
		held, err := vfs.ReadFile(n.fs, "/b/t-0/"+leaderepoch.CheckpointName)
		if err != nil || (string(held) != "0\n7\n0 0\n1 10\n2 10\n3 15\n4 15\n5 15\n6 20\n" &&
			string(held) != "0\n4\n0 0\n2 10\n5 15\n6 20\n") {
			t.Errorf("checkpoint: %q, %v", held, err)
		}
		n.mustProduce("t", 3)
		n.restart()
		if pos := n.partition("t").Positions(); pos.End != 23 || pos.HighWatermark != 23 {
			t.Errorf("after a restart: %+v, want log end offset 23 and high watermark 23", pos)
		}
		if got := found(t, n.fs); !slices.Contains(got, "/b/t-0") || slices.Contains(got, "/data/t-0") {
			t.Errorf("on disk after a restart: %v", got)
		}
		if _, err := n.fs.Stat("/b/t-0/copy"); err == nil {
			t.Error("it is still marked as a copy")
		}
	})
}

// Under load during a move, offsets stay contiguous, no read is out of range, and the high watermark never
// decreases.
func TestMoveUnderLoadKeepsOffsetsContiguous(t *testing.T) {
	t.Parallel()
	n := moving(t)
	n.create("t", 1)
	n.mustProduce("t", 100)
	stop, written, read := make(chan struct{}), make(chan error, 1), make(chan error, 1)
	var end atomic.Int64
	end.Store(100)
	go func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				written <- nil
				return
			default:
			}
			r := n.produce("t", stamped(7, int64(i)*1000))
			if r.Err != nil || r.BaseOffset != end.Load() {
				written <- fmt.Errorf("produce at %d: %+v", end.Load(), r)
				return
			}
			end.Add(7)
		}
	}()
	go func() {
		p, hw, at := n.partition("t"), int64(0), int64(0)
		for {
			select {
			case <-stop:
				read <- nil
				return
			default:
			}
			if now := p.Positions().HighWatermark; now < hw {
				read <- fmt.Errorf("high watermark %d after %d", now, hw)
				return
			} else {
				hw = now
			}
			got := n.fetch(consume(at, -1, -1))
			if !strings.HasPrefix(got, fmt.Sprintf("[%d-", at)) {
				read <- fmt.Errorf("fetch at %d: %s", at, got)
				return
			}
			if at = 100 + 7*((hw-100)/7) - 7; at < 100 {
				at = 0
			}
		}
	}()
	for _, to := range []string{"/b", "/c", "/data", "/b"} {
		n.move(to)
		for deadline := time.Now().Add(30 * time.Second); n.partition("t").directory() != to; {
			if time.Now().After(deadline) {
				t.Fatalf("not moved to %s: %v\n%s", to, n.replicas(), n.logs)
			}
			<-time.After(time.Millisecond)
		}
	}
	close(stop)
	if err := errors.Join(<-written, <-read); err != nil {
		t.Error(err)
	}
	if pos := n.partition("t").Positions(); pos.End != end.Load() || pos.HighWatermark != pos.End {
		t.Errorf("%+v, want the end at %d", pos, end.Load())
	}
	end.Store(0)
	raw := n.bytesOf()
	n.crash()
	if n.bytesOf() != raw {
		t.Error("after a kill the log differs")
	}
}

// A new target deletes the first future replica, and the current directory cancels the move. An unknown path
// gets LOG_DIR_NOT_FOUND and an unknown partition UNKNOWN_TOPIC_OR_PARTITION. An unhosted one gets
// REPLICA_NOT_AVAILABLE, and its directory is remembered.
func TestNewTargetReplacesOrCancelsAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := moving(t)
		n.create("t", 1)
		n.mustProduce("t", 50)
		n.m.setRates(Rates{Leader: 1, Follower: 1, Moves: 1})
		n.m.moveRate.charge(100000, n.m.now())
		n.move("/b")
		n.move("/c")
		if got := found(t, n.fs); !slices.Equal(got, []string{"/data/t-0", "/b/t-0...-delete", "/c/t-0...-future"}) {
			t.Errorf("on disk: %v, want [/data/t-0, /b/t-0...-delete, /c/t-0...-future]", got)
		}
		for _, c := range []struct {
			topic, path string
			want        error
		}{{"t", "/nowhere", ErrUnknownLogDir}, {"t", "/c", nil}, {"no", "/b", partitionstate.ErrUnknownTopicOrPartition},
			{strings.Repeat("x", 220), "/b", ErrTopicNameTooLong}} {
			if err := n.m.MoveReplica(c.topic, 0, c.path); !errors.Is(err, c.want) {
				t.Errorf("%.5s to %s: %v, want %v", c.topic, c.path, err, c.want)
			}
		}
		n.m.o.Dirs.Cordon([]string{"/b"})
		if err := n.m.MoveReplica("t", 0, "/b"); !errors.Is(err, ErrCordonedLogDir) {
			t.Errorf("to a cordoned directory: %v, want %q", err, ErrCordonedLogDir)
		}
		n.m.o.Dirs.Cordon(nil)
		n.move("/data")
		if got := n.replicas(); !slices.Equal(got, []string{"/data live lag 0"}) {
			t.Errorf("after the move was cancelled: %v, want [/data live lag 0]", got)
		}
		settle(2 * time.Second)
		if got := found(t, n.fs); !slices.Equal(got, []string{"/data/t-0"}) {
			t.Errorf("on disk in the end: %v, want [/data/t-0]", got)
		}
		n.m.setRates(NoRates)
		n.create("other", 1, 2, 3)
		if err := n.m.MoveReplica("other", 0, "/c"); !errors.Is(err, ErrReplicaNotHere) {
			t.Errorf("without a replica: %v, want %q", err, ErrReplicaNotHere)
		}
		wider := metadata.NewPartitionChange(topicID("other"), 0)
		wider.Replicas, wider.Directories = []int32{2, 3, 1}, make([]kafka.UUID, 3)
		n.replay(wider)
		settle(3 * time.Second)
		if p, err := n.m.Partition("other", 0); err != nil || p.directory() != "/c" {
			t.Errorf("the wish was not kept: %v", err)
		}
	})
}

// The source is truncated to 60 during a move. A future replica at 80 truncates too, one at 55 does not, and
// both end with the source's epochs.
func TestMoveFollowsATruncationOfItsSource(t *testing.T) {
	for _, at := range []int64{80, 55} {
		synctest.Test(t, func(t *testing.T) {
			n := moving(t)
			n.create("t", 1, 1, 2)
			n.setISR("t", 1)
			for i := range 100 {
				if i == 50 {
					n.elect("t", 1)
				}
				if r := n.produceAcks("t", 1, stamped(1, int64(i))); r.Err != nil {
					t.Fatal(r.Err)
				}
			}
			p := n.partition("t")
			n.m.setRates(Rates{Leader: 1, Follower: 1, Moves: 1})
			n.m.moveRate.charge(10_000_000, n.m.now())
			n.move("/b")
			settle(time.Second)
			future, ok := n.m.o.Dirs.Future(kafka.TopicPartition{Topic: "t"})
			if !ok {
				t.Fatal("no copy")
			}
			raw, err := p.ReadLog(0, make([]byte, 1<<20))
			if err != nil {
				t.Fatal(err)
			}
			if positionsOfLog(future).End == 0 {
				if _, err := future.AppendAsFollower(raw, 1); err != nil {
					t.Fatal(err)
				}
			}
			if err := future.TruncateTo(at, "for the test"); err != nil {
				t.Fatal(err)
			}
			n.elect("t", 2)
			if err := p.log().TruncateTo(60, "for the test"); err != nil {
				t.Fatal(err)
			}
			n.elect("t", 1)
			for i := range 10 {
				if r := n.produceAcks("t", 1, stamped(1, int64(1000+i))); r.Err != nil {
					t.Fatal(r.Err)
				}
			}
			if raw, err = p.ReadLog(0, make([]byte, 1<<20)); err != nil {
				t.Fatal(err)
			}
			n.m.setRates(NoRates)
			before := fmt.Sprint(loggedEpochs(p.log()))
			settle(5 * time.Second)
			if p.directory() != "/b" {
				t.Fatalf("not moved: %v\n%s", n.replicas(), n.logs)
			}
			if pos := p.Positions(); pos.End != 70 {
				t.Errorf("the offsets are %+v, want log end offset 70", pos)
			}
			if got := fmt.Sprint(loggedEpochs(p.log())); got != before {
				t.Errorf("epochs %s, were %s", got, before)
			}
			all, err := p.ReadLog(0, make([]byte, 1<<20))
			if err != nil || !slices.Equal(all, raw) {
				t.Errorf("records differ: %v", err)
			}
		})
	}
}

// If the target directory fails, the move ends and the partition stays online. If the source directory fails,
// the future replica does not replace it.
func TestFailedDirectoryEndsAMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lost := make(chan kafka.UUID, 10)
		n := moving(t)
		n.m.o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) { lost <- dir }
		n.create("t", 1)
		n.mustProduce("t", 50)
		n.m.setRates(Rates{Leader: 1, Follower: 1, Moves: 1})
		n.m.moveRate.charge(1000000, n.m.now())
		n.move("/b")
		settle(time.Second)
		n.m.DirectoryOffline("/b", errors.New("pulled out"))
		settle(time.Second)
		if got := n.replicas(); !slices.Equal(got, []string{"/data live lag 0"}) {
			t.Errorf("after the copy's directory failed: %v, want [/data live lag 0]", got)
		}
		n.mustProduce("t", 1)
		n.move("/c")
		settle(time.Second)
		n.m.DirectoryOffline("/data", errors.New("pulled out"))
		n.m.setRates(NoRates)
		settle(5 * time.Second)
		if _, err := n.m.Partition("t", 0); err == nil {
			t.Error("the copy stands in for the replica")
		}
		if got := n.replicas(); len(got) > 0 {
			t.Errorf("after the replica's directory failed: %v", got)
		}
	})
}

// A crash at any disk operation of a move, with or without loss of unsynced data, leaves one complete
// replica, and the move can be repeated.
func TestCrashAtAnyPointOfAMoveLeavesOneReplica(t *testing.T) {
	t.Parallel()
	for _, loss := range []vfs.Loss{vfs.LoseNothing, vfs.LoseUnsynced} {
		for stop := 0; ; stop++ {
			if crashWhileMoving(t, loss, stop) {
				if stop < 20 {
					t.Errorf("a move changes the disk %d times only", stop)
				}
				break
			}
		}
	}
}

// changesDisk is the set of operations that affect the state after a crash.
var changesDisk = map[vfs.OpKind]bool{vfs.OpWrite: true, vfs.OpTruncate: true, vfs.OpSync: true, vfs.OpRename: true,
	vfs.OpRemove: true,
	vfs.OpMkdir:  true, vfs.OpSyncDir: true, vfs.OpCreate: true}

// crashWhileMoving crashes before the move's stop-th disk change. It reports whether the move finished first.
func crashWhileMoving(t *testing.T, loss vfs.Loss, stop int) (finished bool) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := moving(t)
		n.configs["t"] = TopicConfig{MinISR: 1}
		c := n.configs["t"]
		c.Log.FlushMessages = 1
		n.configs["t"] = c
		fault := vfs.NewFault(n.fs)
		n.files = fault
		n.restart()
		n.create("t", 1)
		n.mustProduce("t", 5)
		n.elect("t", 1)
		n.mustProduce("t", 5)
		raw := n.bytesOf()
		settle(7 * time.Second)
		var picture *vfs.Mem
		changes := 0
		fault.Watch(func(op vfs.Operation) *vfs.Failure {
			if changesDisk[op.Kind] {
				if changes == stop {
					picture = n.fs.CrashClone(loss, 1)
				}
				changes++
			}
			return nil
		})
		n.move("/b")
		settle(3 * time.Second)
		fault.Watch(nil)
		if picture == nil {
			finished = true
			return
		}
		fs := n.fs
		n.fs, n.files = picture, picture
		old := n.m
		n.start()
		n.m.Apply(n.img, nil)
		settle(5 * time.Second)
		live := slices.DeleteFunc(found(t, picture), func(s string) bool { return strings.Contains(s, "...") })
		if len(live) != 1 {
			t.Errorf("%v, change %d: live %v\n%s", loss, stop, live, n.logs)
		} else if n.bytesOf() != raw {
			t.Errorf("%v, change %d: the log differs: %+v", loss, stop, n.partition("t").Positions())
		}
		n.move("/c")
		settle(5 * time.Second)
		if dir := n.partition("t").directory(); dir != "/c" || n.bytesOf() != raw {
			t.Errorf("%v, change %d: in %s after another move", loss, stop, dir)
		}
		if err := n.m.Close(t.Context(), -1); err != nil {
			t.Error(err)
		}
		n.fs, n.files, n.m = fs, fs, old
	})
	return finished
}

// A caught-up future replica is reported to the controller and promoted only after the metadata confirms it. Canceling
// then reverts the assignment.
func TestAMoveWaitsForTheController(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := kafka.UUID{0: 9, 15: 1}, kafka.UUID{0: 9, 15: 2}
		var told []kafka.UUID
		n := moving(t, func(o *Options) {
			o.Directories = map[kafka.UUID]string{a: "/data", b: "/b"}
			o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) { told = append(told, dir) }
		})
		n.replay(&metadata.TopicRecord{Name: "t", TopicID: topicID("t")},
			&metadata.PartitionRecord{TopicID: topicID("t"), Replicas: []int32{1}, ISR: []int32{1},
				Leader: 1, Directories: []kafka.UUID{a}})
		n.mustProduce("t", 5)
		n.move("/b")
		settle(3 * time.Second)
		if !slices.Equal(told, []kafka.UUID{b}) || n.partition("t").directory() != "/data" {
			t.Fatalf("told %v, in %s", told, n.partition("t").directory())
		}
		n.move("/data")
		settle(time.Second)
		if !slices.Equal(told, []kafka.UUID{b, a}) {
			t.Errorf("told after the cancel: %v", told)
		}
		n.move("/b")
		settle(3 * time.Second)
		n.mustProduce("t", 5)
		c := metadata.NewPartitionChange(topicID("t"), 0)
		c.Directories = []kafka.UUID{b}
		n.replay(c)
		settle(time.Second)
		if n.partition("t").directory() != "/b" || n.partition("t").Positions().HighWatermark != 10 {
			t.Errorf("in %s, %+v", n.partition("t").directory(), n.partition("t").Positions())
		}
	})
}

func TestAMoveRepeatsAnAssignmentThatAnotherReportHasReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := kafka.UUID{0: 9, 15: 1}, kafka.UUID{0: 9, 15: 2}
		told := make(chan kafka.UUID, 10)
		n := moving(t, func(o *Options) {
			o.Directories = map[kafka.UUID]string{a: "/data", b: "/b"}
			o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) { told <- dir }
		})
		n.replay(&metadata.TopicRecord{Name: "t", TopicID: topicID("t")},
			&metadata.PartitionRecord{TopicID: topicID("t"), Replicas: []int32{1}, ISR: []int32{1},
				Leader: 1, Directories: []kafka.UUID{a}})
		n.move("/b")
		settle(time.Second)
		n.m.reportDirectory(n.partition("t")) // as when a full disk has space again
		settle(6 * time.Second)
		var got []kafka.UUID
		for len(told) > 0 {
			got = append(got, <-told)
		}
		if want := []kafka.UUID{b, a, b}; !slices.Equal(got, want) {
			t.Errorf("the controller was told the directories %v, want %v", got, want)
		}
	})
}

func TestAMoveEndsWithAReportOfItsDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := kafka.UUID{0: 9, 15: 1}, kafka.UUID{0: 9, 15: 2}
		told := make(chan kafka.UUID, 10)
		n := moving(t, func(o *Options) {
			o.Directories = map[kafka.UUID]string{a: "/data", b: "/b"}
			o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) { told <- dir }
		})
		n.replay(&metadata.TopicRecord{Name: "t", TopicID: topicID("t")},
			&metadata.PartitionRecord{TopicID: topicID("t"), Replicas: []int32{1}, ISR: []int32{1},
				Leader: 1, Directories: []kafka.UUID{a}})
		n.move("/b")
		settle(time.Second)
		n.m.reportDirectory(n.partition("t")) // while the controller is committing the destination
		accepted := metadata.NewPartitionChange(topicID("t"), 0)
		accepted.Directories = []kafka.UUID{b}
		n.replay(accepted)
		settle(time.Minute)
		var last kafka.UUID
		for len(told) > 0 {
			last = <-told
		}
		if dir := n.partition("t").directory(); dir != "/b" || last != b {
			t.Errorf("the log is in %s and the last report names %v, want /b and %v", dir, last, b)
		}
	})
}

func TestAMoveDoesNotReplaceTheReportThatItsReplicaIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := kafka.UUID{0: 9, 15: 1}, kafka.UUID{0: 9, 15: 2}
		told := make(chan kafka.UUID, 10)
		var failure sync.WaitGroup
		var failReplica func()
		n := moving(t, func(o *Options) {
			o.Directories = map[kafka.UUID]string{a: "/data", b: "/b"}
			o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) {
				if dir == b {
					// The replica fails while the move is sending its report. Waiting for the failure would deadlock,
					// because its report has to wait for this report.
					failure.Go(failReplica)
					for range 10_000 {
						runtime.Gosched()
					}
				}
				told <- dir
			}
		})
		n.replay(&metadata.TopicRecord{Name: "t", TopicID: topicID("t")},
			&metadata.PartitionRecord{TopicID: topicID("t"), Replicas: []int32{1}, ISR: []int32{1},
				Leader: 1, Directories: []kafka.UUID{a}})
		p := n.partition("t")
		failReplica = func() {
			p.stop(errors.New("the log has failed"))
			n.m.reportLost(p.topicID, p.id)
		}
		n.move("/b")
		settle(time.Minute)
		failure.Wait()
		var got []kafka.UUID
		for len(told) > 0 {
			got = append(got, <-told)
		}
		if want := []kafka.UUID{b, kafka.DirLost}; !slices.Equal(got, want) {
			t.Errorf("the controller was told the directories %v, want %v", got, want)
		}
	})
}

// The controller must learn where the log is, so that the replica can be elected when its directory returns.
func TestASourceThatFailsAfterTheControllerAcceptedAMoveIsAssignedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := kafka.UUID{0: 9, 15: 1}, kafka.UUID{0: 9, 15: 2}
		told := make(chan kafka.UUID, 10)
		n := moving(t, func(o *Options) {
			o.Directories = map[kafka.UUID]string{a: "/data", b: "/b"}
			o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) { told <- dir }
		})
		n.replay(&metadata.TopicRecord{Name: "t", TopicID: topicID("t")},
			&metadata.PartitionRecord{TopicID: topicID("t"), Replicas: []int32{1}, ISR: []int32{1},
				Leader: 1, Directories: []kafka.UUID{a}})
		c := metadata.NewPartitionChange(topicID("t"), 0)
		c.Directories = []kafka.UUID{b}
		n.replay(c)
		n.m.DirectoryOffline("/data", errors.New("pulled out"))
		if got := <-told; got != a {
			t.Errorf("the replica is assigned to %s, want %s", got, a)
		}
	})
}

// A future replica with records that the source truncated is not promoted, even if the source's next batches would fit.
func TestDivergedFutureReplicaIsNotPromoted(t *testing.T) {
	t.Parallel()
	n := moving(t)
	n.create("t", 1)
	n.mustProduce("t", 5)
	n.mustProduce("t", 5)
	p := n.partition("t")
	diverged := []byte(n.bytesOf())
	if err := p.log().TruncateTo(5, "for the test"); err != nil {
		t.Fatal(err)
	}
	n.elect("t", 1)
	n.mustProduce("t", 5)
	n.mustProduce("t", 5)
	// Created after the last metadata change, which would start a mover that competes with this test.
	future, err := n.m.o.Dirs.CreateFuture(kafka.TopicPartition{Topic: "t"}, "/b", 0)
	if err == nil {
		_, err = future.AppendAsFollower(diverged, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	if promoted, err := (&move{m: n.m, p: p, dest: "/b"}).promote(future); promoted || err != nil {
		t.Errorf("promoted: %t, %v", promoted, err)
	}
}

// If the source disk is lost between the directory assignment and promotion, no empty log is created.
func TestOrphanedFutureReplicaPreventsEmptyLog(t *testing.T) {
	t.Parallel()
	a, b := kafka.UUID{0: 9, 15: 1}, kafka.UUID{0: 9, 15: 2}
	with := func(o *Options) { o.Directories = map[kafka.UUID]string{a: "/data", b: "/b"} }
	n := moving(t, with)
	n.replay(&metadata.TopicRecord{Name: "t", TopicID: topicID("t")}, &metadata.PartitionRecord{TopicID: topicID("t"),
		Replicas: []int32{1}, ISR: []int32{1},
		Leader: 1, Directories: []kafka.UUID{a}})
	n.mustProduce("t", 5)
	if _, err := n.m.o.Dirs.CreateFuture(kafka.TopicPartition{Topic: "t"}, "/b", 0); err != nil {
		t.Fatal(err)
	}
	n.reopen(func() {
		noted := metadata.NewPartitionChange(topicID("t"), 0)
		noted.Directories = []kafka.UUID{b}
		n.replay(noted)
		if err := n.fs.RemoveAll("/data/t-0"); err != nil {
			t.Fatal(err)
		}
	}, with)
	if _, err := n.m.Partition("t", 0); !errors.Is(err, partitionstate.ErrDirectoryMissing) {
		t.Error(err)
	}
}

// A full disk during promotion aborts the move, and repeating the request starts a new one.
func TestAMoveThatFailsAtTheSwapCanBeRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := moving(t)
		n.create("t", 1)
		n.mustProduce("t", 5)
		var failed atomic.Bool
		fault := vfs.NewFault(n.fs)
		fault.Watch(func(op vfs.Operation) *vfs.Failure {
			if op.Kind == vfs.OpRename && (strings.HasSuffix(op.Name, "-future") || op.Name == "/b/t-0") &&
				!failed.Swap(true) {
				return &vfs.Failure{Err: syscall.ENOSPC}
			}
			return nil
		})
		n.reopen(func() { n.files = fault })
		for _, want := range []string{"/data", "/b"} {
			n.move("/b")
			settle(5 * time.Second)
			if got := n.replicas(); !slices.Equal(got, []string{want + " live lag 0"}) {
				t.Errorf("%v, want it in %s", got, want)
			}
		}
	})
}

// A log that starts inside a batch is moved, and starts where it did.
func TestAMoveFromInsideABatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := moving(t)
		n.create("t", 1)
		n.mustProduce("t", 5)
		n.deleteTo(2)
		before := n.partition("t").Positions()
		n.move("/b")
		settle(5 * time.Second)
		if got, pos := n.replicas(), n.partition("t").Positions(); !slices.Equal(got, []string{"/b live lag 0"}) ||
			pos != before {
			t.Errorf("%v, %+v\n%s", got, pos, n.logs)
		}
	})
}
