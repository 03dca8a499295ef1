package doctor

import (
	"net"
	"testing"

	"github.com/stelelog/stele/internal/diagnosis/rules"
)

// There is no other broker to ask, so doctor and its fix must get through to the one that is full.
func TestLeakedConnectionsOnASingleNode(t *testing.T) {
	c := newCluster(t, 1, withACLs("max.connections=40")...)
	c.addBystanders()
	// A few more than the limit, because the broker may not yet have noticed that the last command has ended.
	c.leakConnections(45)
	c.serves("/metrics", `stele_limit_max{limit="max.connections",when_full="rejects"} 40`)
	c.finds("limit-reached", "the limit max.connections: host 127.0.0.1 has", "on 127.0.0.1, check whether",
		"a client that has sent no request at 127.0.0.1 has")
	c.repairs(fix{rule: "limitFinding", check: rules.LimitReached, command: "config set"})
}

// leakConnections opens connections to each node, which stay open until the test ends.
func (c *cluster) leakConnections(count int) {
	for _, n := range c.nodes {
		for range count {
			conn, err := net.Dial("tcp", n.Addr)
			c.must(err)
			c.t.Cleanup(func() { conn.Close() })
		}
	}
}

func TestFixesRaiseALimitOnEveryBrokerThatNeedsIt(t *testing.T) {
	c := newCluster(t, 2, withACLs("balancer.mode=off", "max.connections.per.ip=200",
		"offsets.topic.replication.factor=2")...)
	c.addBystanders()
	c.leakConnections(160)
	c.finds("limit-reached", "broker 1: ", "broker 2: ")
	c.repairs(fix{rule: "limitFinding", check: rules.LimitReached, command: "config set"})

	c.sh("stele config set --all-brokers group.coordinator.max.bytes=1")
	c.repairs(fix{rule: "limitFinding", check: rules.LimitReached, command: "config set"})

	// A broker reports the growth of its transactional ids only after hours.
	grown := func(s *rules.Snapshot) {
		for _, b := range s.Brokers {
			if b.Status == nil {
				continue
			}
			for i := range b.Status.Limits {
				if limit := &b.Status.Limits[i]; limit.Name == "transaction.coordinator.max.bytes" {
					limit.GrowthPerHour = 10_000_000
					limit.Projected = 7 * 24 * limit.GrowthPerHour
				}
			}
		}
	}
	c.repairs(fix{rule: "finding", check: rules.LimitReached, command: "config set", later: grown})
}
