package network

import (
	"context"
	"net"
	"net/netip"

	"github.com/stelelog/stele/internal/base/fair"
)

// The web console is a client in the node's own process. This file lets it act for the person at the browser.

// ConnectedFor tells the server that the console has opened conn for the browser at an address. A failed login on conn is then
// recorded with that address. Call it before the login, and use the result in place of conn.
func (s *Server) ConnectedFor(conn net.Conn, browser netip.Addr) net.Conn {
	s.browsers.Store(conn.LocalAddr().String(), browser)
	return &consoleConn{conn, s, browser}
}

type consoleConn struct {
	net.Conn
	srv     *Server
	browser netip.Addr
}

func (c *consoleConn) Close() error {
	c.srv.browsers.CompareAndDelete(c.LocalAddr().String(), c.browser)
	return c.Conn.Close()
}

// browserBehind returns the address that ConnectedFor has got for the other end of an accepted connection, or the zero value.
func (s *Server) browserBehind(accepted net.Conn) netip.Addr {
	stored, _ := s.browsers.Load(accepted.RemoteAddr().String())
	browser, _ := stored.(netip.Addr)
	return browser
}

// ReserveDecoding waits until owner's share of the request memory has room to decode something of the given size in bytes.
// Unless it fails, the caller must call release soon. The error is the cause of the end of ctx.
func (s *Server) ReserveDecoding(ctx context.Context, owner fair.Owner, bytes int64) (release func(), err error) {
	grant := s.traffic.clients.decoding.Grant(owner, bytes)
	if err := grant.Take(ctx, bytes, ctx.Err); err != nil {
		grant.Release()
		return nil, err
	}
	return grant.Release, nil
}
