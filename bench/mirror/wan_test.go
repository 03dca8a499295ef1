package mirror

import (
	"context"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
)

// The network between the two sites. A proxy stands in for it, because netem needs root and a kernel module.
const (
	roundTrip = 50 * time.Millisecond
	// windowBytes is what one connection may have in flight: Linux's default limit in net.ipv4.tcp_wmem. It allows 84 MB/s.
	windowBytes = 4 << 20
	chunkBytes  = 64 << 10
)

// wanProxy returns an address whose connections lead to target, with the round trip and the window of the network. It
// has no packet loss and no slow start.
func wanProxy(b *testing.B, target string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(b, err)
	var running sync.WaitGroup
	b.Cleanup(running.Wait)
	context.AfterFunc(b.Context(), func() { listener.Close() })
	running.Go(func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { relay(b.Context(), near, target) })
		}
	})
	return listener.Addr().String()
}

func relay(ctx context.Context, near net.Conn, target string) {
	var directions sync.WaitGroup
	defer directions.Wait()
	defer near.Close()
	chans.Sleep(ctx, roundTrip) // TCP's handshake
	far, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer far.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for from, to := range map[net.Conn]net.Conn{near: far, far: near} {
		inFlight, window := make(chan chunk, windowBytes/chunkBytes), make(chan chunk, windowBytes/chunkBytes)
		for range cap(window) {
			window <- chunk{}
		}
		directions.Go(func() { send(ctx, from, window, inFlight) })
		directions.Go(func() {
			deliver(ctx, inFlight, to, window)
			cancel()
		})
	}
	<-ctx.Done()
}

// chunk is data on its way to the receiver, or a free part of the window on its way back.
type chunk struct {
	data      []byte
	arrivesAt time.Time
}

func send(ctx context.Context, from io.Reader, window <-chan chunk, inFlight chan<- chunk) {
	defer close(inFlight)
	for free := range window {
		chans.Sleep(ctx, time.Until(free.arrivesAt))
		if free.data == nil {
			free.data = make([]byte, chunkBytes)
		}
		n, err := from.Read(free.data[:chunkBytes])
		if err != nil {
			return
		}
		inFlight <- chunk{free.data[:n], time.Now().Add(roundTrip / 2)}
	}
}

func deliver(ctx context.Context, inFlight <-chan chunk, to io.Writer, window chan<- chunk) {
	defer close(window)
	for c := range inFlight {
		chans.Sleep(ctx, time.Until(c.arrivesAt))
		if _, err := to.Write(c.data); err != nil {
			return
		}
		window <- chunk{c.data, time.Now().Add(roundTrip / 2)}
	}
}

// plainStreamRate returns the MB/s of one connection through a wanProxy that only carries bytes.
func plainStreamRate(b *testing.B) float64 {
	const measuredBytes = 500 << 20
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(b, err)
	defer listener.Close()
	receiver, err := net.Dial("tcp", wanProxy(b, listener.Addr().String()))
	check(b, err)
	defer receiver.Close()
	sender, err := listener.Accept()
	check(b, err)
	var sending sync.WaitGroup
	defer sending.Wait()
	defer sender.Close()
	sending.Go(func() {
		data := make([]byte, windowBytes)
		for {
			if _, err := sender.Write(data); err != nil {
				return
			}
		}
	})
	buffer := make([]byte, windowBytes)
	_, err = io.ReadFull(receiver, buffer)
	check(b, err)
	began := time.Now()
	for range measuredBytes / windowBytes {
		_, err = io.ReadFull(receiver, buffer)
		check(b, err)
	}
	return measuredBytes / 1e6 / time.Since(began).Seconds()
}
