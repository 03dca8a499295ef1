package isolation

import (
	"errors"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/test/harness"
)

// In these tests, a request on the connection givenUp stands for one that the client's kernel retransmits.

func expectClosed(t *testing.T, what string, err error) {
	t.Helper()
	if _, isCode := errors.AsType[*kerr.Error](err); err == nil || isCode {
		t.Errorf("%s: want the connection to be closed, got the error %v", what, err)
	}
}

// begin starts a transaction, once the previous one is complete.
func (n conn) begin(p producer) {
	n.c.Eventually(func() error { return n.addPartition(p, 0) })
}

func TestALateEndTxnDoesNotEndTheNextTransaction(t *testing.T) {
	for name, moves := range map[string]bool{"the coordinator stays": false, "the coordinator moves away and back": true} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				id, state := c.nameAt(c.victim, kafka.TransactionTopic), c.ledBy(c.victim, kafka.TransactionTopic)
				moveTo := func(replicas ...int) {
					c.lead(kafka.TransactionTopic, state, replicas)
				}
				givenUp := c.connect(c.victim)
				p := givenUp.initProducer(&id)
				givenUp.begin(p)
				next := c.victim
				if moves {
					next = c.bystander
					moveTo(c.bystander, c.victim, c.controller)
				}
				current := c.connect(next)
				c.Eventually(func() error { return current.endTxn(p, true) })
				current.begin(p)
				c.Must(c.connect(c.leaderOf("orders", 0, c.controller)).produce("orders", 0, -1, p, "half"))
				if moves {
					moveTo(c.victim, c.bystander, c.controller)
				}

				expectClosed(t, "the late commit", givenUp.endTxn(p, true))
				if err := c.connect(c.victim).endTxn(p, false); err != nil {
					t.Errorf("want the second transaction to be open, but its abort has failed: %v", err)
				}
			})
		})
	}
}

// lead makes the first of the replicas the leader of a partition.
func (c *cluster) lead(topic string, partition int32, replicas []int) {
	var assigned kadm.AlterPartitionAssignmentsReq
	assigned.Assign(topic, partition, []int32{int32(replicas[0]), int32(replicas[1]), int32(replicas[2])})
	_, err := c.Admin.AlterPartitionAssignments(c.T.Context(), assigned)
	c.Must(err)
	_, err = c.Admin.ElectLeaders(c.T.Context(), kadm.ElectPreferredReplica, kadm.TopicsSet{topic: {partition: {}}})
	c.Must(err)
	time.Sleep(2 * time.Second) // the coordinator loads
	c.Must(harness.Expect(c.leaderOf(topic, partition, replicas[0]) == replicas[0], "want node %d to lead", replicas[0]))
}

func TestALateAddPartitionsBeginsNoTransaction(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		id := c.nameAt(c.victim, kafka.TransactionTopic)
		givenUp, current := c.connect(c.victim), c.connect(c.victim)
		p := givenUp.initProducer(&id)
		current.begin(p)
		c.Must(current.endTxn(p, true))
		time.Sleep(time.Second)
		// That transaction would time out, and fence the idle producer.
		expectClosed(t, "the late AddPartitionsToTxn", givenUp.addPartition(p, 0))
	})
}

func TestALateInitProducerIDDoesNotFenceItsProducer(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		id := c.nameAt(c.victim, kafka.TransactionTopic)
		givenUp, current := c.connect(c.victim), c.connect(c.victim)
		p := current.initProducer(&id)
		_, err := send[*kmsg.InitProducerIDResponse](givenUp, &kmsg.InitProducerIDRequest{
			Version: 4, TransactionalID: &id, TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1,
		})
		expectClosed(t, "the late InitProducerId", err)
		c.Must(current.addPartition(p, 0))
	})
}

func TestALateCommitDoesNotMoveAnOffsetBack(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		group := c.groupAt(c.victim)
		givenUp, current := c.connect(c.victim), c.connect(c.victim)
		joined, err := send[*kmsg.JoinGroupResponse](current, &kmsg.JoinGroupRequest{
			Version: 3, Group: group, SessionTimeoutMillis: 45_000, RebalanceTimeoutMillis: 45_000, ProtocolType: "test",
			Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "test"}},
		})
		c.Must(err)
		_, err = send[*kmsg.SyncGroupResponse](current, &kmsg.SyncGroupRequest{
			Version: 3, Group: group, Generation: joined.Generation, MemberID: joined.MemberID,
		})
		c.Must(err)
		commit := func(n conn, offset int64) error {
			_, err := send[*kmsg.OffsetCommitResponse](n, &kmsg.OffsetCommitRequest{
				Version: 7, Group: group, Generation: joined.Generation, MemberID: joined.MemberID,
				Topics: []kmsg.OffsetCommitRequestTopic{
					{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}}},
				},
			})
			return err
		}
		c.Must(commit(current, 8))
		expectClosed(t, "the late commit", commit(givenUp, 3))
		if offset, err := current.committed(group); offset != 8 {
			t.Errorf("want the committed offset 8, got %d and the error %v", offset, err)
		}
	})
}

func TestALateCommitInATransactionDoesNotReplaceALaterOne(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		group, id := c.groupAt(c.victim), c.nameAt(c.victim, kafka.TransactionTopic)
		givenUp, current := c.connect(c.victim), c.connect(c.victim)
		p := current.initProducer(&id)
		_, err := send[*kmsg.AddOffsetsToTxnResponse](current, &kmsg.AddOffsetsToTxnRequest{
			Version: 3, TransactionalID: id, ProducerID: p.ID, ProducerEpoch: p.Epoch, Group: group,
		})
		c.Must(err)
		commit := func(n conn, offset int64) error {
			_, err := send[*kmsg.TxnOffsetCommitResponse](n, &kmsg.TxnOffsetCommitRequest{
				Version: 3, TransactionalID: id, ProducerID: p.ID, ProducerEpoch: p.Epoch, Group: group, Generation: -1,
				Topics: []kmsg.TxnOffsetCommitRequestTopic{
					{Topic: "orders", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}}},
				},
			})
			return err
		}
		c.Must(commit(current, 8))
		expectClosed(t, "the late commit", commit(givenUp, 3))
		c.Must(current.endTxn(p, true))
		time.Sleep(time.Second)
		if offset, err := current.committed(group); offset != 8 {
			t.Errorf("want the committed offset 8, got %d and the error %v", offset, err)
		}
	})
}

func TestALateInitProducerIDDoesNotFenceAProducerThatStartedAtAnotherCoordinator(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		id, state := c.nameAt(c.victim, kafka.TransactionTopic), c.ledBy(c.victim, kafka.TransactionTopic)
		givenUp := c.connect(c.victim)
		c.lead(kafka.TransactionTopic, state, []int{c.bystander, c.victim, c.controller})
		p := c.connect(c.bystander).initProducer(&id)
		c.lead(kafka.TransactionTopic, state, []int{c.victim, c.bystander, c.controller})
		_, err := send[*kmsg.InitProducerIDResponse](givenUp, &kmsg.InitProducerIDRequest{
			Version: 4, TransactionalID: &id, TransactionTimeoutMillis: 60_000, ProducerID: -1, ProducerEpoch: -1,
		})
		expectClosed(t, "the late InitProducerId", err)
		c.Must(c.connect(c.victim).addPartition(p, 0))
	})
}

func TestALateJoinDoesNotFenceItsStaticMember(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		givenUp, current := c.connect(c.victim), c.connect(c.victim)
		join := &kmsg.JoinGroupRequest{
			Version: 5, Group: c.groupAt(c.victim), InstanceID: new("pod-0"), SessionTimeoutMillis: 45_000,
			RebalanceTimeoutMillis: 45_000, ProtocolType: "test", Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "test"}},
		}
		joined, err := send[*kmsg.JoinGroupResponse](current, join)
		c.Must(err)
		_, err = send[*kmsg.JoinGroupResponse](givenUp, join)
		expectClosed(t, "the late JoinGroup", err)
		synced, err := send[*kmsg.SyncGroupResponse](current, &kmsg.SyncGroupRequest{
			Version: 3, Group: join.Group, Generation: joined.Generation, MemberID: joined.MemberID, InstanceID: join.InstanceID,
		})
		c.Must(err)
		c.Must(kerr.ErrorForCode(synced.ErrorCode))
	})
}
