//go:build chaos

package chaos

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"regexp"
	"sync"
	"testing"
	"time"
)

// network is what lies between the nodes of a cluster and their clients: each listener is known to the others by a proxy,
// which knows by the client id who has opened a connection. A link may be cut, each way for itself: what is sent
// is held back, as by a network that loses every packet, and comes when the link is whole again. Party 0 is everybody else.
type network struct {
	mu      sync.Mutex
	changed chan struct{} // closed and replaced when a cut changes
	cut     map[[2]int]bool
}

func newNetwork() *network {
	return &network{changed: make(chan struct{}), cut: map[[2]int]bool{}}
}

func (w *network) change(alter func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	alter()
	close(w.changed)
	w.changed = make(chan struct{})
}

// sever cuts what is sent from one party to another.
func (w *network) sever(from, to int) { w.change(func() { w.cut[[2]int{from, to}] = true }) }

// isolate cuts a party off from all others, both ways.
func (w *network) isolate(party, parties int) {
	for other := range parties + 1 {
		if other != party {
			w.sever(party, other)
			w.sever(other, party)
		}
	}
}

func (w *network) heal() { w.change(func() { clear(w.cut) }) }

// open waits until what from sends reaches to, or ctx ends.
func (w *network) open(ctx context.Context, from, to int) bool {
	for {
		w.mu.Lock()
		cut, changed := w.cut[[2]int{from, to}], w.changed
		w.mu.Unlock()
		if !cut {
			return ctx.Err() == nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// nodeClientID matches the client ids with which nodes speak to each other.
var nodeClientID = regexp.MustCompile(`(?:broker|controller)-([1-9])`)

// owner waits for the first request on a connection, and tells by its client id which party has opened it.
func owner(requests *bufio.Reader) (int, error) {
	const idAt = 14 // after size, key, version, correlation id and the length of the id
	head, err := requests.Peek(idAt)
	if err != nil {
		return 0, err
	}
	head, err = requests.Peek(idAt + max(0, int(int16(binary.BigEndian.Uint16(head[idAt-2:])))))
	if m := nodeClientID.FindSubmatch(head[idAt:]); m != nil {
		return int(m[1][0] - '0'), nil
	}
	return 0, err
}

// proxy is one listener of a party as others see it.
type proxy struct {
	network *network
	party   int
	port    int
	backend string

	mu       sync.Mutex
	listener net.Listener
	cancel   context.CancelFunc
	wg       sync.WaitGroup
}

func (w *network) newProxy(t *testing.T, party int, backend string) *proxy {
	p := &proxy{network: w, party: party, port: freePort(t), backend: backend}
	t.Cleanup(p.down)
	return p
}

func (p *proxy) addr() string { return fmt.Sprintf("127.0.0.1:%d", p.port) }

// up lets connections in, as the party's process is there.
func (p *proxy) up() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	l, err := net.Listen("tcp", p.addr())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	p.listener, p.cancel = l, cancel
	p.wg.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			p.wg.Go(func() { p.carry(ctx, conn) })
		}
	})
	return nil
}

// down refuses connections and ends those there are, as the party's process is gone.
func (p *proxy) down() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.listener == nil {
		return
	}
	p.listener.Close()
	p.cancel()
	p.wg.Wait()
	p.listener = nil
}

func (p *proxy) carry(ctx context.Context, near net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer near.Close()
	context.AfterFunc(ctx, func() { near.Close() })
	requests := bufio.NewReader(near)
	from, err := owner(requests)
	if err != nil || !p.network.open(ctx, from, p.party) {
		return
	}
	far, err := (&net.Dialer{Timeout: 5 * time.Second}).DialContext(ctx, "tcp", p.backend)
	if err != nil {
		return
	}
	defer far.Close()
	var both sync.WaitGroup
	pump := func(to io.Writer, of io.Reader, sender, receiver int) {
		defer cancel()
		buf := make([]byte, 64<<10)
		for {
			n, err := of.Read(buf)
			if !p.network.open(ctx, sender, receiver) { // a cut holds back the end of a connection too
				return
			}
			if _, werr := to.Write(buf[:n]); err != nil || werr != nil {
				return
			}
		}
	}
	both.Go(func() { pump(far, requests, from, p.party) })
	both.Go(func() { pump(near, far, p.party, from) })
	<-ctx.Done()
	far.Close()
	both.Wait()
}
