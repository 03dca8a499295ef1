package isolation

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/test/harness/virtual"
	"github.com/stelelog/stele/test/sim/simnet"
)

// cuts has the faults of the network between running nodes. ends returns the nodes that doctor must name.
var cuts = map[string]struct {
	apply func(*cluster) (heal func())
	ends  func(*cluster) []int
}{
	"a node from all others": {
		func(c *cluster) func() { return c.cutOff(c.victim) },
		func(c *cluster) []int { return c.IDs },
	},
	"the active controller from all others": {
		func(c *cluster) func() { return c.cutOff(c.controller) },
		func(c *cluster) []int { return c.IDs },
	},
	"a node from all others, by a firewall that refuses": {
		func(c *cluster) func() {
			return c.separate(simnet.Reject, c.victim, c.others(c.victim), brokerPort, controllerPort)
		},
		func(c *cluster) []int { return c.IDs },
	},
	"a node from all others, by a firewall that resets": {
		func(c *cluster) func() {
			return c.separate(simnet.RejectWithReset, c.victim, c.others(c.victim), brokerPort, controllerPort)
		},
		func(c *cluster) []int { return c.IDs },
	},
	"a node from the active controller's": {
		func(c *cluster) func() {
			return c.separate(simnet.Drop, c.victim, []int{c.controller}, brokerPort, controllerPort)
		},
		func(c *cluster) []int { return []int{c.victim, c.controller} },
	},
	"a broker from the active controller": {
		func(c *cluster) func() {
			return c.filter(simnet.Drop, []int{c.victim}, []int{c.controller}, controllerPort)
		},
		func(c *cluster) []int { return []int{c.victim} },
	},
	"two nodes from each other": {
		func(c *cluster) func() {
			return c.separate(simnet.Drop, c.victim, []int{c.bystander}, brokerPort, controllerPort)
		},
		func(c *cluster) []int { return []int{c.victim, c.bystander} },
	},
	"a broker from the other brokers": {
		func(c *cluster) func() { return c.separate(simnet.Drop, c.victim, c.others(c.victim), brokerPort) },
		func(c *cluster) []int { return c.IDs },
	},
	"the followers from a leader, one way": {
		func(c *cluster) func() { return c.filter(simnet.Drop, c.others(c.victim), []int{c.victim}, brokerPort) },
		func(c *cluster) []int { return c.IDs },
	},
	"a follower from its leaders, one way": {
		func(c *cluster) func() { return c.filter(simnet.Drop, []int{c.victim}, c.others(c.victim), brokerPort) },
		func(c *cluster) []int { return c.IDs },
	},
}

const (
	cutTime = 2 * time.Minute
	// maxPause is the longest time in which a partition may deliver no new record.
	maxPause = 20 * time.Second
)

// progress has the time of the latest record of each partition, and the longest pause so far.
type progress struct {
	mu      sync.Mutex
	latest  [3]time.Time
	longest time.Duration
}

func (p *progress) note(partition int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.latest[partition].IsZero() {
		p.longest = max(p.longest, time.Since(p.latest[partition]))
	}
	p.latest[partition] = time.Now()
}

// longestPause includes the pauses that still last.
func (p *progress) longestPause() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return max(p.longest, time.Since(slices.MinFunc(p.latest[:], time.Time.Compare)))
}

// runApplications writes to every partition with acks=all, and reads in a group whose coordinator is a given node. The
// clients have franz-go's default timeouts and retries.
func (c *cluster) runApplications(coordinator int) *progress {
	ctx, cancel := context.WithCancel(c.T.Context())
	newClient := func(options ...kgo.Opt) *kgo.Client {
		options = append(options, kgo.SeedBrokers(c.Bootstrap()...), kgo.Dialer(c.Network.Attach(0).Dial))
		client, err := kgo.NewClient(options...)
		c.Must(err)
		c.T.Cleanup(client.Close)
		return client
	}
	// The senders of an idempotent producer wait for its ID behind a lock, which would stop virtual time.
	writer := newClient(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DisableIdempotentWrite())
	reader := newClient(kgo.ConsumerGroup(c.groupAt(coordinator)), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
	var running sync.WaitGroup
	c.T.Cleanup(func() {
		cancel()
		running.Wait()
	})
	for partition := range int32(3) {
		running.Go(func() {
			for ctx.Err() == nil {
				err := writer.ProduceSync(ctx, &kgo.Record{Topic: "orders", Partition: partition}).FirstErr()
				if err != nil && ctx.Err() == nil {
					c.T.Errorf("want every write to succeed in the end, got %v", err)
				}
				time.Sleep(500 * time.Millisecond)
			}
		})
	}
	seen := &progress{}
	running.Go(func() {
		var next [3]int64
		for ctx.Err() == nil {
			fetches := reader.PollFetches(ctx)
			err := errors.Join(fetches.Err(), reader.CommitUncommittedOffsets(ctx))
			if err != nil && ctx.Err() == nil {
				c.T.Errorf("want the consumer to see no error, got %v", err)
			}
			for r := range fetches.RecordsAll() {
				if r.Offset != next[r.Partition] {
					c.T.Errorf("want offset %d of partition %d, got %d", next[r.Partition], r.Partition, r.Offset)
				}
				next[r.Partition] = r.Offset + 1
				seen.note(r.Partition)
			}
		}
	})
	return seen
}

// doctor returns the problems that `stele doctor` finds with one node as its bootstrap server.
func (c *cluster) doctor(through int) []rules.Problem {
	c.T.Helper()
	s, err := snapshot.Collect(c.T.Context(), c.NewClient(kgo.SeedBrokers(virtual.Address(through))), rules.Options{})
	c.Must(err)
	return s.Diagnose().Problems()
}

func TestApplicationsMakeProgressDuringACutAndDoctorNamesIt(t *testing.T) {
	for name, cut := range cuts {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				seen := c.runApplications(c.victim)
				time.Sleep(10 * time.Second)
				heal := cut.apply(c)
				time.Sleep(cutTime / 2)
				for _, node := range c.IDs {
					expectOneProblem(t, node, c.doctor(node), cut.ends(c))
				}
				time.Sleep(cutTime / 2)
				t.Logf("the longest pause during the cut was %v", seen.longestPause().Round(100*time.Millisecond))

				heal()
				c.Heal()
				time.Sleep(time.Minute) // the leaderships return
				if pause := seen.longestPause(); pause > maxPause {
					t.Errorf("a partition delivered no record for %v, want at most %v", pause, maxPause)
				}
			})
		})
	}
}

func expectOneProblem(t *testing.T, through int, problems []rules.Problem, ends []int) {
	t.Helper()
	var summaries []string
	for _, p := range problems {
		summaries = append(summaries, p.Check+": "+p.Summary)
	}
	isOneLink := len(problems) == 1 && (problems[0].Check == rules.BrokerIsolated || problems[0].Check == rules.LinkBroken)
	isUnnamed := func(node int) bool { return !strings.Contains(problems[0].Summary, strconv.Itoa(node)) }
	if !isOneLink || slices.ContainsFunc(ends, isUnnamed) {
		t.Errorf("doctor through node %d: want one problem that names the nodes %v, got %q", through, ends, summaries)
	}
}

// Kafka Streams deletes the records of its repartition topics twice a minute, and waits for all replicas on running brokers.
func TestADeletionThatWaitsForAReplicaOutOfSyncIsNoSlowRequest(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		partitions := []int32{c.ledBy(c.victim, "orders"), c.ledBy(c.bystander, "orders")}
		c.separate(simnet.Drop, c.victim, []int{c.bystander}, brokerPort)
		time.Sleep(time.Minute)
		// One end of the link is demoted. The other end keeps its partition, which the demoted broker cannot fetch.
		partition, leader := partitions[0], c.victim
		if c.leaderOf("orders", partition, c.controller) != leader {
			partition, leader = partitions[1], c.bystander
		}
		for range 4 {
			if err := c.connect(leader).deleteRecords(partition, 1); !errors.Is(err, kerr.RequestTimedOut) {
				t.Fatalf("want the deletion to wait for the replica that is cut off, got %v", err)
			}
		}
		for _, p := range c.doctor(leader) {
			for _, f := range append(p.Consequences, p.Finding) {
				if f.Check == rules.RequestsSlow || f.Check == rules.ReplicationSlow {
					t.Errorf("want no finding about slowness, got %q", f.Summary)
				}
			}
		}
	})
}

// The leader asks the coordinator whether the partition is part of the transaction.
func TestAWriteDoesNotWaitLongForACoordinatorAcrossABrokenLink(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		id, partition := c.nameAt(c.victim, kafka.TransactionTopic), c.ledBy(c.bystander, "orders")
		coordinator := c.connect(c.victim)
		p := coordinator.initProducer(&id)
		c.Must(coordinator.addPartition(p, partition))
		c.separate(simnet.Drop, c.victim, []int{c.bystander}, brokerPort)

		began := time.Now()
		err := c.connect(c.bystander).produce("orders", partition, -1, p, "unverified")
		expectRetry(t, "the write", nil, err)
		if took := time.Since(began); took > 5*time.Second {
			t.Errorf("the write has waited for %v, want an error before the coordinator moves, after 5 s", took)
		}
	})
}

func TestApplicationsMakeProgressDuringASequenceOfFaults(t *testing.T) {
	for name, faults := range map[string]func(*cluster){
		"a broker is cut off while another is still demoted for an earlier cut": func(c *cluster) {
			heal := c.separate(simnet.Drop, c.bystander, c.others(c.bystander), brokerPort)
			time.Sleep(10 * time.Second)
			heal()
			time.Sleep(10 * time.Second)
			c.separate(simnet.Drop, c.victim, c.others(c.victim), brokerPort)
		},
		"the end of a broken link that was not demoted loses its other link": func(c *cluster) {
			c.filter(simnet.Drop, []int{c.victim}, []int{c.bystander}, brokerPort)
			time.Sleep(20 * time.Second)
			c.separate(simnet.Drop, c.victim, c.others(c.victim), brokerPort)
		},
		"the links of a node fail for four seconds in every five": func(c *cluster) {
			for range 10 {
				heal := c.cutOff(c.victim)
				time.Sleep(4 * time.Second)
				heal()
				time.Sleep(time.Second)
			}
		},
		"the active controller receives nothing": func(c *cluster) {
			c.Network.Block(c.victim, c.controller)
			c.Network.Block(c.bystander, c.controller)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				seen := c.runApplications(c.victim)
				time.Sleep(5 * time.Second)
				faults(c)
				time.Sleep(70 * time.Second)
				pause := seen.longestPause()
				t.Logf("the longest pause was %v", pause.Round(100*time.Millisecond))
				if pause > maxPause {
					t.Errorf("a partition delivered no record for %v, want at most %v", pause, maxPause)
				}
			})
		})
	}
}

func TestANewProducerDoesNotWaitAtAnIsolatedNode(t *testing.T) {
	inCluster(t, func(t *testing.T, c *cluster) {
		c.cutOff(c.victim)
		time.Sleep(6 * time.Second)
		n, err := c.dial(c.victim, "kgo")
		c.Must(err)
		for range 2001 { // more than the producer IDs that the broker has in stock
			resp, err := send[*kmsg.InitProducerIDResponse](n, &kmsg.InitProducerIDRequest{Version: 4, ProducerID: -1, ProducerEpoch: -1})
			if err != nil {
				t.Fatalf("want a producer ID or an error code at once, got %v", err)
			}
			if resp.ErrorCode != 0 {
				expectRetry(t, "InitProducerId", nil, kerr.ErrorForCode(resp.ErrorCode))
				return
			}
		}
	})
}

func TestABrokenLinkIsStillNoticedAfterARestart(t *testing.T) {
	for name, rule := range map[string]simnet.Rule{"the firewall drops": simnet.Drop, "the firewall refuses": simnet.Reject} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(t *testing.T, c *cluster) {
				c.separate(rule, c.victim, []int{c.bystander}, brokerPort)
				c.Kill(c.victim)
				c.Must(c.Start(c.victim))
				time.Sleep(20 * time.Second)
				_, err := c.Admin.CreateTopic(t.Context(), 3, 3, nil, "new")
				c.Must(err)
				time.Sleep(time.Second)
				for partition := range int32(3) {
					leader := c.connect(c.leaderOf("new", partition, c.controller))
					if err := leader.produce("new", partition, -1, producer{}, "first"); err != nil {
						t.Errorf("want a write to partition %d not to wait for the broken link, got %v", partition, err)
					}
				}
			})
		})
	}
}
