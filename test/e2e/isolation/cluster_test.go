package isolation

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
	"github.com/stelelog/stele/test/sim/simnet"
)

// records is the number of records with which each partition of the topic orders begins.
const records = 10

// cluster has the topic orders, and the topics of both coordinators. Each node leads one partition of each.
type cluster struct {
	*virtual.Trio
	// controller is the node that was the active controller at the start. victim and bystander are the other two.
	controller, victim, bystander int
}

func inCluster(t *testing.T, test func(t *testing.T, c *cluster), settings ...string) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{Trio: virtual.NewTrio(t, settings...)}
		c.CreateTopic("orders", records)
		c.Commit("setup", "orders", 0)
		c.Eventually(func() error {
			req := &kmsg.FindCoordinatorRequest{CoordinatorType: 1, CoordinatorKeys: []string{"setup"}}
			resp, err := req.RequestWith(t.Context(), c.Client)
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(resp.Coordinators[0].ErrorCode)
		})
		c.Heal()
		time.Sleep(10 * time.Second) // the brokers ping each other, and the controller is no longer new
		c.controller = c.ActiveController()
		others := c.others(c.controller)
		c.victim, c.bystander = others[0], others[1]
		test(t, c)
	})
}

func (c *cluster) others(node int) []int {
	return slices.DeleteFunc(slices.Clone(c.IDs), func(id int) bool { return id == node })
}

const brokerPort, controllerPort = 9092, 9093

// filter applies a rule to the connections that some nodes open to others. Clients still reach all nodes.
func (c *cluster) filter(rule simnet.Rule, from, to []int, ports ...int) (heal func()) {
	var heals []func()
	for _, source := range from {
		for _, target := range to {
			for _, port := range ports {
				heals = append(heals, c.Network.Filter(source, fmt.Sprintf("n%d:%d", target, port), rule))
			}
		}
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}

// separate is filter in both directions.
func (c *cluster) separate(rule simnet.Rule, node int, from []int, ports ...int) (heal func()) {
	out, in := c.filter(rule, []int{node}, from, ports...), c.filter(rule, from, []int{node}, ports...)
	return func() { out(); in() }
}

// cutOff drops all packets between a node and the other nodes.
func (c *cluster) cutOff(node int) (heal func()) {
	return c.separate(simnet.Drop, node, c.others(node), brokerPort, controllerPort)
}

// ledBy returns a partition of a topic that a node leads in its own metadata.
func (c *cluster) ledBy(node int, topic string) int32 {
	c.T.Helper()
	found, _ := c.Node(node).Image().Topic(topic)
	for id, p := range found.Partitions().All() {
		if int(p.Leader) == node {
			return id
		}
	}
	c.T.Fatalf("node %d leads no partition of %s", node, topic)
	return -1
}

// leaderOf returns the leader of a partition in the metadata of a node.
func (c *cluster) leaderOf(topic string, partition int32, accordingTo int) int {
	p, _ := c.Node(accordingTo).Image().Partition(topic, partition)
	return int(p.Leader)
}

// nameAt returns a group ID or a transactional ID whose coordinator is a node. topic is that of the coordinator.
func (c *cluster) nameAt(node int, topic string) string {
	partition := c.ledBy(node, topic)
	for i := 0; ; i++ {
		if name := fmt.Sprint("app-", i); coordinator.PartitionOf(name, 3) == partition {
			return name
		}
	}
}

func (c *cluster) groupAt(node int) string { return c.nameAt(node, kafka.GroupTopic) }

// conn is one connection to one node. Unlike a client, it never retries, and never turns to another node.
type conn struct {
	c *cluster
	*rpc.Conn
}

// dial opens a connection as a client with the given software name.
func (c *cluster) dial(node int, software string) (conn, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), 10*time.Second)
	defer cancel()
	dialer := rpc.Dialer{Transport: c.Network.Attach(0).Dial}
	opened, err := dialer.Dial(ctx, virtual.Address(node), rpc.DialOptions{ClientID: "test", SoftwareName: software})
	if err == nil {
		c.T.Cleanup(func() { opened.Close() })
	}
	return conn{c, opened}, err
}

const java = "apache-kafka-java"

func (c *cluster) connect(node int) conn {
	c.T.Helper()
	opened, err := c.dial(node, java)
	c.Must(err)
	return opened
}

// send returns the response to a request in the version that the request has.
func send[Response kmsg.Response](n conn, req kmsg.Request) (none Response, err error) {
	ctx, cancel := context.WithTimeout(n.c.T.Context(), 15*time.Second)
	defer cancel()
	resp, err := n.RequestVersion(ctx, req, req.GetVersion())
	if err != nil {
		return none, err
	}
	return resp.(Response), nil
}

// fetch returns the number of bytes at an offset. With lastEpoch -1, the broker does not look for a divergence.
func (n conn) fetch(topic string, partition int32, offset int64, lastEpoch int32) (int, error) {
	p := kmsg.NewFetchRequestTopicPartition()
	p.Partition, p.FetchOffset, p.LastFetchedEpoch, p.PartitionMaxBytes = partition, offset, lastEpoch, 1<<20
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MaxWaitMillis = 12, 0
	req.Topics = []kmsg.FetchRequestTopic{{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	resp, err := send[*kmsg.FetchResponse](n, req)
	if err != nil {
		return 0, err
	}
	fetched := resp.Topics[0].Partitions[0]
	if fetched.DivergingEpoch.Epoch >= 0 {
		return 0, fmt.Errorf("%w at offset %d", errDiverged, fetched.DivergingEpoch.EndOffset)
	}
	return len(fetched.RecordBatches), kerr.ErrorForCode(fetched.ErrorCode)
}

var errDiverged = &kerr.Error{Message: "the log diverges"}

const latest, earliest = -1, -2

func (n conn) listOffset(topic string, partition int32, timestamp int64) (int64, error) {
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Partition, p.Timestamp = partition, timestamp
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version = 7
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	resp, err := send[*kmsg.ListOffsetsResponse](n, req)
	if err != nil {
		return 0, err
	}
	return resp.Topics[0].Partitions[0].Offset, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

func (n conn) endOfEpoch(partition, epoch int32) (int64, error) {
	p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	p.Partition, p.LeaderEpoch = partition, epoch
	req := kmsg.NewPtrOffsetForLeaderEpochRequest()
	req.Version, req.ReplicaID = 4, -1
	req.Topics = []kmsg.OffsetForLeaderEpochRequestTopic{
		{Topic: "orders", Partitions: []kmsg.OffsetForLeaderEpochRequestTopicPartition{p}},
	}
	resp, err := send[*kmsg.OffsetForLeaderEpochResponse](n, req)
	if err != nil {
		return 0, err
	}
	return resp.Topics[0].Partitions[0].EndOffset, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

func (n conn) deleteRecords(partition int32, offset int64) error {
	resp, err := send[*kmsg.DeleteRecordsResponse](n, &kmsg.DeleteRecordsRequest{
		Version: 2, TimeoutMillis: 10_000, Topics: []kmsg.DeleteRecordsRequestTopic{
			{Topic: "orders", Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: partition, Offset: offset}}},
		},
	})
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

func (n conn) committed(group string) (int64, error) {
	resp, err := send[*kmsg.OffsetFetchResponse](n, &kmsg.OffsetFetchRequest{
		Version: 7, Group: group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "orders", Partitions: []int32{0}}},
	})
	if err != nil {
		return 0, err
	}
	if resp.ErrorCode != 0 {
		return 0, kerr.ErrorForCode(resp.ErrorCode)
	}
	return resp.Topics[0].Partitions[0].Offset, nil
}

// producer is the identity with which a batch is written. The zero value is a producer without idempotence.
type producer struct {
	*record.Producer
	transactionalID *string
}

func (n conn) produce(topic string, partition int32, acks int16, from producer, value string) error {
	batch := record.NewBuilder(record.BuilderOptions{Producer: from.Producer, Transactional: from.transactionalID != nil})
	n.c.Must(batch.Append(time.Now().UnixMilli(), nil, []byte(value), nil))
	resp, err := send[*kmsg.ProduceResponse](n, &kmsg.ProduceRequest{
		Version: 9, Acks: acks, TimeoutMillis: 10_000, TransactionID: from.transactionalID,
		Topics: []kmsg.ProduceRequestTopic{
			{Topic: topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch.Bytes()}}},
		},
	})
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

// initProducer starts a producer, and waits while the coordinator loads or ends a transaction. id may be nil.
func (n conn) initProducer(id *string) producer {
	n.c.T.Helper()
	p := producer{transactionalID: id}
	n.c.Eventually(func() error {
		resp, err := send[*kmsg.InitProducerIDResponse](n, &kmsg.InitProducerIDRequest{
			Version: 4, TransactionalID: id, TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1,
		})
		n.c.Must(err)
		p.Producer = &record.Producer{ID: resp.ProducerID, Epoch: resp.ProducerEpoch}
		return kerr.ErrorForCode(resp.ErrorCode)
	})
	return p
}

// addPartition uses the transaction protocol from before KIP-890.
func (n conn) addPartition(p producer, partition int32) error {
	return n.addPartitionOf("orders", p, partition)
}

func (n conn) addPartitionOf(topic string, p producer, partition int32) error {
	resp, err := send[*kmsg.AddPartitionsToTxnResponse](n, &kmsg.AddPartitionsToTxnRequest{
		Version: 3, TransactionalID: *p.transactionalID, ProducerID: p.ID, ProducerEpoch: p.Epoch,
		Topics: []kmsg.AddPartitionsToTxnRequestTopic{{Topic: topic, Partitions: []int32{partition}}},
	})
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

// endTxn uses the transaction protocol from before KIP-890.
func (n conn) endTxn(p producer, commit bool) error {
	resp, err := send[*kmsg.EndTxnResponse](n, &kmsg.EndTxnRequest{
		Version: 3, TransactionalID: *p.transactionalID, ProducerID: p.ID, ProducerEpoch: p.Epoch, Commit: commit,
	})
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.ErrorCode)
}

// awaitSuccessor returns the node that leads a partition after a former leader, once the node accordingTo knows of that.
func (c *cluster) awaitSuccessor(topic string, partition int32, former, accordingTo int) (successor int) {
	c.T.Helper()
	c.Eventually(func() error {
		successor = c.leaderOf(topic, partition, accordingTo)
		return harness.Expect(successor != former && successor > 0, "want a new leader of %s-%d", topic, partition)
	})
	return successor
}
