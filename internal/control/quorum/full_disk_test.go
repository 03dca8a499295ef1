package quorum

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
)

// On a full disk, the active controller blocks and then completes the request exactly once when space is freed. Close
// interrupts the wait.
func TestHostWaitsForDiskSpace(t *testing.T) {
	t.Parallel()
	waiting := func() (*Host, *vfs.Fault, chan error) {
		disk := vfs.NewFault(vfs.NewMem())
		formatHost(t, disk)
		h := startHost(t, disk, Config{})
		disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log", Count: -1, Short: 7})
		answered := make(chan error, 1)
		go func() {
			_, err := setConfig(t, h, "a", "1")
			answered <- err
		}()
		select {
		case err := <-answered:
			t.Fatalf("answered on a full disk: %v", err)
		case <-time.After(3 * diskFullRetryInterval):
		}
		return h, disk, answered
	}
	h, disk, answered := waiting()
	disk.Clear()
	if err := <-answered; err != nil || configOf(h.Committed(), "a") != "1" {
		t.Fatalf("with room again: %v, config %q", err, configOf(h.Committed(), "a"))
	}
	closeHost(t, h)

	h, _, answered = waiting()
	if err := h.Close(); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("closed on a full disk: %v", err)
	}
	if err := <-answered; !errors.Is(err, ErrNotController) {
		t.Fatalf("a request that waited for room when the host was closed: %v", err)
	}
}

// On a full disk, a request fails at its deadline with the cause, expired requests are not applied later, and
// OnDiskFull is called once.
func TestHostOnAFullDiskEndsRequestsInTime(t *testing.T) {
	t.Parallel()
	disk := vfs.NewFault(vfs.NewMem())
	formatHost(t, disk)
	needed := make(chan struct{}, 100)
	h := startHost(t, disk, Config{}, func(o *Options) { o.OnDiskFull = func() { needed <- struct{}{} } })
	disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log", Count: -1})
	for _, key := range []string{"first", "second"} {
		ctx, cancel := context.WithTimeout(t.Context(), 3*diskFullRetryInterval)
		_, err := setConfigWithin(ctx, h, key, "1")
		cancel()
		var full *DiskFullError
		if !errors.As(err, &full) || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("%s on a full disk: %v", key, err)
		}
	}
	if n := len(needed); n != 1 {
		t.Errorf("room was asked for %d times", n)
	}
	disk.Clear()
	if _, err := setConfig(t, h, "third", "1"); err != nil {
		t.Fatal(err)
	}
	for key, want := range map[string]string{"first": "1", "second": "", "third": "1"} {
		if got := configOf(h.Committed(), key); got != want {
			t.Errorf("%s is %q, want %q", key, got, want)
		}
	}
	closeHost(t, h)
}

// On a full disk, Receive returns when the sender's context ends, so messages from retried connections do not
// accumulate.
func TestMessagesDoNotPileUpOnAFullDisk(t *testing.T) {
	t.Parallel()
	disk := vfs.NewFault(vfs.NewMem())
	formatHost(t, disk)
	h := startHost(t, disk, Config{})
	disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log", Count: -1})
	ctx, cancel := context.WithTimeout(t.Context(), 3*diskFullRetryInterval)
	defer cancel()
	if _, err := setConfigWithin(ctx, h, "a", "1"); err == nil {
		t.Fatal("answered on a full disk")
	}
	if err := h.Receive(ctx, identityOf(testVoter(1)), nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("messages for a host that waits for room: %v", err)
	}
	disk.Clear()
	if _, err := setConfig(t, h, "b", "1"); err != nil {
		t.Fatal(err)
	}
	closeHost(t, h)
}

// A follower with a full disk waits and then catches up instead of exiting, since its process may also be a broker.
func TestFollowerWaitsForDiskSpace(t *testing.T) {
	t.Parallel()
	disk := vfs.NewFault(vfs.NewMem())
	formatTest(t, disk, testVoter(1), testVoters(1, 2, 3))
	h, err := Open(hostOptions(disk, Config{ElectionTimeout: time.Hour}))
	if err != nil {
		t.Fatal(err)
	}
	h.Start()
	leader := testVoter(2)
	receive := func(m *pb.Message) {
		t.Helper()
		m.From, m.To, m.Term = new(raftIDOf(leader)), new(raftIDOf(testVoter(1))), new(uint64(50))
		if err := h.Receive(t.Context(), identityOf(leader), []*pb.Message{m}); err != nil {
			t.Fatalf("expected the host to accept the message, got %v, %v", err, h.Err())
		}
	}
	receive(&pb.Message{Type: pb.MsgHeartbeat.Enum(), Commit: new(uint64(1))})
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := h.WaitLed(ctx); err != nil {
		t.Fatal(err)
	}
	disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log", Count: -1, Short: 7})
	receive(&pb.Message{Type: pb.MsgApp.Enum(), Index: new(uint64(1)), LogTerm: new(uint64(0)), Commit: new(uint64(2)),
		Entries: []*pb.Entry{{Index: new(uint64(2)), Term: new(uint64(50))}}})
	select {
	case <-h.Done():
		t.Fatalf("it has ended: %v", h.Err())
	case <-time.After(3 * diskFullRetryInterval):
	}
	disk.Clear()
	if err := h.waitFor(ctx, func(s *Status) bool { return s.HighWatermark == 1 }); err != nil {
		t.Errorf("with room again: %v, %+v", err, h.Status())
	}
	closeHost(t, h)
}

// A snapshot that fails on a full disk is retried after a delay, even if a voter change made it due.
func TestFailedSnapshotPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewFault(vfs.NewMem())
		formatHost(t, disk)
		var tried atomic.Int32
		disk.Watch(func(op vfs.Operation) *vfs.Failure {
			if op.Kind == vfs.OpWrite && strings.Contains(op.Name, partSuffix) {
				tried.Add(1)
			}
			return nil
		})
		h := startHost(t, disk, Config{})
		disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: partSuffix, Count: 1000})
		learner := uint64(77)
		err := h.post(func() error {
			return h.core.node.raft.ProposeConfChange(&pb.ConfChangeV2{
				Changes: []*pb.ConfChangeSingle{{Type: pb.ConfChangeAddLearnerNode.Enum(), NodeId: &learner}},
				Context: encodeVoters(testVoters(1)),
			})
		})
		if err != nil {
			t.Fatal(err)
		}
		<-time.After(5 * snapshotRetry / 2)
		synctest.Wait()
		if n := tried.Load(); n == 0 || n > 3 {
			t.Errorf("%d snapshots failed in two and a half pauses", n)
		}
		disk.Clear()
		<-time.After(2 * snapshotRetry)
		synctest.Wait()
		if len(h.Status().snapshots) == 0 {
			t.Error("no snapshot when there is room again")
		}
		closeHost(t, h)
	})
}

// No snapshot is offered until one includes the newly added voter, which learns its membership from it.
func TestNoSnapshotIsOfferedWithoutTheNewMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewFault(vfs.NewMem())
		formatHost(t, disk)
		h := startHost(t, disk, Config{})
		disk.Add(vfs.Rule{Kind: vfs.OpWrite, Name: partSuffix, Count: -1})
		added := testVoter(2)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		if err := h.AddVoter(ctx, added); err != nil {
			t.Fatal(err)
		}
		offered := func() (snapshot *pb.Snapshot, err error) {
			synctest.Wait()
			posted := h.post(func() error {
				snapshot, err = h.core.node.store.Snapshot()
				return nil
			})
			if posted != nil {
				t.Fatal(posted)
			}
			synctest.Wait()
			return snapshot, err
		}
		if snapshot, err := offered(); !errors.Is(err, raft.ErrSnapshotTemporarilyUnavailable) {
			t.Errorf("offered is %v (%v), which knows nothing of the new voter", snapshot.GetMetadata(), err)
		}
		disk.Clear()
		<-time.After(2 * snapshotRetry)
		snapshot, err := offered()
		if err != nil || !slices.Contains(snapshot.GetMetadata().GetConfState().GetVoters(), raftIDOf(added)) {
			t.Errorf("with room again: %v (%v)", snapshot.GetMetadata(), err)
		}
		closeHost(t, h)
	})
}
