package network

import (
	"encoding/binary"
	"io"
	"net"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
)

// Under 200 connections with large, incomplete or highly amplifying requests, memory stays within 128 MB above idle and
// another client is served throughout.
func TestMemoryStaysWithinItsBudget(t *testing.T) {
	// Not parallel, because it measures the whole process.
	var served atomic.Int32
	_, addr := start(t, Options{Handlers: []Handler{
		metadataHandler(okMetadata),
		produceHandler(func(r *Request) Response { served.Add(1); return okProduce(r) }),
	}})
	produce := kmsg.NewPtrProduceRequest()
	produce.Version, produce.Acks = 9, 1
	produce.Topics = []kmsg.ProduceRequestTopic{
		{Topic: "t", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: make([]byte, 4<<20)}}},
	}
	honest := frame(produce, 1)
	claim := append(binary.BigEndian.AppendUint32(nil, 100<<20), make([]byte, 8)...)
	binary.BigEndian.PutUint16(claim[6:], 9) // Produce 9
	claim = append(claim, make([]byte, 8<<10)...)
	flood := metadataRequest()
	flood.Version = 9
	flood.Topics = make([]kmsg.MetadataRequestTopic, 80_000)
	for i := range flood.Topics {
		flood.Topics[i].Topic = new("")
		flood.Topics[i].UnknownTags.Set(100, nil)
	}
	tagged := frame(flood, 1)
	flood = nil
	metadata := frame(metadataRequest(), 1)
	binary.BigEndian.PutUint32(metadata, 20<<20)

	runtime.GC()
	debug.FreeOSMemory()
	idle := heapInUse()
	// A real node also sets a memory limit. Garbage of earlier tests must not raise it.
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(idle + 110<<20))
	var most uint64
	stop := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(5 * time.Millisecond):
				most = max(most, uint64(heapInUse()))
			}
		}
	})
	slowest := time.Duration(0)
	watching.Go(func() {
		c := dialRaw(t, addr)
		_ = c.SetDeadline(time.Now().Add(60 * time.Second))
		for i := int32(0); ; i++ {
			select {
			case <-stop:
				return
			default:
			}
			begin := time.Now()
			c.send(frame(metadataRequest(), i))
			c.wantResponse(i)
			slowest = max(slowest, time.Since(begin))
		}
	})
	var clients sync.WaitGroup
	var answered atomic.Int32
	for i := range 200 {
		clients.Go(func() {
			nc, err := net.Dial("tcp", addr)
			if err != nil {
				t.Error(err)
				return
			}
			defer nc.Close()
			_ = nc.SetDeadline(time.Now().Add(60 * time.Second))
			switch {
			case i%20 == 1:
				_, _ = nc.Write(claim)
				_ = nc.(*net.TCPConn).CloseWrite()
				_, _ = io.Copy(io.Discard, nc)
			case i%20 == 2:
				_, _ = nc.Write(metadata)
				_, _ = io.Copy(io.Discard, nc)
			case i%20 == 3:
				_, _ = nc.Write(tagged)
				_ = nc.(*net.TCPConn).CloseWrite()
				if n, _ := io.Copy(io.Discard, nc); n == 0 {
					t.Error("a flood of tagged fields that fits was not answered")
				}
			default:
				if _, err := nc.Write(honest); err != nil {
					t.Error(err)
					return
				}
				if f, err := wire.ReadFrame(nc, 1<<20); err != nil {
					t.Error(err)
				} else {
					f.Release()
					answered.Add(1)
				}
			}
		})
	}
	clients.Wait()
	close(stop)
	watching.Wait()
	if answered.Load() != 170 || served.Load() != 170 {
		t.Errorf("%d honest requests were served and %d answered, of 170", served.Load(), answered.Load())
	}
	above := (int64(most) - idle) >> 20
	t.Logf("at most %d MB above idle; slowest answer to the other client %v", above, slowest)
	if above > 128 {
		t.Errorf("%d MB above idle", above)
	}
	if slowest > 5*time.Second {
		t.Errorf("another client waited %v", slowest)
	}
}

// heapInUse returns the heap bytes that the process has not released to the operating system.
func heapInUse() int64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapSys - m.HeapReleased)
}

// A request that is queued for memory is dropped when its client disconnects.
func TestDisconnectedClientsLeaveTheQueue(t *testing.T) {
	t.Parallel()
	s, addr := start(t, Options{Requests: RequestLimits{RequestMemory: 1 << 20}, Handlers: []Handler{produceHandler(okProduce)}})
	held := s.traffic.clients.receiving.Grant(loopback, 700<<10)
	exhaust(t, s.traffic.clients.receiving)
	large := produceRequest(1)
	large.Topics[0].Partitions[0].Records = make([]byte, 700<<10)
	c := dialRaw(t, addr)
	c.send(frame(large, 1)[:8<<10])
	waitFor(t, "the request to stand in line", func() bool { return held.Contended() })
	if err := c.Conn.(*net.TCPConn).SetLinger(0); err != nil {
		t.Fatal(err)
	}
	c.Close()
	waitFor(t, "the line to be empty", func() bool { return !held.Contended() && s.Connections() == 0 })
}
