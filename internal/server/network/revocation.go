package network

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
)

// revocationInterval is how long a connection with a revoked credential stays open at most, if it is idle or waits for a
// response. Its next request is rejected at once.
const revocationInterval = time.Second

var errRevoked = errors.New("the client's SCRAM credential or delegation token has been revoked or has expired")

// checkCredential returns errRevoked if the credential with which the client has logged in is no longer valid. It is
// safe for concurrent use.
func (c *conn) checkCredential() error {
	if credential := c.credential.Load(); credential != nil && credential.IsRevoked() {
		return errRevoked
	}
	return nil
}

// CloseRevoked closes the connections whose SCRAM credential or delegation token is no longer valid. It does not block.
func (s *Server) CloseRevoked() {
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	for _, c := range conns {
		if err := c.checkCredential(); err != nil {
			c.kill(err)
		}
	}
}

// watchRevocations calls CloseRevoked periodically, until the server shuts down.
func (s *Server) watchRevocations() {
	if !slices.ContainsFunc(s.listeners, func(ln *listener) bool { return ln.security != nil }) {
		return
	}
	for range chans.Ticks(s.running, revocationInterval) {
		s.CloseRevoked()
	}
}

// hasOldPassword reports whether the client's SCRAM password has been replaced. It is safe for concurrent use.
func (c *conn) hasOldPassword() bool {
	credential := c.credential.Load()
	return credential != nil && credential.IsOld()
}

// ClientsWithOldPassword returns, by user, the addresses of this node's connections whose password has been replaced.
func (r *Request) ClientsWithOldPassword() map[string][]string {
	s := r.conn.srv
	s.mu.Lock()
	defer s.mu.Unlock()
	hosts := map[string][]string{}
	for c := range s.conns {
		if c.joined == nil || !c.hasOldPassword() {
			continue
		}
		user := strings.TrimPrefix(c.principal(), "User:")
		hosts[user] = append(hosts[user], c.loginHost())
	}
	for user, ofUser := range hosts {
		slices.Sort(ofUser)
		hosts[user] = slices.Compact(ofUser)
	}
	return hosts
}
