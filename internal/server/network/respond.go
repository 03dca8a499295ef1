package network

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/wire"
)

// writeStep is the number of bytes written per write deadline, so a slow reader is served but a stalled one times out.
const writeStep = 256 << 10

// sendfileStep is the equivalent of writeStep for sendfile, which returns early when the socket buffer is full.
const sendfileStep = 1 << 20

// write sends r's response, if it has one. While the client reads, only r.sending is held.
func (c *conn) write(r *Request) error {
	if r.resp.release != nil {
		defer r.resp.release()
	}
	switch {
	case c.ctx.Err() != nil: // the handler was interrupted, and its error code would mislead the client
		return context.Cause(c.ctx)
	case r.resp.msg != nil:
		return c.writeMessage(r)
	case r.resp.segments != nil:
		return c.writeSegments(r)
	}
	return nil
}

func (c *conn) writeMessage(r *Request) error {
	size := r.resp.size
	if size == 0 {
		size = SizeOf(r.resp.msg)
	}
	if err := r.AwaitSending(size); err != nil {
		return err
	}
	c.collectBefore(size, r.sending)
	buf := wire.NewBuffer(int(size))
	defer buf.Release()
	frame, err := appendResponse(buf.B, r, r.resp.msg)
	if err != nil {
		return err
	}
	buf.B = frame
	r.resp.msg = nil
	r.ReleaseRequest()
	r.sending.Shrink(int64(cap(buf.B)))
	defer c.enforceRate(r.sending, &c.bytesWritten, len(buf.B))()
	return c.writeBytes(buf.B)
}

// writeSegments sends a frame for which the handler has reserved the memory.
func (c *conn) writeSegments(r *Request) error {
	frame := r.resp.segments
	defer frame.Release()
	r.ReleaseRequest()
	defer c.enforceRate(r.sending, &c.bytesWritten, frame.Total)()
	for _, s := range frame.List {
		var err error
		if s.Bytes != nil {
			err = c.writeBytes(s.Bytes)
		} else {
			err = c.writeRange(s.Range)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// appendResponse appends an encoded response frame to b. After an error, b is unchanged and the connection must be
// closed, because the client would wait for this response forever.
func appendResponse(b []byte, r *Request, msg kmsg.Response) ([]byte, error) {
	if r.Key != wire.KeyApiVersions {
		msg.SetVersion(r.Version)
	}
	r.setThrottle(msg)
	var err error
	framed := wire.AppendFrame(b, func(frame []byte) []byte {
		frame = wire.AppendResponseHeader(frame, r.Key, r.CorrelationID, msg.IsFlexible())
		frame, err = wire.AppendResponseBody(frame, msg)
		return frame
	})
	if err != nil {
		return b, err
	}
	return framed, nil
}

// extendWriteDeadline moves the write deadline to about WriteTimeout from now.
func (c *conn) extendWriteDeadline() error {
	now := time.Now()
	until := now.Add(c.srv.opts.WriteTimeout)
	if until.Sub(c.writeUntil) <= c.srv.opts.WriteTimeout/deadlineSlack {
		return nil
	}
	c.writeUntil = until
	return c.nc.SetWriteDeadline(until)
}

func (c *conn) writeBytes(b []byte) error {
	for len(b) > 0 {
		if err := c.extendWriteDeadline(); err != nil {
			return err
		}
		write := c.nc.Write
		if c.tls != nil {
			write = c.writeTLS
		}
		n, err := write(b[:min(len(b), writeStep)])
		if err != nil {
			return err
		}
		b = b[n:]
		c.bytesWritten.Add(int64(n))
	}
	return nil
}

// writeRange sends part of a file, with sendfile if possible. A short file is an error that closes the connection,
// because the frame size has already been sent.
func (c *conn) writeRange(r wire.FileRange) error {
	if tcp, isTCP := c.nc.(*net.TCPConn); isTCP && c.tls == nil {
		if file, done, lent := r.Lend(); lent {
			defer done()
			return c.sendfile(tcp, file, r)
		}
	}
	step := tlsRecord
	if c.srv.takeBatch() {
		defer c.srv.releaseBatch()
		step = tlsBatch
	}
	buf := wire.NewBuffer(min(r.Length, step))
	defer buf.Release()
	for r.Length > 0 {
		part := buf.B[:min(r.Length, step)]
		n, err := r.File.ReadAt(part, r.Position)
		if n < len(part) {
			if err == nil {
				err = io.ErrUnexpectedEOF
			}
			return wire.NewShortFileError(r, err)
		}
		if err := c.writeBytes(part); err != nil {
			return err
		}
		r.Position += int64(n)
		r.Length -= n
	}
	return nil
}

// sendfile sends r with an explicit offset, because other readers share the file position.
func (c *conn) sendfile(tcp *net.TCPConn, file *os.File, r wire.FileRange) error {
	out, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	in, err := file.SyscallConn()
	if err != nil {
		return err
	}
	position := r.Position
	for left := r.Length; left > 0; {
		if err := c.extendWriteDeadline(); err != nil {
			return err
		}
		var sent int
		var failed error
		// Control pins the file descriptor during the wait, so it cannot be closed and reused for another file.
		ctlErr := in.Control(func(src uintptr) {
			err = out.Write(func(dst uintptr) bool {
				for {
					sent, failed = socketSendfile(int(dst), int(src), &position, min(left, sendfileStep))
					if !errors.Is(failed, syscall.EINTR) {
						break
					}
				}
				return !errors.Is(failed, syscall.EAGAIN)
			})
		})
		if err := errors.Join(ctlErr, err, failed); err != nil {
			return err
		}
		if sent == 0 {
			return wire.NewShortFileError(r, io.ErrUnexpectedEOF)
		}
		left -= sent
		c.bytesWritten.Add(int64(sent))
	}
	return nil
}

// peerGone reports, without reading, whether the peer has reset the connection.
func peerGone(nc net.Conn) bool { return socketIs(nc, socketClosed) }

// peerFinished reports, without reading, whether the peer has reset the connection or closed its sending side.
func peerFinished(nc net.Conn) bool { return socketIs(nc, socketFinished) }

// socketIs reports whether a TCP connection is in a final state, or has been closed by this node.
func socketIs(nc net.Conn, inState func(socket int) bool) bool {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return false
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return true
	}
	gone := false
	err = raw.Control(func(fd uintptr) { gone = inState(int(fd)) })
	return gone || err != nil
}

// unread returns the number of bytes in the kernel's receive buffer, or 0 if unknown.
func unread(nc net.Conn) (n int) {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return 0
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return 0
	}
	_ = raw.Control(func(fd uintptr) { // fails only on a closed socket, where nothing is unread
		if have, err := socketUnread(int(fd)); err == nil {
			n = have
		}
	})
	return n
}
