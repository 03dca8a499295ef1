package isolation

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
	"github.com/stelelog/stele/test/sim/simnet"
)

// expectRetry fails the test unless a client would try again after err: it is a retriable code, or a closed connection.
func expectRetry(t *testing.T, what string, answer any, err error) {
	t.Helper()
	code, isCode := errors.AsType[*kerr.Error](err)
	if err == nil || (isCode && !code.Retriable) {
		t.Errorf("%s: got %v and the error %v, want an error after which the client tries another node", what, answer, err)
	}
}

func TestAReplacedNodeGivesNoAnswerThatMovesOrStopsAClient(t *testing.T) {
	for name, fault := range map[string]struct {
		rule simnet.Rule
		wait time.Duration
	}{
		"before its lease lapses":        {simnet.Drop, 0},
		"after its lease has lapsed":     {simnet.Drop, 20 * time.Second},
		"behind a firewall that refuses": {simnet.Reject, 20 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				partition, group := c.ledBy(c.victim, "orders"), c.groupAt(c.victim)
				id := c.nameAt(c.victim, kafka.TransactionTopic)
				c.Commit(group, "orders", 5)
				idempotent := c.connect(c.victim).initProducer(nil)
				c.Must(c.connect(c.victim).produce("orders", partition, -1, idempotent, "first"))
				c.connect(c.victim).initProducer(&id)
				var opened []conn
				for range 10 {
					opened = append(opened, c.connect(c.victim))
				}

				c.separate(fault.rule, c.victim, c.others(c.victim), brokerPort, controllerPort)
				at := func(topic string, partition int32) conn {
					return c.connect(c.awaitSuccessor(topic, partition, c.victim, c.controller))
				}
				leader := at("orders", partition)
				idempotent.BaseSequence = 1
				c.Eventually(func() error { return leader.produce("orders", partition, -1, idempotent, "second") })
				transactional := at(kafka.TransactionTopic, c.ledBy(c.victim, kafka.TransactionTopic)).initProducer(&id)
				time.Sleep(fault.wait)

				const end = records + 2
				idempotent.BaseSequence = 2
				questions := map[string]func(conn) (any, error){
					"Fetch at the end":            func(n conn) (any, error) { return n.fetch("orders", partition, end, -1) },
					"Fetch with the former epoch": func(n conn) (any, error) { return n.fetch("orders", partition, end, 0) },
					"the latest offset":           func(n conn) (any, error) { return n.listOffset("orders", partition, latest) },
					"the end of the new epoch":    func(n conn) (any, error) { return n.endOfEpoch(partition, 1) },
					"the committed offset":        func(n conn) (any, error) { return n.committed(group) },
					"the rightful producer":       func(n conn) (any, error) { return nil, n.addPartition(transactional, 0) },
					"DeleteRecords up to the end": func(n conn) (any, error) { return nil, n.deleteRecords(partition, end) },
					"the next sequence number": func(n conn) (any, error) {
						return nil, n.produce("orders", partition, -1, idempotent, "third")
					},
					"a member of the next generation": func(n conn) (any, error) {
						req := &kmsg.HeartbeatRequest{Version: 4, Group: group, Generation: 2, MemberID: "new"}
						resp, err := send[*kmsg.HeartbeatResponse](n, req)
						if err != nil {
							return nil, err
						}
						return nil, kerr.ErrorForCode(resp.ErrorCode)
					},
				}
				var asking sync.WaitGroup
				for what, ask := range questions {
					n := opened[0]
					opened = opened[1:]
					asking.Go(func() {
						answer, err := ask(n)
						expectRetry(t, what, answer, err)
					})
				}
				asking.Wait()
			})
		})
	}
}

func TestAnIsolatedNodeServesOnlyWhatNoOtherNodeCanHaveChanged(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		_, err := c.Admin.CreateTopic(t.Context(), 3, 1, nil, "single")
		c.Must(err)
		time.Sleep(time.Second)
		replicated, single := c.ledBy(c.victim, "orders"), c.ledBy(c.victim, "single")
		early := c.connect(c.victim)
		heal := c.cutOff(c.victim)
		time.Sleep(6 * time.Second)

		expectRetry(t, "a write with acks=1", nil, early.produce("orders", replicated, 1, producer{}, "would be lost"))
		size, err := early.fetch("orders", replicated, records, -1)
		expectRetry(t, "a Fetch with nothing to return", size, err)
		if size, err := early.fetch("orders", replicated, 0, -1); size == 0 {
			t.Errorf("want the committed records, got the error %v", err)
		}
		c.Must(early.produce("single", single, -1, producer{}, "has no other replica"))
		if end, err := early.listOffset("single", single, latest); end != 1 {
			t.Errorf("want the latest offset 1 of the partition with one replica, got %d and the error %v", end, err)
		}
		_, err = send[*kmsg.MetadataResponse](early, &kmsg.MetadataRequest{Version: 12})
		expectRetry(t, "Metadata", nil, err)
		_, err = c.dial(c.victim, java)
		expectRetry(t, "a new connection", nil, err)
		if missing := c.Node(c.victim).NotReady(); len(missing) == 0 {
			t.Error("want /readyz to fail")
		}

		heal()
		c.Heal()
		c.connect(c.victim)
		if missing := c.Node(c.victim).NotReady(); len(missing) > 0 {
			t.Errorf("want the node to be ready after the cut, got %q", missing)
		}
	})
}

// A user can be deleted two seconds after the cut, when the lease has not lapsed yet. Any client can claim any software name.
func TestAConnectionThatIsOpenedDuringACutReadsNoRecords(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		partition := c.ledBy(c.victim, "orders")
		c.cutOff(c.victim)
		time.Sleep(2 * time.Second)
		for _, software := range []string{java, "kgo", extension.AdminSoftware, rpc.DefaultSoftwareName} {
			n, err := c.dial(c.victim, software)
			c.Must(err)
			size, err := n.fetch("orders", partition, 0, -1)
			expectRetry(t, "a Fetch by "+software, size, err)
		}
	})
}

func TestASoleSurvivorWhosePeersHaveExitedServesItsRecords(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		partition := c.ledBy(c.victim, "orders")
		c.Kill(c.controller)
		c.Kill(c.bystander)
		time.Sleep(time.Minute)

		n := c.connect(c.victim)
		_, err := send[*kmsg.MetadataResponse](n, &kmsg.MetadataRequest{Version: 12})
		c.Must(err)
		start, err := n.listOffset("orders", partition, earliest)
		c.Must(err)
		if size, err := n.fetch("orders", partition, start, -1); size == 0 {
			t.Errorf("want the committed records, got the error %v", err)
		}
		end, err := n.listOffset("orders", partition, latest)
		expectRetry(t, "the latest offset, which a peer may have raised before it exited", end, err)
	})
}

func TestASurvivorWhosePeersReturnBehindACutTurnsClientsAway(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		peers := c.others(c.victim)
		for _, id := range peers {
			c.Kill(id)
		}
		time.Sleep(20 * time.Second)
		c.cutOff(c.victim)
		var starting sync.WaitGroup
		for _, id := range peers {
			starting.Go(func() {
				if err := c.Start(id); err != nil {
					t.Errorf("want node %d to start, got %v", id, err)
				}
			})
		}
		starting.Wait()
		time.Sleep(maxPause)
		_, err := c.dial(c.victim, java)
		expectRetry(t, "a connection to the former survivor", nil, err)
	})
}

func TestASoleSurvivorWhosePeersHaveLostPowerServesAfterOneCommand(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		partition, group := c.ledBy(c.victim, "orders"), c.groupAt(c.victim)
		c.Commit(group, "orders", 5)
		for _, id := range c.others(c.victim) {
			c.Node(id).Host.Disconnect(true)
		}
		time.Sleep(20 * time.Second)
		_, err := c.dial(c.victim, java)
		expectRetry(t, "a connection before the command", nil, err)
		if problems := c.doctor(c.victim); !strings.Contains(problems[0].Advice, "stele cluster serve-alone") {
			t.Errorf("want doctor to name the command, got %+v", problems)
		}

		_, err = brokers.ServeAlone(t.Context(), c.NewClient(), false)
		c.Must(err)
		n := c.connect(c.victim)
		end, endErr := n.listOffset("orders", partition, latest)
		committed, commitErr := n.committed(group)
		size, fetchErr := n.fetch("orders", partition, committed, 0)
		if err := errors.Join(endErr, commitErr, fetchErr); err != nil || end != records || committed != 5 || size == 0 {
			t.Errorf("want records from offset 5 to %d, got %d bytes from %d to %d, and the error %v", records, size, committed, end, err)
		}
	})
}

func TestNoBrokerMayServeAloneWhileTheClusterRunsWithoutIt(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.cutOff(c.victim)
		time.Sleep(20 * time.Second)
		client := c.NewClient(kgo.SeedBrokers(virtual.Address(c.victim)))
		if told, err := brokers.ServeAlone(t.Context(), client, false); err == nil {
			t.Errorf("want an error, but the brokers %v serve alone", told)
		}
	})
}

// The brokers reach each other, as when dedicated controllers are down.
func TestBrokersWithoutAControllerServeEverything(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		group := c.groupAt(c.victim)
		c.Commit(group, "orders", 5)
		// One broker misses the last change, as is likely when controllers fail.
		c.filter(simnet.Drop, []int{c.victim}, c.IDs, controllerPort)
		_, err := send[*kmsg.IncrementalAlterConfigsResponse](c.connect(c.controller), &kmsg.IncrementalAlterConfigsRequest{
			Resources: []kmsg.IncrementalAlterConfigsRequestResource{{
				ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "orders",
				Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "retention.ms", Value: new("-1")}},
			}},
		})
		c.Must(err)
		c.filter(simnet.Drop, c.IDs, c.IDs, controllerPort)

		for range 60 {
			time.Sleep(time.Second)
			for _, node := range c.IDs {
				n, partition := c.connect(node), c.ledBy(node, "orders")
				c.Must(n.produce("orders", partition, -1, producer{}, "new"))
				_, err := n.listOffset("orders", partition, latest)
				c.Must(err)
			}
			committed, err := c.connect(c.victim).committed(group)
			c.Must(errors.Join(err, harness.Expect(committed == 5, "want the committed offset 5, got %d", committed)))
		}
	})
}

func TestABrokerThatStartsWithoutAControllerIsolatesNoOtherBroker(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.filter(simnet.Drop, c.IDs, c.IDs, controllerPort)
		c.Node(c.victim).Host.Disconnect(true) // the others see no orderly close
		c.Kill(c.victim)
		var starting sync.WaitGroup
		defer starting.Wait()
		starting.Go(func() { _ = c.Start(c.victim) }) // it cannot become ready
		time.Sleep(25 * time.Second)
		if _, err := c.dial(c.bystander, java); err != nil {
			t.Errorf("want another broker to accept a connection, got %v", err)
		}
	})
}

func TestAnIsolatedNodeGivesToolsNoOutdatedListOfGroups(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.cutOff(c.victim)
		time.Sleep(20 * time.Second)
		tool, err := c.dial(c.victim, extension.AdminSoftware)
		c.Must(err)
		resp, err := send[*kmsg.ListGroupsResponse](tool, &kmsg.ListGroupsRequest{Version: 4})
		c.Must(err)
		expectRetry(t, "ListGroups", resp.Groups, kerr.ErrorForCode(resp.ErrorCode))
	})
}

func TestAChangeOfControllerTurnsNoClientAway(t *testing.T) {
	for name, fail := range map[string]func(*cluster){
		"it exits":       func(c *cluster) { c.Kill(c.controller) },
		"it loses power": func(c *cluster) { c.Node(c.controller).Host.Disconnect(true) },
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				partition, early := c.ledBy(c.victim, "orders"), c.connect(c.victim)
				fail(c)
				for range 150 {
					time.Sleep(100 * time.Millisecond)
					c.Must(early.produce("orders", partition, 1, producer{}, "new"))
					_, err := send[*kmsg.MetadataResponse](c.connect(c.bystander), &kmsg.MetadataRequest{Version: 12})
					c.Must(err)
				}
			})
		})
	}
}

func TestTheLatestOffsetCostsOneRoundTripAndNeedsNoDeadReplica(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		partition, n := c.ledBy(c.victim, "orders"), c.connect(c.victim)
		const oneWay = 10 * time.Millisecond
		c.Network.Delay(c.victim, oneWay)
		fastest := time.Hour
		for range 10 { // the network delays a few messages at random
			began := time.Now()
			_, err := n.listOffset("orders", partition, latest)
			c.Must(err)
			fastest = min(fastest, time.Since(began))
		}
		if fastest > 5*oneWay {
			t.Errorf("want two round trips of %v, that of the client and one to the followers, got %v", 2*oneWay, fastest)
		}

		c.Node(c.bystander).Host.Disconnect(true)
		if end, err := n.listOffset("orders", partition, latest); end != records {
			t.Errorf("want the offset %d while a silent replica is in the ISR, got %d and the error %v", records, end, err)
		}
	})
}

// The victim is elected with 10 records of epoch 0, while its follower has 11. The follower is elected next, before it has
// truncated its log, and commits the eleventh record.
func TestADeposedLeaderDoesNotSendBackTheConsumersOfALongerEpoch(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		partition := c.ledBy(c.controller, "orders")
		forFetch, forEpoch := c.connect(c.victim), c.connect(c.victim)
		c.separate(simnet.Drop, c.victim, c.others(c.victim), brokerPort)
		c.Must(c.connect(c.controller).produce("orders", partition, 1, producer{}, "eleventh"))
		c.lead("orders", partition, []int{c.victim, c.controller, c.bystander})
		c.cutOff(c.victim)
		leader := c.connect(c.awaitSuccessor("orders", partition, c.victim, c.controller))
		c.Eventually(func() error {
			size, err := leader.fetch("orders", partition, records, 0)
			return harness.Expect(size > 0, "want the eleventh record, got the error %v", err)
		})

		var asking sync.WaitGroup
		asking.Go(func() {
			end, err := forEpoch.endOfEpoch(partition, 0)
			expectRetry(t, "the end of epoch 0", end, err)
		})
		size, err := forFetch.fetch("orders", partition, records+1, 0)
		expectRetry(t, "a Fetch after the eleventh record", size, err)
		asking.Wait()
	})
}

// With KIP-890, a transaction can begin at the next coordinator without the producer's knowledge, and each commit raises the
// producer epoch. The former coordinator would respond with INVALID_TXN_STATE and PRODUCER_FENCED.
func TestAReplacedCoordinatorDoesNotStopAProducerThatUsesKIP890(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		id, state := c.nameAt(c.victim, kafka.TransactionTopic), c.ledBy(c.victim, kafka.TransactionTopic)
		p := c.connect(c.victim).initProducer(&id)
		commit := func(n conn, epoch int16) error {
			resp, err := send[*kmsg.EndTxnResponse](n, &kmsg.EndTxnRequest{
				Version: 5, TransactionalID: id, ProducerID: p.ID, ProducerEpoch: epoch, Commit: true,
			})
			if err != nil {
				return err
			}
			return kerr.ErrorForCode(resp.ErrorCode)
		}
		forFirst, forSecond := c.connect(c.victim), c.connect(c.victim)
		c.cutOff(c.victim)
		next := c.connect(c.awaitSuccessor(kafka.TransactionTopic, state, c.victim, c.controller))
		next.begin(p)
		c.Must(commit(next, p.Epoch))

		var asking sync.WaitGroup
		asking.Go(func() {
			expectRetry(t, "the commit of a transaction that it has missed", nil, commit(forFirst, p.Epoch))
		})
		expectRetry(t, "a commit with the next producer epoch", nil, commit(forSecond, p.Epoch+1))
		asking.Wait()
	})
}

func TestACutOffNodeDoesNotSayThatANewTopicIsUnknown(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		early := c.connect(c.victim)
		c.cutOff(c.victim)
		time.Sleep(3 * time.Second)
		resp, err := send[*kmsg.MetadataResponse](early, &kmsg.MetadataRequest{
			Version: 12, Topics: []kmsg.MetadataRequestTopic{{Topic: new("new")}},
		})
		c.Must(err)
		if err := kerr.ErrorForCode(resp.Topics[0].ErrorCode); !errors.Is(err, kerr.LeaderNotAvailable) {
			t.Errorf("want LEADER_NOT_AVAILABLE for a topic that may have been created since the cut, got %v", err)
		}
	})
}
