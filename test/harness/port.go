package harness

import (
	"errors"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"
)

// ReservePort returns portCount ports from firstPort on. The same number of ports after them serve as locks.
const firstPort, portCount = 12000, 10000

// ports is the state of ReservePort.
var ports struct {
	sync.Mutex
	tried int
	locks []net.Listener // referenced so that the garbage collector does not close them
}

// ReservePort returns an unused TCP port on 127.0.0.1 that no other call returns, in any process, until this process
// exits. The port is below the ephemeral range, so an outgoing connection cannot take it while its node is down.
// Successive calls return consecutive ports if those are free.
func ReservePort() (int, error) {
	ports.Lock()
	defer ports.Unlock()
	for range portCount {
		ports.tried++
		port := firstPort + (os.Getpid()%portCount*997+ports.tried)%portCount
		if lock, err := lockPort(port); err == nil {
			ports.locks = append(ports.locks, lock)
			return port, nil
		}
	}
	return 0, errors.New("no port is free")
}

// lockPort checks that a port is unused, and listens on its lock port. go test runs packages in parallel
// processes, and to them a port looks unused until its node starts and whenever it is down.
func lockPort(port int) (lock net.Listener, err error) {
	if lock, err = listen(port + portCount); err != nil {
		return nil, err
	}
	if inUse(port) {
		return nil, errors.Join(syscall.EADDRINUSE, lock.Close())
	}
	return lock, nil
}

// inUse reports whether something listens on a port. It must not listen itself to find out: a child process that is
// forked meanwhile keeps the socket open until it calls exec, and the port's owner then cannot bind it.
func inUse(port int) bool {
	nc, err := net.DialTimeout("tcp", loopback(port), time.Second)
	if err == nil {
		nc.Close()
	}
	return !errors.Is(err, syscall.ECONNREFUSED)
}

func listen(port int) (net.Listener, error) { return net.Listen("tcp", loopback(port)) }

func loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
