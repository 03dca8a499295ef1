//go:build chaos

package chaos

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/internal/protocol/record"
)

// maxBystanderP99 bounds a well-behaved client's p99 produce-to-consume latency. It is generous because the client
// shares CPUs with the attack.
const maxBystanderP99 = 3 * time.Second

// An attack is an operation that many clients repeat concurrently.
type attack struct {
	name  string
	conns int
	for_  time.Duration
	// once performs the operation. Each call gets a unique number.
	once func(n *node, turn int64) error
	// most is the allowed RSS growth in bytes.
	most  int64
	times int64 // maximum number of calls; 0 is unlimited
}

// TestFloods: client-created state is bounded, and other clients are served during a flood.
func TestFloods(t *testing.T) {
	n := newNode(t, "num.partitions=1", "producer.id.max.count=50000",
		"max.incremental.fetch.session.cache.bytes=16777216")
	n.start()
	n.mustAck("probe", "probe-1")
	n.createTopic("wide", 50)
	for _, a := range []attack{
		{"fetch sessions", 20, 4 * time.Second, floodSession, aboveIdle, 0},
		{"producer ids", 4, 6 * time.Second, floodProducers, aboveIdle, 0},
		{"topics by Metadata", 8, 4 * time.Second, floodTopics, aboveIdle, 1200}, // created topics keep using memory
	} {
		t.Run(a.name, func(t *testing.T) {
			before := n.settled(500 * time.Millisecond)
			if err := probe.ResetPeak(n.Pid()); err != nil {
				t.Fatal(err)
			}
			by := startBystander(n)
			var done atomic.Int64
			var first atomic.Value
			var wg sync.WaitGroup
			end := time.Now().Add(a.for_)
			for range a.conns {
				wg.Go(func() {
					for time.Now().Before(end) && (a.times == 0 || done.Load() < a.times) {
						if err := a.once(n, done.Add(1)); err != nil {
							first.CompareAndSwap(nil, err.Error())
						}
					}
				})
			}
			wg.Wait()
			served := by.mustStop(t)
			n.mustRun()
			peak, err := probe.PeakRSS(n.Pid())
			if err != nil {
				t.Fatal(err)
			}
			t.Logf("%d times: peak %d MB, %d above before; bystander %v; first trouble: %v", done.Load(), peak>>20,
				(peak-before)>>20, served, first.Load())
			if peak-before > a.most {
				t.Errorf("%d MB above before, want at most %d", (peak-before)>>20, a.most>>20)
			}
			if served.p99 > maxBystanderP99 {
				t.Errorf("a bystander was harmed: %v\n%s", served, n.log())
			}
		})
	}
}

func (n *node) createTopic(topic string, partitions int32) {
	n.t.Helper()
	c := kadm.NewClient(n.client())
	if _, err := c.CreateTopic(n.t.Context(), partitions, 1, nil, topic); err != nil {
		n.t.Fatal(err)
	}
}

// fill writes count records of size random bytes.
func (n *node) fill(topic string, count, size int) {
	n.t.Helper()
	c := n.client(kgo.DefaultProduceTopic(topic), kgo.ProducerBatchCompression(kgo.NoCompression()))
	value := make([]byte, size)
	for i := range value {
		value[i] = byte(rand.Uint32())
	}
	for range count {
		if err := c.ProduceSync(n.t.Context(), &kgo.Record{Value: value}).FirstErr(); err != nil {
			n.t.Fatal(err)
		}
	}
}

// request sends req on a new connection and returns the response.
func (n *node) request(req kmsg.Request) (kmsg.Response, error) {
	c, err := probe.Dial(n.addr(), 10*time.Second)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Request(req)
}

func (n *node) send(frame []byte) (net.Conn, error) {
	c, err := net.Dial("tcp", n.addr())
	if err != nil {
		return nil, err
	}
	if _, err := c.Write(frame); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

func frameOf(req kmsg.Request) []byte {
	return framed(req.AppendTo(header(req.Key(), req.GetVersion(), req.IsFlexible())))
}

// floodSession begins a fetch session with a thousand partitions and leaves it behind.
func floodSession(n *node, turn int64) error {
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.MaxWaitMillis, req.MinBytes, req.MaxBytes = 12, 0, 0, 1
	for i := range 20 {
		topic := kmsg.FetchRequestTopic{Topic: fmt.Sprintf("session-%d-%d", turn, i)}
		for p := range int32(50) {
			part := kmsg.NewFetchRequestTopicPartition()
			part.Partition = p
			topic.Partitions = append(topic.Partitions, part)
		}
		req.Topics = append(req.Topics, topic)
	}
	_, err := n.request(req)
	return err
}

// floodProducers produces with fifty new producer IDs at a time.
func floodProducers(n *node, turn int64) error {
	c, err := probe.Dial(n.addr(), 10*time.Second)
	if err != nil {
		return err
	}
	defer c.Close()
	for round := range int64(100) {
		req := kmsg.NewPtrProduceRequest()
		req.Version, req.Acks, req.TimeoutMillis = 9, 1, 10_000
		topic := kmsg.ProduceRequestTopic{Topic: "wide"}
		for i := range int32(50) {
			b := record.NewBuilder(record.BuilderOptions{
				Producer: &record.Producer{ID: 1<<40 + turn<<20 + round<<8 + int64(i)},
			})
			if err := b.Append(time.Now().UnixMilli(), nil, []byte("x"), nil); err != nil {
				return err
			}
			topic.Partitions = append(topic.Partitions,
				kmsg.ProduceRequestTopicPartition{Partition: i, Records: b.Bytes()})
		}
		req.Topics = append(req.Topics, topic)
		resp, err := c.Request(req)
		if err != nil {
			return err
		}
		if code := resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode; code != 0 &&
			code != kerr.ThrottlingQuotaExceeded.Code {
			return fmt.Errorf("error code %d", code)
		}
	}
	return nil
}

// floodTopics auto-creates ten topics with a Metadata request.
func floodTopics(n *node, turn int64) error {
	req := kmsg.NewPtrMetadataRequest()
	req.Version, req.AllowAutoTopicCreation = 7, true
	for i := range 10 {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{
			Topic: new(fmt.Sprintf("made-%d-%d", turn, i)),
		})
	}
	_, err := n.request(req)
	return err
}
