package log

import (
	"context"
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/diskspace"
)

// fillingDirs returns log directories whose reported free space the test controls.
func fillingDirs(t *testing.T, limits diskspace.Limits, paths ...string) (*broker, *Dirs, *vfs.Fault) {
	t.Helper()
	x := newBroker(t, paths...)
	fault := vfs.NewFault(x.mem)
	for _, p := range paths {
		fault.SetUsage(p, 1<<30, 1<<29)
	}
	x.fs = fault
	o := x.options()
	o.Limits = limits
	d, err := OpenDirs(o)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := d.Load(context.Background(), keepAll); err != nil {
		t.Fatal(err)
	}
	return x, d, fault
}

func entriesLike(t *testing.T, x *broker, dir, part string) (n int) {
	t.Helper()
	entries, err := x.mem.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if strings.Contains(e.Name(), part) {
			n++
		}
	}
	return n
}

func mustAppend(t *testing.T, l *Log, o AppendOptions) AppendInfo {
	t.Helper()
	info, err := l.AppendAsLeader(batch(1, 1000, ts0), 0, o)
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// At the reserve, client writes fail with a disk-full error. Coordinator writes,
// reads, deletes and retention continue, and the directory stays online. Writes resume without an offset gap when space
// is freed.
func TestReserveRejectsOnlyClients(t *testing.T) {
	t.Parallel()
	x, d, fault := fillingDirs(t, diskspace.Limits{Soft: 0, Reserve: 10000}, "/a", "/b")
	l, err := d.Create(kafka.TopicPartition{Topic: "t", Partition: 0}, topicID, Config{}, "/a", true)
	if err != nil {
		t.Fatal(err)
	}
	other, err := d.Create(kafka.TopicPartition{Topic: "u", Partition: 0}, topicID, Config{}, "/b", true)
	if err != nil {
		t.Fatal(err)
	}
	mustAppend(t, l, AppendOptions{})
	fault.SetUsage("/a", 1<<30, 12000)
	x.now = x.now.Add(2 * time.Second)
	d.CheckDiskSpace(x.now)
	// 2000 bytes are free above the reserve. Writes must be counted even before the next sample.
	written := 0
	for ; written < 10; written++ {
		if _, err = l.AppendAsLeader(batch(1, 1000, ts0), 0, AppendOptions{}); err != nil {
			break
		}
	}
	var no *diskspace.FullError
	if !errors.As(err, &no) || !IsFull(err) || written < 1 || written > 3 {
		t.Fatalf("after %d writes into 2000 bytes: %v", written, err)
	}
	if !strings.Contains(err.Error(), "log.dir.reserve.bytes") {
		t.Errorf("the message does not say what to do: %v", err)
	}
	mustAppend(t, l, AppendOptions{Origin: OriginCoordinator})
	mustAppend(t, other, AppendOptions{})
	v := l.View()
	if data, err := v.Read(0, v.EndOffset, 1<<20, true); err != nil || data.Length == 0 {
		t.Errorf("read: %v", err)
	}
	v.Release()
	if err := l.AdvanceLogStart(0, "test"); err != nil {
		t.Error(err)
	}
	if len(d.Offline()) > 0 {
		t.Error("offline:", d.Offline())
	}
	if !d.CheckDiskSpace(x.now.Add(time.Second)) {
		t.Error("retention was not requested")
	}
	if _, err := l.AppendAsLeader(batch(1, 5000, ts0), 0, AppendOptions{}); !IsFull(err) {
		t.Errorf("a larger write: %v", err)
	}
	fault.SetUsage("/a", 1<<30, 14000) // above the hysteresis margin, but too little for the rejected write
	d.CheckDiskSpace(x.now.Add(2 * time.Second))
	if status := d.DiskSpace(); len(status) != 2 || status[0].Level != diskspace.Reserve || status[0].Rejected != 2 ||
		status[1].Level != diskspace.Plenty {
		t.Errorf("%+v", status)
	}
	fault.SetUsage("/a", 1<<30, 1<<29)
	x.now = x.now.Add(3 * time.Second)
	if info := mustAppend(t, l, AppendOptions{}); info.BaseOffset != int64(written)+2 {
		t.Errorf("base offset %d after %d writes", info.BaseOffset, written+2)
	}
	if err := d.Close(context.Background(), 1); err != nil {
		t.Error(err)
	}
}

// Below the soft limit, writes succeed with a throttle time, early retention is
// requested, and deletion delays are skipped.
func TestSoftLimitSlowsProducers(t *testing.T) {
	t.Parallel()
	x, d, fault := fillingDirs(t, diskspace.Limits{Soft: 1 << 20, Reserve: 1 << 10}, "/a")
	l, err := d.Create(kafka.TopicPartition{Topic: "t", Partition: 0}, topicID, Config{}, "", true)
	if err != nil {
		t.Fatal(err)
	}
	gone, err := d.Create(kafka.TopicPartition{Topic: "gone", Partition: 0}, topicID, Config{}, "", true)
	if err != nil {
		t.Fatal(err)
	}
	mustAppend(t, gone, AppendOptions{})
	if err := d.Delete(kafka.TopicPartition{Topic: "gone", Partition: 0}, Delete); err != nil {
		t.Fatal(err)
	}
	d.Housekeep(x.now)
	if n := entriesLike(t, x, "/a", "-delete"); n != 1 {
		t.Fatalf("%d directories wait for their deletion", n)
	}
	fault.SetUsage("/a", 1<<30, 1<<19)
	x.now = x.now.Add(2 * time.Second)
	if !d.CheckDiskSpace(x.now) {
		t.Error("retention was not requested")
	}
	d.Housekeep(x.now)
	if n := entriesLike(t, x, "/a", "-delete"); n != 0 {
		t.Errorf("%d directories still wait for their deletion", n)
	}
	slowed := time.Duration(0)
	for range 60 {
		slowed += mustAppend(t, l, AppendOptions{}).Throttle
	}
	if slowed <= 0 {
		t.Error("no write was throttled")
	}
	if info := mustAppend(t, l, AppendOptions{Origin: OriginCoordinator}); info.Throttle != 0 {
		t.Error("the coordinator is")
	}
	if err := d.Close(context.Background(), 1); err != nil {
		t.Error(err)
	}
}

// Writes are admitted if free space is unknown or the limits are zero.
func TestUnknownFreeSpaceAdmitsWrites(t *testing.T) {
	t.Parallel()
	x, d, fault := fillingDirs(t, diskspace.Limits{Soft: -1, Reserve: -1}, "/a", "/b")
	fault.Add(vfs.Rule{Kind: vfs.OpStat, Name: "/a", Count: -1, Err: errors.New("no idea")})
	fault.SetUsage("/b", 1<<30, 0)
	for _, path := range []string{"/a", "/b"} {
		if path == "/b" {
			d.SetDiskLimits(diskspace.Limits{})
		}
		r, _ := d.dir(path)
		for range 3 {
			if wait, err := r.space.Admit(1<<20, func() time.Time { return x.now }); err != nil || wait != 0 {
				t.Errorf("%s: %v %v", path, wait, err)
			}
		}
	}
	if err := d.Close(context.Background(), 1); err != nil {
		t.Error(err)
	}
}

// Growing topics are reported fastest first, and a level change is logged once.
func TestGrowingTopicsAreReported(t *testing.T) {
	t.Parallel()
	x, d, fault := fillingDirs(t, diskspace.Limits{Soft: 1 << 20, Reserve: 1 << 10}, "/a")
	fill := func(topic string, n int) {
		l, err := d.Create(kafka.TopicPartition{Topic: topic, Partition: 0}, topicID, Config{}, "", true)
		if err != nil {
			t.Fatal(err)
		}
		for range n {
			mustAppend(t, l, AppendOptions{})
		}
	}
	fill("idle", 20)
	for range 2 {
		x.now = x.now.Add(growthWindow)
		d.CheckDiskSpace(x.now)
	}
	fill("slow", 1)
	fill("fast", 10)
	got := d.Growing("/a")
	if len(got) != 2 || got[0].Topic != "fast" || got[1].Topic != "slow" || got[0].BytesPerSecond < 20 {
		t.Errorf("%+v", got)
	}
	fault.SetUsage("/a", 1<<30, 100)
	x.now = x.now.Add(10 * time.Second)
	for range 5 {
		x.now = x.now.Add(time.Second)
		d.CheckDiskSpace(x.now)
	}
	reported := x.out.String() // other files have filled the volume
	if n := strings.Count(reported, "log directory is full"); n != 1 ||
		strings.Contains(reported, "growing=") || !strings.Contains(reported, "otherBytesPerSecond=") {
		t.Errorf("%d lines:\n%s", n, reported)
	}
	if err := d.Close(context.Background(), 1); err != nil {
		t.Error(err)
	}
}

// The reserve file is created when there is space, released for startup on a full disk, and then restored.
func TestBallastFreesSpaceForStartup(t *testing.T) {
	t.Parallel()
	x, d, fault := fillingDirs(t, diskspace.Limits{Soft: -1, Reserve: -1}, "/a")
	d.CheckDiskSpace(x.now)
	if n := diskspace.Ballast(x.mem, "/a"); n != diskspace.MaxBallast {
		t.Fatalf("ballast of %d bytes", n)
	}
	fault.SetUsage("/a", 1<<30, 0)
	if err := d.Close(context.Background(), 1); err != nil {
		t.Fatal(err)
	}
	o := x.options()
	o.Limits = diskspace.Limits{Soft: -1, Reserve: -1}
	d, err := OpenDirs(o)
	if err != nil {
		t.Fatal(err)
	}
	if n := diskspace.Ballast(x.mem, "/a"); n != diskspace.MaxBallast-diskspace.BallastSlice {
		t.Errorf("%d bytes of ballast on a full disk", n)
	}
	for i := range 6 {
		if !d.ReleaseBallast("/a") {
			t.Errorf("slice %d not released", i)
		}
	}
	d.CheckDiskSpace(x.now.Add(time.Second))
	if n := diskspace.Ballast(x.mem, "/a"); n != diskspace.BallastSlice {
		t.Errorf("%d bytes of ballast are left on a full disk", n)
	}
	if !d.ReleaseBallast("/a") || d.ReleaseBallast("/a") || diskspace.Ballast(x.mem, "/a") != 0 {
		t.Error("the last slice, and none after it")
	}
	fault.SetUsage("/a", 1<<30, 1<<29)
	d.CheckDiskSpace(x.now.Add(2 * time.Second))
	if n := diskspace.Ballast(x.mem, "/a"); n != diskspace.MaxBallast {
		t.Errorf("%d bytes of ballast with free space again", n)
	}
	if err := d.Close(context.Background(), 1); err != nil {
		t.Error(err)
	}
}

// A rejection at the reserve satisfies IsFull and has an actionable message.
func TestReserveErrorIsDiskFull(t *testing.T) {
	t.Parallel()
	var err error = &StorageError{Dir: "/d", Op: "append", Err: &diskspace.FullError{Usable: 1, Reserve: 2}}
	if !IsFull(err) || !errors.Is(err, syscall.ENOSPC) {
		t.Error(err)
	}
}
