package reference

import (
	"errors"
	"net"
	"os"
	"strconv"
	"sync"
)

// ports is the state of FreePort.
var ports struct {
	sync.Mutex
	tried int
	locks []net.Listener // referenced so that the garbage collector does not close them
}

// FreePort returns an unused TCP port on 127.0.0.1 that no other call returns, in any process, until this process exits.
// The port is below the ephemeral range, so an outgoing connection cannot take it while its node is down.
func FreePort() (int, error) {
	const first, count = 12000, 10000
	ports.Lock()
	defer ports.Unlock()
	for range count {
		ports.tried++
		port := first + 2*((os.Getpid()%count*997+ports.tried)%count)
		if lock, err := reservePort(port); err == nil {
			ports.locks = append(ports.locks, lock)
			return port, nil
		}
	}
	return 0, errors.New("no port is free")
}

// reservePort checks that an even port is unused, and listens on the next one as a lock. go test runs packages in
// parallel processes, and to them a port looks unused until its node starts and whenever it is down.
func reservePort(port int) (lock net.Listener, err error) {
	if lock, err = listen(port + 1); err != nil {
		return nil, err
	}
	probe, err := listen(port)
	if err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, probe.Close()
}

func listen(port int) (net.Listener, error) {
	return net.Listen("tcp", net.JoinHostPort("127.0.0.1", strconv.Itoa(port)))
}
