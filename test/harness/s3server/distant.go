package s3server

import (
	"bytes"
	"context"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Distant is a proxy that delays each request to a Server, as a cloud's object store does. It forwards TCP connections, because
// an HTTP proxy would use as much CPU time as the server, which a benchmark on the same machine would notice.
type Distant struct {
	// Endpoint is the URL of the proxy.
	Endpoint string

	delay           time.Duration
	requests, bytes atomic.Int64
	stop            context.CancelFunc
	running         sync.WaitGroup
}

// StartDistant starts a proxy on a free port of the loopback interface. The caller must Stop it.
func (s *Server) StartDistant(delay time.Duration) (*Distant, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	context.AfterFunc(ctx, func() { listener.Close() })
	d := &Distant{Endpoint: "http://" + listener.Addr().String(), delay: delay, stop: stop}
	d.running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			d.running.Go(func() { d.forward(ctx, client, strings.TrimPrefix(s.Direct, "http://")) })
		}
	})
	return d, nil
}

// Stop closes all connections, and returns the number of requests and of bytes in their responses. It may be called again.
func (d *Distant) Stop() (requests, bytes int64) {
	d.stop()
	d.running.Wait()
	return d.requests.Load(), d.bytes.Load()
}

func (d *Distant) forward(ctx context.Context, client net.Conn, backend string) {
	defer client.Close()
	server, err := net.Dial("tcp", backend)
	if err != nil {
		return
	}
	defer server.Close()
	defer context.AfterFunc(ctx, func() { client.Close() })()
	d.running.Go(func() {
		defer client.Close()
		copied, _ := io.Copy(client, server) // the client notices a failure
		d.bytes.Add(copied)
	})
	buffer := make([]byte, 32<<10)
	for {
		n, err := client.Read(buffer)
		if err != nil {
			return
		}
		if beginsRequest(buffer[:n]) {
			d.requests.Add(1)
			<-time.After(d.delay)
		}
		if _, err := server.Write(buffer[:n]); err != nil {
			return
		}
	}
}

// beginsRequest reports whether the result of one read starts with a request line. A client sends a request only after the
// response to the previous request, so no request begins in the middle of a read.
func beginsRequest(data []byte) bool {
	method, _, hasPath := bytes.Cut(data[:min(len(data), len("DELETE /"))], []byte(" /"))
	return hasPath && slices.Contains([]string{"GET", "HEAD", "PUT", "POST", "DELETE"}, string(method))
}
