package settings

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	private "github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

const settled = "balancer.settle.ms=0"

var balancerProbes = []probe{
	{"balancer.mode=off", settled, 1, not(fillsANewBroker)},
	{"balancer.paused=true", settled, 1, not(fillsANewBroker)},
	{"balancer.enable=false", settled, 1, not(fillsANewBroker)},
	{settled, "", 1, fillsANewBroker},
	{"balancer.broker.gone.ms=5000", "", 2, func(c *cluster) bool {
		c.Must(c.Start(3))
		c.Kill(2)
		advance(25)
		return slices.Equal(c.partitions("t")[0].Replicas, []int32{1, 3})
	}},
	{"balancer.move.rate=1024", "replica.fetch.max.bytes=10000", 1, func(c *cluster) bool {
		c.write(20, sized(10_000))
		c.Must(c.Start(2))
		c.Must(c.do(&kmsg.AlterPartitionAssignmentsRequest{Topics: []kmsg.AlterPartitionAssignmentsRequestTopic{
			{Topic: "t", Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: []int32{2}}}},
		}}))
		advance(5)
		c.drainSecondBroker()
		advance(20)
		return c.balancerStatus().Running == 1
	}},
}

// fillsANewBroker reports whether a second broker gets one of the two partitions of "t" within 15 seconds.
func fillsANewBroker(c *cluster) bool {
	c.Must(c.do(&kmsg.CreatePartitionsRequest{
		TimeoutMillis: 5000, Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "t", Count: 2}},
	}))
	c.Must(c.Start(2))
	advance(15)
	return slices.Equal(c.partitions("t")[1].Replicas, []int32{2})
}

func (c *cluster) drainSecondBroker() {
	req := private.ChangeBrokers.Request(extension.BrokerChange{Action: extension.StartRemoval, Brokers: []int32{2}})
	c.Must(c.do(req))
}

func (c *cluster) balancerStatus() (status extension.BalancerStatus) {
	req := private.BalancerStatus.Request(private.None{})
	resp, err := call[*kmsg.DescribeClusterResponse](c, req)
	c.Must(err)
	c.Must(json.Unmarshal(extension.TagCall.Get(&resp.UnknownTags), &status))
	return status
}

// Cruise Control issue 2078 is the operator's throttle that is gone afterwards.
func TestAMoveKeepsItsRateAndEndsAlthoughProducersWriteFaster(t *testing.T) {
	const given = "balancer.move.rate=20000 replica.fetch.max.bytes=10000 http.listen=n1:9644 2:http.listen= 3:http.listen="
	withCluster(t, given, 2, func(c *cluster) {
		c.Must(c.alter(kmsg.ConfigResourceTypeBroker, "", "follower.replication.throttled.rate=1"))
		c.write(60, sized(10_000))
		before := c.Node(1).Quorum().Committed().ConfigResources().Len()
		c.Must(c.Start(3))
		c.drainSecondBroker()
		running := 0.0
		for range 600 {
			c.write(1, sized(10_000)) // five times the rate
			advance(0.1)
			if len(c.partitions("t")[0].Replicas) == 3 {
				running += 0.1
			} else if running > 0 {
				break
			}
			if running > 5 && running < 5.15 {
				c.checkRunningMove()
			}
		}
		if got := c.partitions("t")[0].Replicas; !slices.Equal(got, []int32{1, 3}) || running < 25 {
			t.Errorf("the replicas are %v after a move of %.0f s, want 1 and 3 after about 30 s", got, running)
		}
		if after := c.Node(1).Quorum().Committed().ConfigResources().Len(); after != before {
			t.Errorf("%d resources have settings, want the same %d as before the move", after, before)
		}
	})
}

func (c *cluster) checkRunningMove() {
	status := c.balancerStatus()
	if len(status.Moves) != 1 || status.Moves[0].Reason != extension.MoveForDrain || status.SecondsLeft < 10 {
		c.t.Errorf("the status is %+v, want one move for the drain that takes a while", status)
	}
	for _, want := range []string{"stele_balancer_running_moves 1", "stele_under_replicated_partitions 0"} {
		if !strings.Contains(c.get("/metrics"), "\n"+want) {
			c.t.Errorf("the metrics lack %q", want)
		}
	}
	if !traces("the balancer started moves.*broker-draining")(c) {
		c.t.Error("no event says that the balancer has started a move for the drain")
	}
}
