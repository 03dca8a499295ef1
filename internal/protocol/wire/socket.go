package wire

import "net"

// SetSocketBuffers sets SO_RCVBUF and SO_SNDBUF, in bytes. A size of 0 leaves that buffer unchanged. The sizes are
// hints that the kernel caps, so a failure is not an error.
func SetSocketBuffers(c net.Conn, receive, send int) {
	if secured, ok := c.(interface{ NetConn() net.Conn }); ok {
		c = secured.NetConn()
	}
	socket, ok := c.(interface {
		SetReadBuffer(bytes int) error
		SetWriteBuffer(bytes int) error
	})
	if ok && receive > 0 {
		_ = socket.SetReadBuffer(receive)
	}
	if ok && send > 0 {
		_ = socket.SetWriteBuffer(send)
	}
}
