package isolation

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/stelelog/stele/consumer"
	"github.com/stelelog/stele/test/harness"
)

// member is a Go consumer of the topic orders, with the default timeouts.
type member struct {
	*consumer.Consumer
	// firstRecord is closed when a record has been delivered.
	firstRecord chan struct{}
	// leave closes the consumer, which then leaves its group.
	leave func()
}

func (c *cluster) startMember(group string, protocol consumer.Protocol) *member {
	opened, err := consumer.New(consumer.Options{
		BootstrapServers: c.Bootstrap(), Dialer: c.Network.Attach(0).Dial, GroupID: group, Protocol: protocol,
		Reset: consumer.ResetEarliest, DisableAutoCommit: true, Logger: slog.New(slog.DiscardHandler),
	})
	c.Must(err)
	c.Must(opened.Subscribe("orders"))
	m := &member{Consumer: opened, firstRecord: make(chan struct{})}
	ctx, cancel := context.WithCancel(c.T.Context())
	var polling sync.WaitGroup
	polling.Go(func() {
		noteRecord := sync.OnceFunc(func() { close(m.firstRecord) })
		for _, err := range opened.Records(ctx) {
			if err == nil {
				noteRecord()
			}
		}
	})
	m.leave = sync.OnceFunc(func() {
		cancel()
		polling.Wait()
		if err := opened.Close(context.Background()); err != nil {
			c.T.Errorf("closing a consumer: %v", err)
		}
	})
	c.T.Cleanup(m.leave)
	return m
}

func TestAGroupDoesNotWaitForAMemberThatLeavesWhileItsCoordinatorFails(t *testing.T) {
	protocols := map[string]consumer.Protocol{"classic": consumer.ClassicProtocol, "consumer": consumer.ConsumerProtocol}
	orders := map[string]func(c *cluster, leave func()){
		"just before a kill": func(c *cluster, leave func()) { leave(); c.Kill(c.victim) },
		"just after a kill":  func(c *cluster, leave func()) { c.Kill(c.victim); leave() },
		"just before a cut":  func(c *cluster, leave func()) { leave(); c.cutOff(c.victim) },
		"just after a cut":   func(c *cluster, leave func()) { c.cutOff(c.victim); leave() },
	}
	for protocolName, protocol := range protocols {
		for when, failAndLeave := range orders {
			t.Run(protocolName+" "+when, func(t *testing.T) {
				inCluster(t, func(t *testing.T, c *cluster) {
					group := c.groupAt(c.victim)
					stays, leaves := c.startMember(group, protocol), c.startMember(group, protocol)
					c.Eventually(func() error {
						a, b := len(stays.Assignment()), len(leaves.Assignment())
						return harness.Expect(a*b == 2, "want the members to share 3 partitions, got %d and %d", a, b)
					})

					began := time.Now()
					failAndLeave(c, leaves.leave)
					c.Eventually(func() error {
						return harness.Expect(len(stays.Assignment()) == 3, "want all partitions, got %v", stays.Assignment())
					})
					took := time.Since(began).Round(100 * time.Millisecond)
					t.Logf("the remaining member got the partitions after %v", took)
					if took > maxPause {
						t.Errorf("want the partitions within %v", maxPause)
					}
				})
			})
		}
	}
}

// A commit has such an epoch after it was copied from another cluster, or after the cluster was put back.
func TestAConsumerWithANewerEpochDoesNotWaitForABrokerThatIsDown(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		const unknownEpoch = 50
		offsets := kadm.Offsets{}
		for partition := range int32(3) {
			offsets.AddOffset("orders", partition, 5, unknownEpoch)
		}
		c.Must(c.Admin.CommitAllOffsets(t.Context(), "billing", offsets))
		c.Kill(c.victim)

		select {
		case <-c.startMember("billing", consumer.ConsumerProtocol).firstRecord:
		case <-time.After(maxPause):
			t.Errorf("want a record within %v, because the controller confirms that no broker knows the epoch", maxPause)
		}
	})
}

func TestAConsumerReadsFromTheStartAtASoleSurvivor(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		partition := c.ledBy(c.victim, "orders")
		c.Kill(c.controller)
		c.Kill(c.bystander)
		time.Sleep(time.Minute)

		reader, err := consumer.New(consumer.Options{
			BootstrapServers: c.Bootstrap(), Dialer: c.Network.Attach(0).Dial, Reset: consumer.ResetEarliest,
			Logger: slog.New(slog.DiscardHandler),
		})
		c.Must(err)
		defer reader.Close(t.Context())
		c.Must(reader.Assign(consumer.TopicPartition{Topic: "orders", Partition: partition}))
		ctx, cancel := context.WithTimeout(t.Context(), maxPause)
		defer cancel()
		for r, err := range reader.Records(ctx) {
			if err == nil && r.Offset == records-1 {
				return
			}
		}
		t.Errorf("want all %d records within %v, although the survivor cannot confirm the end of the log", records, maxPause)
	})
}
