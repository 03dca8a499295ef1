package topics_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/fsck"
	"github.com/stelelog/stele/internal/storage/segment"
	"github.com/stelelog/stele/test/harness/virtual"
)

// appendRecord writes to partition 0 of orders, and returns the record's offset.
func appendRecord(c *virtual.Trio) int64 {
	record := &kgo.Record{Topic: "orders"}
	c.Must(c.NewClient(kgo.DisableIdempotentWrite()).ProduceSync(c.T.Context(), record).FirstErr())
	return record.Offset
}

// withoutListOffsets is a connection on which no ListOffsets request arrives. A client sends each request in a single write.
type withoutListOffsets struct{ net.Conn }

func (c withoutListOffsets) Write(frame []byte) (int, error) {
	if kmsg.Key(binary.BigEndian.Uint16(frame[4:])) == kmsg.ListOffsets {
		return len(frame), nil
	}
	return c.Conn.Write(frame)
}

func TestATrimBeforeAGapWarnsOfAGroupWhileAnotherLeaderIsSilent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := virtual.NewTrio(t)
		c.CreateTopic("orders", 2)
		orders, err := admin.DescribeTopicState(t.Context(), c.Client, "orders")
		c.Must(err)
		gap := extension.StateChange{Gaps: []extension.PartitionGap{{TopicID: kafka.UUID(orders.ID), End: extension.MinGap}}}
		c.Must(topics.ChangeState(t.Context(), c.Client, "leave a gap", gap))
		<-time.After(time.Second)
		if offset := appendRecord(c); offset < extension.MinGap {
			t.Fatalf("a record got the offset %d, want it to follow a gap", offset)
		}
		unread := kadm.Offsets{}
		unread.AddOffset("orders", 0, 0, -1)
		c.Eventually(func() error { return c.Admin.CommitAllOffsets(t.Context(), "billing", unread) })

		silent := virtual.Address(int(orders.Partitions[1].Leader))
		client := c.NewClient(kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := c.Network.Attach(0).Dial(ctx, network, address)
			if err == nil && address == silent {
				conn = withoutListOffsets{conn}
			}
			return conn, err
		}))
		selection := admin.Selection{Topic: "orders", Partitions: []int32{0}}
		trim, err := topics.PlanTrim(t.Context(), client, selection, admin.Position{Kind: admin.FromOffset, Value: 2})
		c.Must(err)
		if len(trim.Groups) != 1 || trim.Groups[0].Records != 2 {
			t.Errorf("got the groups %+v, want billing with 2 unread records", trim.Groups)
		}
	})
}

func TestALogWhoseEndIsSalvagedOfflineContinuesAfterAGap(t *testing.T) {
	for _, replicas := range []int16{1, 3} {
		t.Run(fmt.Sprint(replicas, " replicas"), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := virtual.NewTrio(t)
				_, err := c.Admin.CreateTopic(t.Context(), 1, replicas, map[string]*string{"min.insync.replicas": new("1")}, "orders")
				c.Must(err)
				appendRecord(c)
				for _, id := range c.IDs {
					c.Node(id).Stop()
					c.Kill(id)
					const dir = "/data/orders-0"
					if disk := c.Node(id).Disk; disk.Remove(dir+"/"+segment.LogName(0)) == nil {
						_, err := fsck.Salvage(disk, dir, true, time.Now())
						c.Must(err)
					}
				}
				c.Heal()
				first := appendRecord(c)
				if first <= extension.MinGap {
					t.Errorf("a new record got the offset %d, want it to follow a gap", first)
				}
				for _, id := range c.IDs {
					c.Kill(id)
					c.Heal()
				}
				if next := appendRecord(c); next != first+1 {
					t.Errorf("after a restart, a record got the offset %d, want %d without another gap", next, first+1)
				}
			})
		})
	}
}

func TestARepeatedRequestLeavesOneGapAndSkipsUnknownPartitions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := virtual.NewTrio(t)
		c.CreateTopic("orders", 2)
		orders, err := admin.DescribeTopicState(t.Context(), c.Client, "orders")
		c.Must(err)
		gap := extension.PartitionGap{TopicID: kafka.UUID(orders.ID), End: 500_000}
		change := extension.StateChange{Gaps: []extension.PartitionGap{gap, gap, {TopicID: gap.TopicID, Partition: 3, End: 1}, {End: 1}}}
		for want := gap.End; want < gap.End+2; want++ {
			c.Must(topics.ChangeState(t.Context(), c.Client, "leave a gap", change))
			<-time.After(time.Second)
			if offset := appendRecord(c); offset != want {
				t.Errorf("a record got the offset %d, want %d", offset, want)
			}
		}
	})
}
