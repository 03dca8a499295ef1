package settings

import (
	"errors"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/metadata"
)

const (
	offsetsTopic      = "__consumer_offsets"
	transactionsTopic = "__transaction_state"
)

var coordinatorProbes = withCoordinators([]probe{
	{"offsets.topic.num.partitions=3", "", 1, hasLayout(offsetsTopic, 3, 1)},
	{"offsets.topic.replication.factor=2", "", 2, hasLayout(offsetsTopic, 1, 2)},
	{"offsets.topic.segment.bytes=2000000", "", 1, hasConfig(offsetsTopic, "segment.bytes", "2000000")},
	{"offsets.retention.minutes=1", "offsets.retention.check.interval.ms=1000", 1, expiresCommit},
	{"offsets.retention.check.interval.ms=1000", "offsets.retention.minutes=1", 1, expiresCommit},
	{"offset.metadata.max.bytes=0", "", 1, fails(commitRequest("m"))},
	{"group.coordinator.max.bytes=1", "", 1, fails(commitRequest(""))},
	{"offsets.commit.timeout.ms=500", noEarlyFencing, 1, func(c *cluster) bool {
		stallReplication(c, offsetsTopic)
		return elapsed(func() { _ = c.do(commitRequest("")) }) < 2
	}},
	{"group.initial.rebalance.delay.ms=2000", "", 1, func(c *cluster) bool {
		return elapsed(func() { c.Must(c.join(10_000)) }) > 1
	}},
	{"group.min.session.timeout.ms=0", "", 1, func(c *cluster) bool { return c.join(1000) == nil }},
	{"group.max.session.timeout.ms=9000", "", 1, func(c *cluster) bool { return c.join(10_000) != nil }},
	{"group.max.size=1", "", 1, func(c *cluster) bool { return c.join(10_000) == nil && c.join(10_000) != nil }},
	{"group.coordinator.rebalance.protocols=classic", "", 1, fails(heartbeatRequest("g", "a"))},
	{"group.consumer.max.size=1", "", 1, func(c *cluster) bool {
		return c.do(heartbeatRequest("g", "a")) == nil && c.do(heartbeatRequest("g", "b")) != nil
	}},
	{"group.consumer.migration.policy=disabled", "", 1, func(c *cluster) bool {
		return c.do(heartbeatRequest("members", "a")) == nil && c.join(10_000) != nil
	}},
	{"group.consumer.assignors=range", "", 1, func(c *cluster) bool {
		return c.do(heartbeatRequest("g", "a")) == nil && c.describeGroup().AssignorName == "range"
	}},
	{"consumer.heartbeat.interval.ms=7000", "", 1, func(c *cluster) bool {
		req := heartbeatRequest("g", "a")
		req.SubscribedTopicNames = []string{"missing"} // members with a pending assignment are polled sooner
		resp, err := call[*kmsg.ConsumerGroupHeartbeatResponse](c, req)
		return err == nil && resp.HeartbeatIntervalMillis == 7000
	}},
	{"consumer.session.timeout.ms=6000", "group.consumer.min.session.timeout.ms=6000", 1, func(c *cluster) bool {
		c.Must(c.do(heartbeatRequest("g", "a")))
		advance(8)
		return len(c.describeGroup().Members) == 0
	}},
	{"consumer.assignment.interval.ms=10000", "", 1, func(c *cluster) bool {
		c.Must(c.do(heartbeatRequest("g", "a")))
		advance(2)
		c.Must(c.do(heartbeatRequest("g", "b")))
		g := c.describeGroup()
		return g.AssignmentEpoch < g.Epoch
	}},
	{"group.consumer.min.assignment.interval.ms=500", "", 1, rejectsGroupSetting("assignment.interval.ms=0")},
	{"group.consumer.max.assignment.interval.ms=2000", "", 1, rejectsGroupSetting("assignment.interval.ms=3000")},
	{"group.consumer.min.heartbeat.interval.ms=100", "", 1, not(rejectsGroupSetting("heartbeat.interval.ms=100"))},
	{"group.consumer.max.heartbeat.interval.ms=6000", "", 1, rejectsGroupSetting("heartbeat.interval.ms=7000")},
	{"group.consumer.min.session.timeout.ms=6000", "", 1, not(rejectsGroupSetting("session.timeout.ms=6000"))},
	{"group.consumer.max.session.timeout.ms=50000", "", 1, rejectsGroupSetting("session.timeout.ms=55000")},
	{"group.consumer.regex.refresh.interval.ms=10000", "", 1, func(c *cluster) bool {
		req := heartbeatRequest("g", "a")
		req.SubscribedTopicNames, req.SubscribedTopicRegex = []string{}, new("none.*")
		heartbeats := func() {
			for range 4 {
				resp, err := call[*kmsg.ConsumerGroupHeartbeatResponse](c, req)
				c.Must(err)
				req.MemberEpoch = resp.MemberEpoch
				advance(4)
			}
		}
		heartbeats()
		return c.countDuring("write /data/"+offsetsTopic+`.*\.log`, 0, heartbeats) > 0
	}},

	{"transaction.state.log.num.partitions=3", "", 1, hasLayout(transactionsTopic, 3, 1)},
	{"transaction.state.log.replication.factor=2", "", 2, hasLayout(transactionsTopic, 1, 2)},
	{"transaction.state.log.segment.bytes=2000000", "", 1, hasConfig(transactionsTopic, "segment.bytes", "2000000")},
	{"transaction.state.log.min.isr=2", "transaction.state.log.replication.factor=2", 2,
		hasConfig(transactionsTopic, "min.insync.replicas", "2")},
	{"transaction.coordinator.max.bytes=1", "", 1, func(c *cluster) bool {
		_, err := c.initTransactions(2000)
		return errors.Is(err, kerr.PolicyViolation)
	}},
	{"controller.settings.max.bytes=100000", "", 1, fails(alterRequest(kmsg.ConfigResourceTypeGroupConfig,
		strings.Repeat("g", 32_000), "consumer.session.timeout.ms=50000"))},
	{"controller.topics.max.bytes=1000000", "", 1, fails(&kmsg.CreateTopicsRequest{
		Version: 7, TimeoutMillis: 10_000, ValidateOnly: true,
		Topics: []kmsg.CreateTopicsRequestTopic{{Topic: "large", NumPartitions: 100, ReplicationFactor: 1}},
	})},
	{"transaction.max.timeout.ms=1000", "", 1, func(c *cluster) bool {
		_, err := c.initTransactions(2000)
		return errors.Is(err, kerr.InvalidTransactionTimeout)
	}},
	{"transaction.partition.verification.enable=false", "", 1, func(c *cluster) bool {
		m, err := c.initTransactions(60_000)
		return err == nil && c.produce(m) == nil
	}},
	{"transaction.abort.timed.out.transaction.cleanup.interval.ms=100", "", 1, func(c *cluster) bool {
		m, err := c.initTransactions(500)
		c.Must(errors.Join(err, c.beginTransaction(m)))
		advance(2)
		return c.transactionState() != "Ongoing"
	}},
	{"transactional.id.expiration.ms=100", "transaction.remove.expired.transaction.cleanup.interval.ms=100", 1,
		expiresTransactionalID},
	{"transaction.remove.expired.transaction.cleanup.interval.ms=100", "transactional.id.expiration.ms=100", 1,
		expiresTransactionalID},
	{"request.timeout.ms=500", noEarlyFencing, 1, func(c *cluster) bool {
		stallReplication(c, transactionsTopic)
		return elapsed(func() { _, _ = c.initTransactions(60_000) }) < 2
	}},
	{"add.partitions.to.txn.retry.backoff.max.ms=5000", "", 1, func(c *cluster) bool {
		return nextTransaction(c) > 0.9
	}},
	{"add.partitions.to.txn.retry.backoff.ms=3000", "add.partitions.to.txn.retry.backoff.max.ms=5000", 1,
		func(c *cluster) bool { return nextTransaction(c) > 1.8 }},
})

func withCoordinators(probes []probe) []probe {
	for i, p := range probes {
		probes[i].observe = func(c *cluster) bool {
			c.coordinators()
			return p.observe(c)
		}
	}
	return probes
}

func fails(req kmsg.Request) func(*cluster) bool {
	return func(c *cluster) bool { return c.do(req) != nil }
}

func rejectsGroupSetting(setting string) func(*cluster) bool {
	return fails(alterRequest(kmsg.ConfigResourceTypeGroupConfig, "g", "consumer."+setting))
}

func hasLayout(topic string, partitions, replicas int) func(*cluster) bool {
	return func(c *cluster) bool {
		found := c.partitions(topic)
		return len(found) == partitions && len(found[0].Replicas) == replicas
	}
}

func hasConfig(topic, name, value string) func(*cluster) bool {
	return func(c *cluster) bool {
		return c.Node(1).Image().Config(metadata.ConfigResource{
			Type: metadata.ResourceTopic, Name: topic,
		})[name] == value
	}
}

// stallReplication gives a topic a second in-sync replica and cuts that replica off.
func stallReplication(c *cluster, topic string) (heal func()) {
	c.Must(c.Start(2))
	c.reassign(topic, 1, 2)
	return c.Network.Block(2, 1)
}

func expiresCommit(c *cluster) bool {
	c.Must(c.do(commitRequest("")))
	advance(65)
	return !c.hasCommit()
}

func expiresTransactionalID(c *cluster) bool {
	_, err := c.initTransactions(60_000)
	c.Must(err)
	advance(2)
	return c.transactionState() == ""
}

// nextTransaction returns the seconds that a Produce takes while the previous transaction needs 1.2 more seconds.
func nextTransaction(c *cluster) float64 {
	m, err := c.initTransactions(60_000)
	c.Must(errors.Join(err, c.beginTransaction(m)))
	heal := stallReplication(c, "t")
	c.Must(c.endTransaction(m))
	time.AfterFunc(1200*time.Millisecond, heal)
	m.Producer.Epoch++
	return elapsed(func() { _ = c.beginTransaction(m) })
}
