//go:build chaos

package chaos

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
)

const (
	idleMost  = 64 << 20  // RSS limit of an idle node; about four fifths of its RSS are pages of the binary
	aboveIdle = 128 << 20 // RSS growth allowed under bad input
)

// TestMemoryUnderBadInput: a 2 GiB frame size, 40-byte requests with 2^31 elements, and a valid 20 MB body that decodes
// to hundreds of MB are rejected or throttled. RSS grows by at most 128 MB and other clients are unaffected.
func TestMemoryUnderBadInput(t *testing.T) {
	n := newNode(t)
	n.start()
	n.mustAck("probe", "probe-1")
	time.Sleep(2 * time.Second)
	idle, err := probe.RSS(n.Pid())
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("idle: %d MB", idle>>20)
	if idle > idleMost {
		t.Errorf("%d MB resident when idle, want at most %d", idle>>20, idleMost>>20)
	}
	topics, offsets, half := manyTopics(20<<20), manyOffsets(20<<20), halfProduce(20<<20)
	fewerTopics, fewerOffsets := manyTopics(1<<20), manyOffsets(200<<10)
	cut := append(hugeFrame(), make([]byte, 1<<20)...)
	attacks := []struct {
		name  string
		conns int
		send  func(i int) error
	}{
		{"headers that claim 2 GiB", 50, func(i int) error { return n.sendRaw(hugeFrame()) }},
		{"2 GiB claimed, a MB sent", 50, func(i int) error { return n.sendRaw(cut) }},
		{"40 bytes that claim 2^31 items", 50, func(i int) error { return n.sendRaw(hugeCounts(i)...) }},
		{"20 MB Metadata", 4, func(i int) error { return n.sendRaw(topics) }},
		{"20 MB OffsetCommit", 4, func(i int) error { return n.sendRaw(offsets) }},
		{"1 MB Metadata", 50, func(i int) error { return n.sendRaw(fewerTopics) }},
		{"200 KB OffsetCommit", 100, func(i int) error { return n.sendRaw(fewerOffsets) }},
		{"half a 20 MB Produce, held open", 50, func(i int) error { return n.sendRaw(half) }},
	}
	for _, attack := range attacks {
		// A new process, because the previous attack's requests are still queued after their clients have left.
		n.Kill()
		n.start()
		n.mustAck("probe", "probe-1")
		t.Run(attack.name, func(t *testing.T) {
			if err := probe.ResetPeak(n.Pid()); err != nil {
				t.Fatal(err)
			}
			by := startBystander(n)
			var wg sync.WaitGroup
			for i := range attack.conns {
				wg.Go(func() {
					if err := attack.send(i); err != nil {
						t.Errorf("connection %d: %v", i, err)
					}
				})
			}
			wg.Wait()
			served, worst, err := by.stop()
			n.mustRun()
			peak, peakErr := probe.PeakRSS(n.Pid())
			if peakErr != nil {
				t.Fatal(peakErr)
			}
			t.Logf("peak %d MB above idle; a bystander wrote and read %d times, the slowest took %v", (peak-idle)>>20,
				served, worst.Round(time.Millisecond))
			if peak-idle > aboveIdle {
				t.Errorf("%d MB above idle, want at most %d", (peak-idle)>>20, aboveIdle>>20)
			}
			if err != nil || served < 5 || worst > 3*time.Second {
				t.Errorf("a bystander was harmed: %d writes, slowest %v, %v\n%s", served, worst, err, n.log())
			}
		})
	}
}

// sendRaw sends frames on a new connection and waits briefly for a response or EOF.
func (n *node) sendRaw(frames ...[]byte) error {
	conn, err := net.Dial("tcp", n.addr())
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(2 * time.Second)); err != nil {
		return err
	}
	for _, f := range frames {
		if _, err := conn.Write(f); err != nil {
			return nil // the broker closed the connection
		}
	}
	_, err = io.Copy(io.Discard, conn)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return nil
	}
	return err
}

func hugeFrame() []byte { return binary.BigEndian.AppendUint32(nil, 0x7fffffff) }

// header returns a request header of version 1 or 2.
func header(key, version int16, flexible bool) []byte {
	b := binary.BigEndian.AppendUint16(nil, uint16(key))
	b = binary.BigEndian.AppendUint16(b, uint16(version))
	b = append(b, 0, 0, 0, 1, 0xff, 0xff)
	if flexible {
		b = append(b, 0)
	}
	return b
}

func framed(b []byte) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...)
}

// hugeCounts returns 40-byte requests for every API in which every possible length field is at its maximum.
func hugeCounts(i int) (frames [][]byte) {
	key := int16(i)
	req := kmsg.RequestForKey(key)
	if req == nil {
		return nil
	}
	for _, version := range []int16{0, req.MaxVersion() / 2, req.MaxVersion()} {
		req.SetVersion(version)
		b := header(key, version, req.IsFlexible())
		for len(b) < 40 {
			if req.IsFlexible() {
				b = append(b, 0xff, 0xff, 0xff, 0xff, 0x07)
			} else {
				b = append(b, 0x7f, 0xff, 0xff, 0xff)
			}
		}
		frames = append(frames, framed(b[:40]))
	}
	return frames
}

// manyTopics returns a Metadata request of about size bytes that names as many topics as fit.
func manyTopics(size int) []byte {
	count := size / 3
	b := header(3, 1, false)
	b = binary.BigEndian.AppendUint32(b, uint32(count))
	for range count {
		b = append(b, 0, 1, 'x')
	}
	return framed(b)
}

// manyOffsets returns an OffsetCommit request of about size bytes with as many topics as fit, each without partitions.
func manyOffsets(size int) []byte {
	count := size / 3
	b := header(8, 8, true)
	b = append(b, 2, 'g', 0, 0, 0, 0, 1, 0)
	b = binary.AppendUvarint(b, uint64(count)+1)
	for range count {
		b = append(b, 1, 1, 0)
	}
	return framed(append(b, 0))
}

// halfProduce returns the first half of a Produce request.
func halfProduce(size int) []byte {
	b := header(0, 3, false)
	b = append(b, 0xff, 0xff, 0xff, 0xff, 0, 0, 0x10, 0)
	f := framed(append(b, make([]byte, size)...))
	return f[:len(f)/2]
}

// bystander is a well-behaved client that produces and consumes continuously.
type bystander struct {
	cancel context.CancelFunc
	done   chan struct{}
	count  atomic.Int64
	worst  time.Duration
	all    []time.Duration // round-trip latencies
	err    error
}

// pace summarizes a bystander's latencies.
type pace struct {
	served   int
	p50, p99 time.Duration
	worst    time.Duration
}

func (p pace) String() string {
	return fmt.Sprintf("%d times, p50 %v, p99 %v, worst %v", p.served, p.p50.Round(10*time.Microsecond),
		p.p99.Round(10*time.Microsecond), p.worst.Round(10*time.Microsecond))
}

// mustStop stops the bystander and fails the test if it was not served.
func (by *bystander) mustStop(t *testing.T) pace {
	t.Helper()
	served, worst, err := by.stop()
	if err != nil || served < 5 {
		t.Fatalf("a bystander was harmed: %d writes, slowest %v, %v", served, worst, err)
	}
	slices.Sort(by.all)
	return pace{served, by.all[len(by.all)/2], by.all[len(by.all)*99/100], worst}
}

func startBystander(n *node) *bystander {
	ctx, cancel := context.WithCancel(context.Background())
	by := &bystander{cancel: cancel, done: make(chan struct{})}
	producer := n.client(kgo.DefaultProduceTopic("probe"))
	end, err := lastOffset(n)
	consumer := n.client(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"probe": {0: kgo.NewOffset().At(end)}}),
		kgo.FetchMaxWait(time.Second))
	go func() {
		defer close(by.done)
		defer producer.Close()
		defer consumer.Close()
		by.err = err
		for ctx.Err() == nil && by.err == nil {
			start := time.Now()
			by.err = by.once(ctx, producer, consumer)
			took := time.Since(start)
			by.worst, by.all = max(by.worst, took), append(by.all, took)
			by.count.Add(1)
		}
	}()
	return by
}

func lastOffset(n *node) (int64, error) {
	c, err := probe.Dial(n.addr(), 10*time.Second)
	if err != nil {
		return -1, err
	}
	defer c.Close()
	offset, err := c.Produce("probe", 0, []byte("bystander"), nil)
	return offset + 1, err
}

func (by *bystander) once(ctx context.Context, producer, consumer *kgo.Client) error {
	limit, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
	defer cancel()
	r, err := producer.ProduceSync(limit, kgo.StringRecord("still here")).First()
	if err != nil {
		return fmt.Errorf("write: %w", err)
	}
	for {
		fetches := consumer.PollFetches(limit)
		if err := fetches.Err0(); err != nil {
			return fmt.Errorf("read: %w", err)
		}
		for _, got := range fetches.Records() {
			if got.Offset == r.Offset {
				return nil
			}
		}
	}
}

func (by *bystander) stop() (int, time.Duration, error) {
	_ = harness.PollFor(5*time.Second, 10*time.Millisecond, func() error { // the count is returned in any case
		return harness.Expect(by.count.Load() >= 5, "the bystander has too few responses")
	})
	by.cancel()
	<-by.done
	return int(by.count.Load()), by.worst, by.err
}
