package isolation

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/test/harness/virtual"
)

// expectCommandsToUse checks which nodes a command chooses as its bootstrap servers. Those nodes respond after a delay.
func (c *cluster) expectCommandsToUse(want []int, delay time.Duration) {
	c.T.Helper()
	results := admin.TryServers(c.Bootstrap(), func(ctx context.Context, addr string) (*kmsg.MetadataResponse, error) {
		if slices.ContainsFunc(want, func(id int) bool { return virtual.Address(id) == addr }) {
			time.Sleep(delay)
		}
		return admin.RequestBrokers(ctx, c.NewClient(kgo.SeedBrokers(addr)).SeedBrokers()[0])
	})
	for i, id := range c.IDs {
		if isUsed := results[i] == nil; isUsed != slices.Contains(want, id) {
			c.T.Errorf("want a command to use exactly the nodes %v, but node %d has the error %v", want, id, results[i])
		}
	}
}

func TestCommandsAvoidACutOffNodeEvenIfItRespondsFirst(t *testing.T) {
	inCluster(t, func(_ *testing.T, c *cluster) {
		c.expectCommandsToUse(c.IDs, 0)
		c.cutOff(c.victim)
		time.Sleep(3 * time.Second) // the lease has not lapsed yet
		c.expectCommandsToUse(c.others(c.victim), 0)
		time.Sleep(20 * time.Second)
		c.expectCommandsToUse(c.others(c.victim), 500*time.Millisecond)
	})
}

func TestCommandsUseASoleSurvivor(t *testing.T) {
	inCluster(t, func(_ *testing.T, c *cluster) {
		for _, id := range c.others(c.victim) {
			c.Node(id).Host.Disconnect(true)
		}
		time.Sleep(20 * time.Second)
		c.expectCommandsToUse([]int{c.victim}, 0)
	})
}
