//go:build linux

package replay

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// serveFiles is the sendfile baseline for cached fetches. It prints its address and sends the files in Dir repeatedly
// until the first client disconnects.
func serveFiles(j *Job, out io.Writer) (*Result, error) {
	names, err := fileNames(j.Dir)
	if err != nil {
		return nil, err
	}
	nc, err := acceptOne(out)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	f, err := nc.(*net.TCPConn).File()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	socket := int(f.Fd()) // also switches it to blocking mode
	runtime.LockOSThread()
	r := &Result{}
	for {
		sent := int64(0)
		for _, name := range names {
			n, err := sendWhole(socket, name)
			sent += n
			if errors.Is(err, unix.EPIPE) || errors.Is(err, unix.ECONNRESET) {
				return r, nil
			}
			if err != nil {
				return nil, err
			}
		}
		if sent == 0 {
			return nil, fmt.Errorf("no bytes in the files of %s", j.Dir)
		}
		r.Bytes += sent
	}
}

func sendWhole(socket int, name string) (sent int64, err error) {
	f, err := os.Open(name)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	for {
		n, err := unix.Sendfile(socket, int(f.Fd()), &sent, fetchPartitionMax)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if n == 0 || err != nil {
			return sent, err
		}
	}
}

// discard reads and drops data for j.Seconds.
func discard(j *Job) (*Result, error) {
	nc, err := net.Dial("tcp", j.Addr)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	in, err := newStream(nc)
	if err != nil {
		return nil, err
	}
	clock, err := startClock(j.PID)
	if err != nil {
		return nil, err
	}
	for deadline := clock.start.Add(time.Duration(j.Seconds * float64(time.Second))); time.Now().Before(deadline); {
		in.skip(maxDrop)
		if in.err != nil {
			return nil, in.err
		}
	}
	r := &Result{Bytes: in.read}
	return r, clock.stop(r)
}
