package embedded

import (
	"io"
	"net"
	"net/netip"
	"os"
	"syscall"
)

// port is a node's loopback port. It stays bound while the node is stopped, so that the system does not give it to
// another test in that time.
type port struct {
	addr string
	held io.Closer // the first listener, a reservation, or nil while the node has the port
}

func newPort() (*port, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	return &port{addr: l.Addr().String(), held: l}, nil
}

func (p *port) listen() (net.Listener, error) {
	if l, ok := p.held.(net.Listener); ok {
		p.held = nil
		return l, nil
	}
	if err := p.release(); err != nil {
		return nil, err
	}
	return net.Listen("tcp", p.addr)
}

// reserve binds the port without listening, so connections are refused as by a stopped broker. A failure is ignored:
// the port is then merely unprotected, and the next listen reports a conflict.
func (p *port) reserve() {
	if p.held != nil {
		return
	}
	syscall.ForkLock.RLock()
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err == nil {
		syscall.CloseOnExec(fd)
	}
	syscall.ForkLock.RUnlock()
	if err != nil {
		return
	}
	p.held = os.NewFile(uintptr(fd), p.addr)
	addr := netip.MustParseAddrPort(p.addr)
	_ = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1) // closed connections may linger
	_ = syscall.Bind(fd, &syscall.SockaddrInet4{Port: int(addr.Port()), Addr: addr.Addr().As4()})
}

func (p *port) release() error {
	held := p.held
	p.held = nil
	if held == nil {
		return nil
	}
	return held.Close()
}
