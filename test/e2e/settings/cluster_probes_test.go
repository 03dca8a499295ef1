package settings

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/test/harness/virtual"
)

const (
	// noEarlyFencing leaves an unreachable broker unfenced until its session expires.
	noEarlyFencing = "broker.unresponsive.timeout.ms=600000"

	metadataLog  = "/meta/__cluster_metadata-0"
	twoListeners = "1:listeners=PLAINTEXT://n1:9092,INTERNAL://n1:9094,CONTROLLER://n1:9093 " +
		"2:listeners=PLAINTEXT://n2:9092,INTERNAL://n2:9094 "
	protocolMap = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT"
)

var nodeProbes = []probe{
	{"node.id=7", "controller.quorum.voters=7@n1:9093", 0, starts},
	{"process.roles=controller", "listeners=CONTROLLER://n1:9093", 0, starts},
	{"controller.listener.names=RAFT", "listeners=PLAINTEXT://n1:9092,RAFT://n1:9093", 0, starts},
	{"controller.quorum.voters=1@n1:9093", "controller.quorum.voters=2@n2:9093", 0, starts},
	{protocolMap, twoListeners, 0, starts},
	{"config.providers=env", "broker.rack=${env:RACK} " +
		"config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider", 0, starts},
	{"controller.quorum.bootstrap.servers=n1:9093", "2:controller.quorum.voters=", 1, func(c *cluster) bool {
		return c.Start(2) == nil
	}},
	{"controller.quorum.auto.join.enable=true", "2:controller.quorum.voters= 2:process.roles=controller " +
		"2:controller.quorum.bootstrap.servers=n1:9093 2:listeners=CONTROLLER://n2:9093", 1, func(c *cluster) bool {
		return c.Start(2) == nil && len(c.Node(1).Quorum().Status().Voters) == 2
	}},
	{"cluster.id=anotheranotheranother1", "", 1, func(c *cluster) bool {
		resp, err := c.metadata("t")
		return err == nil && strings.HasPrefix(*resp.ClusterID, "another")
	}},
	{"broker.rack=east", "", 1, func(c *cluster) bool { return c.brokers()[0].Rack != nil }},
	{"advertised.listeners=PLAINTEXT://n9:9092", "", 1, func(c *cluster) bool { return c.brokers()[0].Host == "n9" }},
	{"listeners=PLAINTEXT://n1:9099,CONTROLLER://n1:9093", "", 0, func(c *cluster) bool {
		c.Must(c.Start(1))
		_, err := c.dial("n1:9099")
		return err == nil
	}},
	{"inter.broker.listener.name=INTERNAL", twoListeners + protocolMap, 2, traces("n2>n1:9094 Fetch")},
	{"http.listen=n1:9644", "", 1, func(c *cluster) bool { return c.get("/livez") != "" }},
	{"schema.registry.listen=n1:9644", "", 1, func(c *cluster) bool { return c.get("/subjects") == "[]" }},
	{"metrics.max.topics=0", "http.listen=n1:9644", 1, func(c *cluster) bool {
		c.write(1, message{})
		return !strings.Contains(c.get("/metrics"), `topic="t"`)
	}},
	{"metrics.max.lag.series=0", "http.listen=n1:9644", 1, func(c *cluster) bool {
		return !strings.Contains(c.get("/metrics"), "stele_group_max_lag_seconds")
	}},
	{"ledger.topic.enable=true", "", 1, func(c *cluster) bool {
		c.autoCreate("__stele_events")
		return len(c.partitions("__stele_events")) > 0
	}},
	{"connections.max.idle.ms=2000", "", 1, func(c *cluster) bool {
		conn, err := c.dial(virtual.Address(1))
		c.Must(err)
		advance(6)
		_, err = conn.Request(c.t.Context(), kmsg.NewPtrMetadataRequest())
		return err != nil
	}},
	{"max.connections=8", "", 1, limitsConnections},
	{"listener.name.plaintext.max.connections=8", "", 1, limitsConnections},
	{"max.connections.per.ip=8", "", 1, limitsConnections},
	{"max.connections.per.ip.overrides=10.0.0.0:8", "", 1, limitsConnections},
	{"socket.receive.buffer.bytes=4000000", "", 1, traces("accepted SO_RCVBUF=4000000")},
	{"socket.send.buffer.bytes=4000000", "", 1, traces("accepted SO_SNDBUF=4000000")},
	{"socket.request.max.bytes=200000", "", 1, not(rejects(sized(300_000), nil))},
	{"queued.max.request.bytes=1000000", "", 1, func(c *cluster) bool {
		// Decoding this request needs many times its size.
		return c.do(&kmsg.ListGroupsRequest{Version: 4, StatesFilter: make([]string, 200_000)}) != nil
	}},
	{"fetch.max.bytes=1024", "", 1, func(c *cluster) bool {
		c.write(2, sized(1000))
		batches, _ := c.fetch(0)
		return len(batches) == 1
	}},
	{"max.incremental.fetch.session.cache.slots=0", "", 1, not(opensFetchSession)},
	{"max.incremental.fetch.session.cache.bytes=0", "", 1, not(opensFetchSession)},
	{"max.request.partition.size.limit=1", "", 1, func(c *cluster) bool {
		c.Must(c.create("u"))
		resp, _ := call[*kmsg.DescribeTopicPartitionsResponse](c, kmsg.NewPtrDescribeTopicPartitionsRequest())
		return resp.NextCursor != nil
	}},
}

var replicationProbes = []probe{
	{"min.insync.replicas=2", "", 2, func(c *cluster) bool {
		c.Kill(2)
		advance(12)
		return rejects(message{}, kerr.NotEnoughReplicas)(c)
	}},
	{"leader.replication.throttled.replicas=*", "leader.replication.throttled.rate=1000", 1, throttles(1, 2)},
	{"follower.replication.throttled.replicas=*", "follower.replication.throttled.rate=1000", 1, throttles(1, 2)},
	{"leader.replication.throttled.rate=1000", "", 1, throttles(1, 2, "leader.replication.throttled.replicas=*")},
	{"follower.replication.throttled.rate=1000", "", 1, throttles(2, 1, "follower.replication.throttled.replicas=*")},
	{"num.replica.fetchers=4", "", 2, func(c *cluster) bool {
		c.write(1, message{}) // a partition that was followed before the change is still replicated
		c.Must(c.create("u", slices.Repeat([][]int32{{2, 1}}, 8)...))
		advance(2)
		return c.countDuring("n1>n2:9092 Fetch", 5, func() {}) > 25
	}},
	{"replica.fetch.wait.max.ms=50", "", 2, repeats("n2>n1:9092 Fetch", 30)},
	{"replica.fetch.min.bytes=100000", "", 2, func(c *cluster) bool {
		return elapsed(func() { c.write(10, message{}) }) > 2
	}},
	{"replica.fetch.max.bytes=1", "", 2, fetchesBatchByBatch},
	{"replica.fetch.response.max.bytes=1", "", 2, fetchesBatchByBatch},
	{"replica.fetch.backoff.ms=0", "", 2, func(c *cluster) bool {
		c.Kill(1)
		return repeats("n2 dial n1:9092", 30)(c)
	}},
	{"replica.socket.timeout.ms=1000", "", 2, redials("n1:9092")},
	{"replica.socket.receive.buffer.bytes=4000000", "", 2, traces("n2>n1:9092 SO_RCVBUF=4000000")},
	{"replica.lag.time.max.ms=2000", noEarlyFencing, 2, func(c *cluster) bool {
		c.Network.Block(2, 1)
		c.write(1, message{acks: 1})
		advance(5)
		return len(c.partitions("t")[0].ISR) == 1
	}},
	{"replica.selector.class=" + config.RackAwareReplicaSelector, "1:broker.rack=a 2:broker.rack=b", 2,
		func(c *cluster) bool {
			c.write(1, message{})
			req := fetchRequest(0)
			req.Rack = "b"
			resp, err := call[*kmsg.FetchResponse](c, req)
			return err == nil && resp.Topics[0].Partitions[0].PreferredReadReplica == 2
		}},
}

var controllerProbes = []probe{
	{"auto.create.topics.enable=false", "", 1, func(c *cluster) bool {
		c.autoCreate("u")
		return len(c.partitions("u")) == 0
	}},
	{"delete.topic.enable=false", "", 1, func(c *cluster) bool {
		return c.do(&kmsg.DeleteTopicsRequest{Version: 5, TopicNames: []string{"t"}, TimeoutMillis: 5000}) != nil
	}},
	{"deletion.protection.enable=true", "", 1, func(c *cluster) bool {
		return c.do(&kmsg.DeleteTopicsRequest{Version: 5, TopicNames: []string{"t"}, TimeoutMillis: 5000}) != nil
	}},
	{"log.discarded.max.bytes=1", "", 1, func(c *cluster) bool {
		c.write(1, sized(100))
		c.Must(c.do(&kmsg.DeleteTopicsRequest{Version: 5, TopicNames: []string{"t"}, TimeoutMillis: 5000}))
		advance(3)
		return len(c.Node(1).Replicas().Discarded()) == 0
	}},
	{"num.partitions=3", "", 1, func(c *cluster) bool { return c.create("u") == nil && len(c.partitions("u")) == 3 }},
	{"default.replication.factor=2", "", 2, func(c *cluster) bool {
		return c.create("u") == nil && len(c.partitions("u")[0].Replicas) == 2
	}},
	{"auto.leader.rebalance.enable=false", "leader.imbalance.check.interval.seconds=1", 2, not(electsPreferredLeader)},
	{"leader.imbalance.check.interval.seconds=1", "", 2, electsPreferredLeader},
	{"unclean.leader.election.enable=true", "", 1, func(c *cluster) bool {
		loseISR(c)
		return c.partitions("t")[0].Leader == 3
	}},
	// A heartbeat with a log report also triggers the election, so heartbeats must be rare.
	{"unclean.leader.election.interval.ms=100", "broker.heartbeat.interval.ms=4000", 1, func(c *cluster) bool {
		loseISR(c)
		c.alterTopic("unclean.leader.election.enable=true")
		advance(1)
		return c.partitions("t")[0].Leader == 3
	}},
	{"broker.heartbeat.interval.ms=100", "", 1, repeats("BrokerHeartbeat", 15)},
	{"broker.session.timeout.ms=3000", noEarlyFencing, 2, func(c *cluster) bool {
		c.Network.Block(2, 1)
		advance(5)
		return len(c.brokers()) == 1
	}},
	{noEarlyFencing, "", 2, func(c *cluster) bool {
		c.cut(1, 2)
		advance(4)
		return len(c.brokers()) == 2
	}},
	{"controlled.shutdown.enable=false", "", 2, func(c *cluster) bool {
		c.Network.Block(2, 1) // a controlled shutdown now waits for the controller
		return elapsed(c.Node(2).Stop) < 1
	}},
	{"initial.broker.registration.timeout.ms=1000", "", 0, func(c *cluster) bool {
		return !errors.Is(c.Start(2), context.DeadlineExceeded)
	}},
	{"controller.quorum.request.timeout.ms=60000", "broker.heartbeat.interval.ms=9000", 2, not(redials("n1:9093"))},
	{"controller.quorum.election.timeout.ms=200", "controller.quorum.voters=1@n1:9093,2@n2:9093 " +
		"2:process.roles=controller 2:listeners=CONTROLLER://n2:9093", 0, func(c *cluster) bool {
		var starting errgroup.Group
		starting.Go(func() error { return c.Start(2) })
		synctest.Wait()
		c.Must(errors.Join(c.Start(1), starting.Wait()))
		c.Network.Block(1, 2)
		c.Network.Block(2, 1)
		advance(0.7)
		return !c.Node(1).Quorum().Status().Active && !c.Node(2).Quorum().Status().Active
	}},
	{"quota.window.num=100", "", 1, allowsProduceBurst},
	{"quota.window.size.seconds=10", "", 1, allowsProduceBurst},
	{"max.connection.creation.rate=2", "", 1, pacesConnections},
	{"listener.name.plaintext.max.connection.creation.rate=2", "", 1, pacesConnections},
	{"controller.quota.window.num=100", "", 1, allowsMutationBurst},
	{"controller.quota.window.size.seconds=10", "", 1, allowsMutationBurst},
	{"metadata.log.dir=/raft", "", 1, traces("/raft/__cluster_metadata-0")},
	{"metadata.max.idle.interval.ms=0", "", 1, not(repeats("write "+metadataLog+`/\d+\.log`, 1))},
	{"metadata.log.max.record.bytes.between.snapshots=100", "", 1, repeats(`rename .*\.checkpoint$`, 1)},
	{"metadata.log.max.snapshot.interval.ms=0", "", 1, func(c *cluster) bool {
		return c.countDuring(`rename .*\.checkpoint$`, 3, func() { c.skew.Add(int64(2 * time.Hour)) }) == 0
	}},
	{
		"metadata.max.retention.bytes=0", "metadata.log.max.snapshot.interval.ms=500", 1,
		repeats(`checkpoint\.deleted`, 1),
	},
	{"metadata.max.retention.ms=0", "metadata.log.max.snapshot.interval.ms=500", 1, repeats(`checkpoint\.deleted`, 1)},
	{"metadata.log.segment.ms=1000", "", 1, repeats("create "+metadataLog+`/\d+\.log`, 1)},
	{"metadata.log.segment.bytes=8388608", "", 1, func(c *cluster) bool {
		for i := range 270 {
			value := fmt.Sprint("metrics=", i, strings.Repeat("m", 32_000))
			c.Must(c.do(alterRequest(kmsg.ConfigResourceTypeClientMetrics, "m", value)))
		}
		return len(c.sizes(metadataLog, ".log")) > 1
	}},
}

func (c *cluster) autoCreate(topic string) {
	// Version 1 always allows creation; its error only reports that the topic is not there yet.
	_ = c.do(&kmsg.MetadataRequest{Version: 1, Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}})
	advance(1)
}

func starts(c *cluster) bool { return c.Start(1) == nil }

// repeats observes that a trace line occurs at least n times in three seconds.
func repeats(pattern string, n int) func(*cluster) bool {
	return func(c *cluster) bool { return c.countDuring(pattern, 3, func() {}) >= n }
}

// redials observes that node 2 gives up a silent connection within five seconds.
func redials(addr string) func(*cluster) bool {
	return func(c *cluster) bool {
		advance(1) // the first pings open their connections
		return c.countDuring("n2 dial "+addr, 5, func() { c.Network.Block(1, 2) }) > 0
	}
}

// get returns the body of a page of node 1's HTTP listener, or "" if there is no listener.
func (c *cluster) get(path string) string {
	client := http.Client{Transport: &http.Transport{DialContext: c.Network.Attach(0).Dial, DisableKeepAlives: true}}
	resp, err := client.Get("http://n1:9644" + path)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	c.Must(err)
	return string(body)
}

func limitsConnections(c *cluster) bool {
	for open := range 12 {
		if _, err := c.dial(virtual.Address(1)); err != nil {
			return open == 8
		}
	}
	return false
}

func opensFetchSession(c *cluster) bool {
	req := fetchRequest(0)
	req.SessionEpoch = 0
	resp, err := call[*kmsg.FetchResponse](c, req)
	c.Must(err)
	return resp.SessionID != 0
}

func (c *cluster) reassign(topic string, replicas ...int32) {
	partitions := []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Replicas: replicas}}
	c.Must(c.do(&kmsg.AlterPartitionAssignmentsRequest{
		TimeoutMillis: 5000,
		Topics:        []kmsg.AlterPartitionAssignmentsRequestTopic{{Topic: topic, Partitions: partitions}},
	}))
	advance(3)
}

// throttles observes that a new replica does not catch up with 2 MB in three seconds.
func throttles(leader, follower int32, topicSettings ...string) func(*cluster) bool {
	return func(c *cluster) bool {
		c.Must(c.Start(2))
		c.write(3, sized(700_000))
		c.reassign("t", leader)
		c.alterTopic(topicSettings...)
		c.reassign("t", leader, follower)
		return len(c.partitions("t")[0].ISR) == 1
	}
}

func fetchesBatchByBatch(c *cluster) bool {
	heal := c.Network.Block(2, 1)
	c.write(20, message{acks: 1})
	return c.countDuring("n2>n1:9092 Fetch", 1, heal) > 15
}

func electsPreferredLeader(c *cluster) bool {
	c.reassign("t", 2, 1)
	return c.partitions("t")[0].Leader == 2
}

// loseISR leaves node 3, which is out of sync, as the only live replica.
func loseISR(c *cluster) {
	c.Must(errors.Join(c.Start(2), c.Start(3)))
	c.reassign("t", 2, 3)
	for _, id := range []int{3, 2} {
		c.Kill(id)
		advance(12)
	}
	c.Must(c.Start(3))
	advance(1)
}

func allowsMutationBurst(c *cluster) bool {
	c.setQuota("client-id=probe", "controller_mutation_rate", 0.1)
	c.Must(c.create("u", onNode1(5)...))
	return c.create("v") == nil
}
