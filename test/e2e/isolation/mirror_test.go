package isolation

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

const mirrored = "invoices"

// becomeStandby starts a second cluster, and mirrors its only topic with the link "primary".
func (c *cluster) becomeStandby() (source *virtual.Trio) {
	source = c.SecondCluster()
	source.CreateTopic(mirrored, 1)
	settings := extension.MirrorSettings{Bootstrap: source.Bootstrap(), Topics: mirrored}
	_, err := mirror.Create(c.T.Context(), c.Client, mirror.MirrorSpec{Name: "primary", MirrorSettings: settings})
	c.Must(err)
	c.Eventually(func() error { return c.ExpectValues(mirrored, "0@0 1@0 2@0") })
	return source
}

// writesAt returns the ways in which a producer first meets the mirror at a node.
func (c *cluster) writesAt(node int) map[string]func() error {
	partition, id := c.ledBy(node, mirrored), c.nameAt(node, kafka.TransactionTopic)
	leader, coordinator := c.connect(node), c.connect(node)
	transactional := coordinator.initProducer(&id)
	return map[string]func() error{
		"Produce":            func() error { return leader.produce(mirrored, partition, -1, producer{}, "new") },
		"AddPartitionsToTxn": func() error { return coordinator.addPartitionOf(mirrored, transactional, partition) },
	}
}

func expectNoFatalError(t *testing.T, writes map[string]func() error) {
	var writing sync.WaitGroup
	for name, write := range writes {
		writing.Go(func() {
			if err := write(); err != nil {
				expectRetry(t, name, nil, err)
			}
		})
	}
	writing.Wait()
}

func TestOnlyANodeThatReachesTheControllerRejectsAWriteToAMirror(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.becomeStandby()
		writes := c.writesAt(c.victim)
		for name, write := range writes {
			if err := write(); !errors.Is(err, kerr.PolicyViolation) {
				t.Errorf("%s in a healthy cluster: got %v, want POLICY_VIOLATION", name, err)
			}
		}
		c.cutOff(c.victim)
		expectNoFatalError(t, writes)
	})
}

func TestANodeThatLagsBehindAPromotionStopsNoProducer(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		source := c.becomeStandby()
		writes := c.writesAt(c.victim)
		c.LagMetadata(c.victim, time.Second)
		var promoting sync.WaitGroup
		defer promoting.Wait()
		promoting.Go(func() {
			options := mirror.PromoteOptions{Source: func([]string) (*kgo.Client, error) { return source.NewClient(), nil }}
			if _, err := mirror.Promote(t.Context(), c.Client, "primary", options); err != nil {
				t.Errorf("want the promotion to succeed, got %v", err)
			}
		})
		isMirrorAt := func(node int) bool {
			image := c.Node(node).Image()
			topic, _ := image.Topic(mirrored)
			return image.MirroredTopic(topic.ID).ReadOnly()
		}
		c.Eventually(func() error { return harness.Expect(!isMirrorAt(c.controller), "want the topic to be promoted") })
		if !isMirrorAt(c.victim) {
			t.Fatal("want the lagging node not to know of the promotion yet")
		}
		expectNoFatalError(t, writes)
	})
}
