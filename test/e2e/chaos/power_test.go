//go:build chaos && linux

package chaos

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sys/unix"
)

// cutPower kills all nodes, and drops what their volumes of useFreezableDisk have only in the page cache.
func (c *cluster) cutPower() {
	// No node may see another fail, or it could acknowledge something that a real power cut would have prevented.
	for _, signal := range []unix.Signal{unix.SIGSTOP, unix.SIGKILL} {
		for _, n := range c.nodes {
			if err := unix.Kill(n.Pid(), signal); err != nil {
				c.t.Fatal(err)
			}
		}
	}
	for i, n := range c.nodes {
		<-n.exited()
		if err := dropUnsynced(n.data); err != nil {
			c.t.Fatalf("shut down the volume of node %d: %v", i+1, err)
		}
		// The processes of other tests keep the old file system alive in their mount namespaces, so a copy is mounted.
		image := filepath.Join(c.disks[i], "volume.img")
		c.disks[i] = smallDisk(c.t, clusterDiskMiB)
		c.mountVolume(i, "cp --sparse=always "+image+" $image")
	}
}

// dropUnsynced stops the ext4 file system of dir without writing anything more.
func dropUnsynced(dir string) error {
	const shutdown, withoutFlush = 0x8004587d, 2 // EXT4_IOC_SHUTDOWN and EXT4_GOING_FLAGS_NOLOGFLUSH
	volume, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer volume.Close()
	return unix.IoctlSetPointerInt(int(volume.Fd()), shutdown, withoutFlush)
}

// With one setting, everything that was acknowledged survives a power failure of all nodes: records, offset commits and
// transactions (P5).
func TestPowerFailureOfAllNodesLosesNothingAcknowledged(t *testing.T) {
	const cuts, transactionsPerCut, partitions = 3, 10, 6
	c := newCluster(t, "log.flush.interval.messages=1", "log.flush.journal.bytes=200000")
	for i := range c.nodes {
		c.useFreezableDisk(i)
	}
	c.start()
	createTopics(t, c.front, partitions, 3, "orders", "payments")
	history := newHistory()
	clients := newLoad(history, 20*time.Millisecond)
	t.Cleanup(clients.cancel)
	clients.startProducers(c.front, 8, []string{"orders"})
	clients.startGroups(c.front, []string{"orders"})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%v\n%s", err, c.logs())
		}
	}

	restored := false
	for cut := 1; cut <= cuts; cut++ {
		c.settled("under load", "orders", "payments", "__consumer_offsets")
		payer := c.front.client(kgo.TransactionalID("payer"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
		for range transactionsPerCut {
			check(payer.BeginTransaction())
			var records []*kgo.Record
			for p := range int32(partitions) {
				records = append(records, &kgo.Record{Topic: "payments", Partition: p, Value: fmt.Append(nil, cut)})
			}
			check(payer.ProduceSync(ctx, records...).FirstErr())
			check(payer.EndTransaction(ctx, kgo.TryCommit))
		}
		var offsets kadm.Offsets
		offsets.AddOffset("payments", 0, int64(cut), -1)
		check(kadm.NewClient(payer).CommitAllOffsets(ctx, "auditors", offsets))

		c.cutPower()
		c.start()
		for _, n := range c.nodes {
			log, err := os.ReadFile(n.LogFile)
			check(err)
			restored = restored || strings.Contains(string(log), "restored batches from the journal")
		}

		reader := c.front.client(kgo.ConsumeTopics("payments"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
		for read, want := 0, cut*transactionsPerCut*partitions; read < want; {
			read += reader.PollFetches(ctx).NumRecords()
			if ctx.Err() != nil {
				t.Fatalf("after cut %d, %d records are committed, want %d\n%s", cut, read, want, c.logs())
			}
		}
		found, err := kadm.NewClient(reader).FetchOffsets(ctx, "auditors")
		check(err)
		if got, _ := found.Lookup("payments", 0); got.At != int64(cut) {
			t.Errorf("after cut %d, the committed offset is %+v, want %d", cut, got, cut)
		}
		reader.Close()
	}
	if !restored {
		t.Error("no segment lacked a batch after any cut, so the test has shown nothing")
	}
	clients.cancel()
	newChecker(t, c.front, history, "orders").check("after the power cuts", true)
	c.finish()
}
