//go:build linux

package replay

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
)

// storeChunk is the size of a Store job's reads and writes. It fits into a core's cache and is a multiple of the page
// size.
const storeChunk = 256 << 10

// store is the floor of the produce rows: the work that no broker can avoid. It prints its address, accepts one
// connection, and checksums the bytes it receives, appends them to files in turn and forwards them to the peers by
// sendfile. It closes the connection when the peers have stored everything.
func store(j *Job, out io.Writer) (*Result, error) {
	files := make([]*os.File, j.Partitions)
	for i := range files {
		f, err := os.Create(filepath.Join(j.Dir, strconv.Itoa(i)))
		if err != nil {
			return nil, err
		}
		defer f.Close()
		files[i] = f
	}
	peers := make([]*net.TCPConn, len(j.Peers))
	for i, addr := range j.Peers {
		nc, err := net.Dial("tcp", addr)
		if err != nil {
			return nil, err
		}
		defer nc.Close()
		peers[i] = nc.(*net.TCPConn)
	}
	nc, err := acceptOne(out)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	clock, err := startClock(0)
	if err != nil {
		return nil, err
	}
	r, buf, castagnoli := &Result{}, make([]byte, storeChunk), crc32.MakeTable(crc32.Castagnoli)
	for i := 0; ; i++ {
		if _, err := io.ReadFull(nc, buf); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return nil, err
		}
		crc32.Checksum(buf, castagnoli)
		if err := appendAndForward(files[i%len(files)], buf, peers); err != nil {
			return nil, err
		}
		r.Bytes += storeChunk
	}
	for _, peer := range peers {
		if err := finishStream(peer); err != nil {
			return nil, err
		}
	}
	return r, clock.stop(r)
}

func appendAndForward(f *os.File, chunk []byte, peers []*net.TCPConn) error {
	if _, err := f.Write(chunk); err != nil {
		return err
	}
	for _, peer := range peers {
		if _, err := f.Seek(-int64(len(chunk)), io.SeekEnd); err != nil {
			return err
		}
		if _, err := peer.ReadFrom(f); err != nil {
			return err
		}
	}
	return nil
}

// finishStream ends the stream to a Store job and waits until the job has stored it.
func finishStream(nc *net.TCPConn) error {
	if err := nc.CloseWrite(); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, nc)
	return err
}

// Feed sends size bytes, rounded up to 256 KiB, to the Store job at addr and waits until they are stored.
func Feed(addr string, size int64) error {
	nc, err := net.Dial("tcp", addr)
	if err != nil {
		return err
	}
	defer nc.Close()
	for chunk := make([]byte, storeChunk); size > 0; size -= storeChunk {
		if _, err := nc.Write(chunk); err != nil {
			return err
		}
	}
	return finishStream(nc.(*net.TCPConn))
}

// acceptOne listens on loopback, prints the address as one line and returns the first connection.
func acceptOne(out io.Writer) (net.Conn, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer l.Close()
	fmt.Fprintln(out, l.Addr())
	return l.Accept()
}
