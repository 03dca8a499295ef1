//go:build chaos

package chaos

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/test/harness"
)

// queueHistory is what the producer and the members of a share group have observed.
type queueHistory struct {
	mu        sync.Mutex
	written   map[string]bool
	accepted  map[string]bool      // perhaps without confirmation
	confirmed map[string]time.Time // of the accept
	attempts  map[string]string    // member by value and delivery count
	faults    []string
}

// delivered notes a record that a member received from a client that it created at the given time.
func (h *queueHistory) delivered(member string, r *kgo.Record, joined time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	value := string(r.Value)
	if at, ok := h.confirmed[value]; ok && joined.After(at) {
		h.faults = append(h.faults, fmt.Sprintf("record %s was delivered after its accept was confirmed", value))
	}
	// Acquisitions are stored, so two members that hold a record at once would have the same count.
	attempt := fmt.Sprintf("attempt %d of record %s", r.DeliveryCount(), value)
	if other, ok := h.attempts[attempt]; ok && r.DeliveryCount() < 10 {
		h.faults = append(h.faults, fmt.Sprintf("%s went to both %s and %s", attempt, other, member))
	}
	h.attempts[attempt] = member
}

// consume is a member that releases some records once and accepts the others. It restarts every two seconds: the client
// prefetches, so only a new one is known to have sent its fetch after an earlier confirmation.
func (h *queueHistory) consume(ctx context.Context, n *node, member string) {
	for ctx.Err() == nil {
		joined, failed := time.Now(), false
		client, err := kgo.NewClient(kgo.SeedBrokers(n.bootstrap()...), kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs"),
			kgo.FetchMaxWait(100*time.Millisecond), kgo.MetadataMinAge(50*time.Millisecond),
			kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
				h.mu.Lock()
				defer h.mu.Unlock()
				failed = failed || !results.Ok()
			}))
		if err != nil {
			n.t.Error(err)
			return
		}
		life, cancel := context.WithTimeout(ctx, 2*time.Second)
		for life.Err() == nil {
			var accepted []string
			for _, r := range client.PollFetches(life).Records() {
				if h.delivered(member, r, joined); r.Offset%7 == 0 && r.DeliveryCount() == 1 {
					r.Ack(kgo.AckRelease)
				} else {
					r.Ack(kgo.AckAccept)
					accepted = append(accepted, string(r.Value))
				}
			}
			err := client.FlushAcks(life)
			h.mu.Lock()
			for _, value := range accepted {
				h.accepted[value] = true
				if err == nil && !failed {
					h.confirmed[value] = time.Now()
				}
			}
			h.mu.Unlock()
		}
		cancel()
		client.Close()
	}
}

// Each node is killed in turn under a share group. Every record is accepted, no delivery attempt goes to two members,
// and no record is delivered after its accept was confirmed.
func TestShareGroupUnderKills(t *testing.T) {
	c := newCluster(t, "offsets.topic.num.partitions=3", "share.coordinator.state.topic.num.partitions=3",
		"group.share.delivery.count.limit=10", "group.share.assignment.interval.ms=0",
		"group.share.session.timeout.ms=6000", "group.share.heartbeat.interval.ms=500")
	c.start()
	createTopics(t, c.nodes[0], 3, 3, "jobs")
	c.command([]string{"config", "set", "--group", "workers", "share.auto.offset.reset=earliest"})
	h := &queueHistory{
		written: map[string]bool{}, accepted: map[string]bool{}, confirmed: map[string]time.Time{},
		attempts: map[string]string{},
	}
	var members, producer sync.WaitGroup
	consuming, stopMembers := context.WithCancel(t.Context())
	producing, stopProducer := context.WithCancel(consuming)
	defer func() { stopProducer(); stopMembers(); members.Wait(); producer.Wait() }()
	for i := range 4 {
		members.Go(func() { h.consume(consuming, c.nodes[i%3], fmt.Sprint("member-", i)) })
	}
	client := c.nodes[0].client(kgo.DefaultProduceTopic("jobs"))
	producer.Go(func() {
		for i := 0; producing.Err() == nil; i++ {
			value := strconv.Itoa(i)
			if client.ProduceSync(producing, kgo.KeyStringRecord(value, value)).FirstErr() == nil {
				h.mu.Lock()
				h.written[value] = true
				h.mu.Unlock()
			}
		}
	})
	await := func(check func() error) {
		t.Helper()
		harness.Eventually(t, 2*time.Minute, 50*time.Millisecond, func() error {
			h.mu.Lock()
			defer h.mu.Unlock()
			return check()
		})
	}
	confirmed := 0
	for _, n := range c.nodes {
		await(func() error {
			if len(h.confirmed) < confirmed+200 {
				return fmt.Errorf("only %d accepts are confirmed", len(h.confirmed))
			}
			confirmed = len(h.confirmed)
			return nil
		})
		n.Kill()
		n.start()
		c.awaitReady(n)
		c.settled("after a kill", "jobs")
	}
	stopProducer()
	producer.Wait()
	await(func() error {
		for value := range h.written {
			if !h.accepted[value] {
				return fmt.Errorf("record %s was never accepted", value)
			}
		}
		return nil
	})
	stopMembers()
	members.Wait()
	for _, fault := range h.faults[:min(len(h.faults), 10)] {
		t.Error(fault)
	}
	t.Logf("%d records, %d deliveries, %d confirmed accepts", len(h.written), len(h.attempts), len(h.confirmed))
	c.finish()
}
