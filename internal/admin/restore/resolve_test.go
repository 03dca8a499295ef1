package restore_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

func TestTheOffsetsThatAResolutionDiscardsAreNotUsedAgain(t *testing.T) {
	for _, tiered := range []bool{false, true} {
		t.Run(fmt.Sprint("tiered ", tiered), func(t *testing.T) {
			withBackedUpOrders(t, func(t *testing.T, c *virtual.Trio) {
				c.CreateTopic("events", 2, fmt.Sprint("remote.storage.enable=", tiered))
				produce := func(partition int32, value string) int64 {
					record := &kgo.Record{Topic: "events", Partition: partition, Value: []byte(value)}
					c.Must(c.NewClient(kgo.DisableIdempotentWrite()).ProduceSync(t.Context(), record).FirstErr())
					return record.Offset
				}
				putBackDisks := copyDisks(c)
				for range 3 {
					produce(0, "lost")
				}
				takePoint(c, "later")
				putBackDisks()
				c.Eventually(func() error {
					return harness.Expect(strings.Contains(findings(c), "stele backup resolve"), "want a conflict, got %s", findings(c))
				})
				const before = "0@0 0@1 1@0 1@1 2@0 2@1 "
				kept, lowest := before, int64(5+extension.MinGap)
				// A tiered leader that starts before its broker has noticed the conflict continues at the remote end, and loses nothing.
				if tiered && c.ExpectValues("events", before+"lost lost lost") == nil {
					kept, lowest = before+"lost lost lost ", 5
				}
				c.Must(resolve(c))
				<-time.After(time.Second) // the brokers apply the decision in the background
				if offset := produce(0, "new"); offset < lowest {
					t.Errorf("a new record got the offset %d, want at least %d after the bucket's end of 5", offset, lowest)
				}
				if offset := produce(1, "new"); offset != 2 {
					t.Errorf("a new record got the offset %d in a partition that has lost nothing, want 2", offset)
				}
				takePoint(c, "resolved")
				c.Must(runRestore(c, restore.Options{Point: "resolved", Topics: []string{"events"}, As: "copy"}))
				c.Must(c.ExpectValues("copy", kept+"new new"))
			})
		})
	}
}

// copyDisks takes a snapshot of all nodes, and returns a function that starts the nodes from it.
func copyDisks(c *virtual.Trio) (putBack func()) {
	copies := map[int]*vfs.Mem{}
	for _, id := range c.IDs {
		c.Kill(id)
		copies[id] = c.Node(id).Disk.CrashClone(vfs.LoseNothing, 0)
	}
	c.Heal()
	return func() {
		for _, id := range c.IDs {
			c.Kill(id)
			c.Node(id).Disk = copies[id]
		}
		c.Heal()
	}
}
