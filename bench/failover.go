//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// member is a combined broker and controller in a trio.
type member interface {
	Addr() string
	ControllerAddr() string
	Start(ctx context.Context) error
	Kill()
	Stop() error
	Pid() int
	Data() string
}

// trioSettings are the only non-default settings.
var trioSettings = []string{deleteSoon, "transaction.state.log.replication.factor=3", "transaction.state.log.min.isr=2"}

// trio is a three-node Stele or Kafka cluster.
type trio struct {
	kind    string
	members [3]member
	// tlsAddr is that of the first member. The members use their plaintext listeners among themselves.
	tlsAddr string
	dir     string
	client  *kgo.Client
	topics  int // topics created by withTopics
}

// steleMember implements member for Stele. Its settings are all that the node gets.
type steleMember struct{ stele }

func (m *steleMember) Addr() string                { return m.addr() }
func (m *steleMember) ControllerAddr() string      { return m.controllerAddr() }
func (m *steleMember) Pid() int                    { return m.pid() }
func (m *steleMember) Data() string                { return m.data() }
func (m *steleMember) Kill()                       { m.kill() }
func (m *steleMember) Start(context.Context) error { return m.serve(m.settings) }

// Stop has no time limit, and ignores the exit status.
func (m *steleMember) Stop() error {
	err := m.latest.Cmd.Process.Signal(syscall.SIGTERM)
	<-m.latest.Done
	return err
}

// reserve returns a member with its directory and ports.
func (c *trio) reserve(b *bench, id int) (member, error) {
	if c.kind != "stele" {
		return reference.Reserve(filepath.Join(c.dir, strconv.Itoa(id)))
	}
	m := &steleMember{stele{b: b, process: process{cpu: -1}}}
	return m, m.format()
}

// configure prepares the first start of a member. voters is the setting controller.quorum.voters.
func (c *trio) configure(ctx context.Context, m member, id int, voters string) error {
	port, err := harness.ReservePort()
	if err != nil {
		return err
	}
	tlsAddr := fmt.Sprint("127.0.0.1:", port)
	if id == 1 {
		c.tlsAddr = tlsAddr
	}
	keys, err := os.MkdirTemp(c.dir, "keys-")
	if err != nil {
		return err
	}
	listeners, err := listenerSettings(keys, m.Addr(), tlsAddr, m.ControllerAddr())
	if err != nil {
		return err
	}
	settings := slices.Concat([]string{fmt.Sprint("node.id=", id), voters}, trioSettings, listeners)
	if n, isKafka := m.(*reference.Node); isKafka {
		return n.Format(ctx, "c3RlbGUtYW5kLWthZmthQQ", settings...)
	}
	s := m.(*steleMember)
	s.settings = append(settings, "http.listen="+s.httpAddr(), "cluster.id=bench", noGracePeriod)
	return nil
}

// newTrio starts three nodes and waits until each sees three brokers.
func (b *bench) newTrio(kind string) (*trio, error) {
	dir, err := os.MkdirTemp(b.scratch, "trio-")
	if err != nil {
		return nil, err
	}
	c := &trio{kind: kind, dir: dir}
	var controllers []string
	for i := range c.members {
		m, err := c.reserve(b, i+1)
		if err != nil {
			return nil, err
		}
		c.members[i] = m
		controllers = append(controllers, m.ControllerAddr())
	}
	err = c.each(func(i int, m member) error { return c.configure(b.ctx, m, i+1, harness.Voters(controllers...)) })
	if err != nil {
		return nil, err
	}
	return c, c.start(b.ctx)
}

// start starts the members, connects c.client with some more options, and waits until the cluster is healthy. After an error,
// the cluster is stopped.
func (c *trio) start(ctx context.Context, options ...kgo.Opt) error {
	err := c.each(func(_ int, m member) error { return m.Start(ctx) })
	if err == nil {
		// Retry quickly so that client backoff does not distort the measurement.
		c.client, err = kgo.NewClient(append(options,
			kgo.SeedBrokers(c.members[0].Addr(), c.members[1].Addr(), c.members[2].Addr()),
			kgo.MetadataMinAge(20*time.Millisecond), kgo.RecordPartitioner(kgo.ManualPartitioner()),
			kgo.RetryBackoffFn(func(int) time.Duration { return 20 * time.Millisecond }),
			kgo.ProducerLinger(0), kgo.DisableIdempotentWrite(), kgo.UnknownTopicRetries(-1), kgo.DialTimeout(time.Second))...)
	}
	if err == nil {
		err = c.awaitHealthy(ctx)
	}
	if err != nil {
		c.stop()
	}
	return err
}

func (c *trio) each(do func(i int, m member) error) error { return harness.Each(c.members[:], do) }

func (c *trio) stop() {
	if c.client != nil {
		c.client.Close()
	}
	_ = c.each(func(_ int, m member) error { m.Kill(); return nil })
	os.RemoveAll(c.dir)
}

// awaitHealthy waits until all brokers are live, all voters have caught up and all replicas are in sync.
func (c *trio) awaitHealthy(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	err := harness.PollWithPause(limited, 50*time.Millisecond, func() error { return c.checkHealthy(limited) })
	if err != nil {
		return fmt.Errorf("three nodes of %s: %w", c.kind, err)
	}
	return nil
}

func (c *trio) checkHealthy(ctx context.Context) error {
	once, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	md, err := kadm.NewClient(c.client).Metadata(once)
	if err != nil {
		return err
	}
	behind := 3 - len(md.Brokers)
	md.Topics.EachPartition(func(p kadm.PartitionDetail) {
		if len(p.ISR) < len(p.Replicas) || p.Leader < 0 {
			behind++
		}
	})
	if behind > 0 {
		return fmt.Errorf("%d brokers or partitions are not ready", behind)
	}
	quorum, err := c.quorum(once)
	if err != nil {
		return err
	}
	for _, v := range quorum.CurrentVoters {
		if quorum.HighWatermark-v.LogEndOffset > 20 || v.LogEndOffset < 0 {
			return fmt.Errorf("voter %d is at %d of %d", v.ReplicaID, v.LogEndOffset, quorum.HighWatermark)
		}
	}
	return nil
}

func (c *trio) quorum(ctx context.Context) (*kmsg.DescribeQuorumResponseTopicPartition, error) {
	req := kmsg.NewPtrDescribeQuorumRequest()
	topic := kmsg.NewDescribeQuorumRequestTopic()
	topic.Topic = "__cluster_metadata"
	topic.Partitions = append(topic.Partitions, kmsg.NewDescribeQuorumRequestTopicPartition())
	req.Topics = append(req.Topics, topic)
	resp, err := req.RequestWith(ctx, c.client)
	if err != nil {
		return nil, err
	}
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 || resp.Topics[0].Partitions[0].LeaderID <= 0 {
		return nil, errors.New("no leader is known")
	}
	return &resp.Topics[0].Partitions[0], nil
}

// timeToCreate retries creating a topic and returns the time from since until it succeeds.
func (c *trio) timeToCreate(ctx context.Context, topic string, since time.Time) (time.Duration, error) {
	admin := kadm.NewClient(c.client)
	limited, cancel := context.WithDeadline(ctx, since.Add(90*time.Second))
	defer cancel()
	err := harness.PollWithPause(limited, 10*time.Millisecond, func() error {
		once, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		_, err := admin.CreateTopic(once, 1, 1, nil, topic)
		if err != nil && strings.Contains(err.Error(), "TOPIC_ALREADY_EXISTS") {
			return nil
		}
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("%s: topic creation failed: %w", c.kind, err)
	}
	return time.Since(since), nil
}

// controllerFailover measures the time from kill -9 of the active controller to the next topic creation.
func (b *bench) controllerFailover(_ []server, _ *row) ([]figure, error) {
	samples, err := b.trios(func(c *trio, round int) (map[string]float64, error) {
		quorum, err := c.quorum(b.ctx)
		if err != nil {
			return nil, err
		}
		victim := c.members[quorum.LeaderID-1]
		since := time.Now()
		victim.Kill()
		took, err := c.timeToCreate(b.ctx, fmt.Sprintf("after-%d", round), since)
		if err != nil {
			return nil, err
		}
		return map[string]float64{"failover": ms(took)}, errors.Join(victim.Start(b.ctx), c.awaitHealthy(b.ctx))
	})
	if err != nil {
		return nil, err
	}
	return []figure{makeFigure("failover", "ms", samples).atMost(1.0 / 3)}, nil
}

// failoverPartitions is the partition count in brokerDeath.
const failoverPartitions = 900

// brokerDeath measures the time from kill -9 of a broker, not the active controller, until every partition it led has
// acknowledged a write.
func (b *bench) brokerDeath(_ []server, _ *row) ([]figure, error) {
	samples, err := b.trios(func(c *trio, round int) (map[string]float64, error) {
		admin := kadm.NewClient(c.client)
		topic := fmt.Sprintf("led-%d", round)
		if _, err := admin.CreateTopic(b.ctx, failoverPartitions, 3, nil, topic); err != nil {
			return nil, err
		}
		if err := c.awaitHealthy(b.ctx); err != nil {
			return nil, err
		}
		quorum, err := c.quorum(b.ctx)
		if err != nil {
			return nil, err
		}
		dead := quorum.LeaderID%3 + 1
		records, err := c.ledBy(b.ctx, topic, dead)
		if err != nil {
			return nil, err
		}
		since := time.Now()
		c.members[dead-1].Kill()
		limited, cancel := context.WithTimeout(b.ctx, 90*time.Second)
		defer cancel()
		if err := c.client.ProduceSync(limited, records...).FirstErr(); err != nil {
			return nil, fmt.Errorf("%s: %w", c.kind, err)
		}
		took := time.Since(since)
		if err := errors.Join(c.members[dead-1].Start(b.ctx), c.awaitHealthy(b.ctx)); err != nil {
			return nil, err
		}
		_, err = admin.DeleteTopic(b.ctx, topic)
		return map[string]float64{"served": ms(took)}, err
	})
	if err != nil {
		return nil, err
	}
	return []figure{makeFigure("served", "ms", samples).atMost(1)}, nil
}

// ledBy returns one record per partition that broker leads. It waits for the topic's metadata.
func (c *trio) ledBy(ctx context.Context, topic string, broker int32) ([]*kgo.Record, error) {
	limited, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	var records []*kgo.Record
	what := fmt.Sprintf("three nodes of %s: broker %d leads its share of %s", c.kind, broker, topic)
	err := pollUntil(limited, what, 50*time.Millisecond, func() (bool, error) {
		md, err := kadm.NewClient(c.client).Metadata(limited, topic)
		if err != nil {
			return false, err
		}
		led := 0
		records = nil
		for _, p := range md.Topics[topic].Partitions {
			if p.Leader >= 0 && len(p.ISR) == 3 {
				led++
			}
			if p.Leader == broker {
				records = append(records, &kgo.Record{Topic: topic, Partition: p.Partition, Value: []byte("after")})
			}
		}
		return led == failoverPartitions && len(records) >= failoverPartitions/4, nil
	})
	return records, err
}

// startTrios starts the clusters unless they are running. All three-node rows share them.
func (b *bench) startTrios() error {
	if b.clusters != nil {
		return nil
	}
	os.Setenv("STELE_REFERENCE_SERVER_JVM", kafkaJVM)
	for _, s := range b.servers(-1) {
		c, err := b.newTrio(s.name())
		if err != nil {
			return err
		}
		b.clusters = append(b.clusters, c)
	}
	return nil
}

func (b *bench) stopTrios() {
	for _, c := range b.clusters {
		c.stop()
	}
	b.clusters = nil
}

// trios measures the clusters round by round; one idles while the other is measured.
func (b *bench) trios(measure func(c *trio, round int) (map[string]float64, error)) ([]sample, error) {
	if err := b.startTrios(); err != nil {
		return nil, err
	}
	var samples []sample
	for round := range b.rounds {
		s := sample{}
		for i := range b.clusters {
			c := b.clusters[(i+round)%len(b.clusters)]
			values, err := measure(c, round)
			if err != nil {
				return nil, err
			}
			s[c.kind] = values
			fmt.Fprintf(os.Stderr, "round %d: %s: %v\n", round+1, c.kind, values)
		}
		samples = append(samples, s)
	}
	return samples, nil
}
