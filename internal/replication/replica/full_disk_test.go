package replica

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/log"
)

// TestOpenIsRetriedAfterFullDisk: a full disk neither takes the directory offline nor marks the
// replica lost. The partition opens once space is freed.
func TestOpenIsRetriedAfterFullDisk(t *testing.T) {
	t.Parallel()
	strict := func(o *Options) {
		o.DirectoryAssigned = func(_ kafka.UUID, _ int32, dir kafka.UUID) {
			if dir == kafka.DirLost {
				t.Error("the replica was given up as lost")
			}
		}
		o.DirectoryFailed = func(path string, cause error) { t.Errorf("%s was taken offline: %v", path, cause) }
	}
	n := newNode(t, strict)
	fault := vfs.NewFault(n.fs)
	n.files = fault
	if err := n.m.Close(t.Context(), -1); err != nil {
		t.Fatal(err)
	}
	n.start(strict)
	fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: "late-0", Count: -1})
	n.create("late", 1)
	n.m.retryUnopened()
	if _, err := n.m.Partition("late", 0); !log.IsFull(err) {
		t.Fatalf("on a full disk: %v", err)
	}
	if lines := strings.Count(n.logs.String(), "failed to open replica"); lines != 1 {
		t.Errorf("%d lines say so, want 1", lines)
	}
	fault.Clear()
	n.m.retryUnopened()
	if p, err := n.m.Partition("late", 0); err != nil {
		t.Fatal(err)
	} else if err := p.Err(); err != nil {
		t.Fatal(err)
	}
	n.mustProduce("late", 1)
}

// A follower resumes as soon as disk space is freed, without waiting for a new leader epoch.
func TestFollowerResumesAfterAFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		fault := vfs.NewFault(p.f.fs)
		p.f.files = fault
		if err := p.f.m.Close(t.Context(), -1); err != nil {
			t.Fatal(err)
		}
		p.f.start(func(o *Options) {
			o.BrokerID = 2
			o.Leader = func(int32) Leader { return p.line }
		})
		p.l.create("t", 1, 1, 2)
		p.f.create("t", 1, 1, 2)
		settle(time.Second)
		fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: "t-0", Count: -1, Short: 7})
		if r := p.l.produceAcks("t", 1, stamped(3, 1000)); r.Err != nil {
			t.Fatal(r.Err)
		}
		settle(10 * time.Second)
		if end := p.f.partition("t").Positions().End; end != 0 {
			t.Fatalf("on a full disk the follower ends at %d, want 0", end)
		}
		if n := p.f.m.Stats().Failed; n != 0 {
			t.Errorf("%d partitions count as failed, want 0", n)
		}
		fault.Clear()
		settle(3 * time.Second)
		p.same(t)
	})
}

// A truncation under a reader copies the segment. Without space for that, it waits for the reader.
func TestATruncationUnderAReaderOnAFullDiskIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPair(t)
		p.line.setDown(errors.New("unreachable"))
		fault := vfs.NewFault(p.f.fs)
		p.f.reopen(func() { p.f.files = fault },
			func(o *Options) { o.BrokerID, o.Leader = 2, func(int32) Leader { return p.line } })
		p.l.history(1, 0, 6, epochEntry{0, 0}, epochEntry{1, 4})
		p.f.history(2, 0, 10, epochEntry{0, 0})
		p.f.elect("t", 1)
		f := p.f.partition("t")
		reader := f.log().View()
		fault.Add(vfs.Rule{Kind: vfs.OpWrite, Name: ".log.tmp", Count: -1})
		p.line.setDown(nil)
		settle(5 * time.Second)
		if end := f.Positions().End; f.Err() != nil || end != 10 {
			t.Fatalf("under the reader: log end offset %d, %v", end, f.Err())
		}
		reader.Release()
		settle(5 * time.Second)
		p.same(t)
	})
}
