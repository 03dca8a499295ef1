package network

import "github.com/stelelog/stele/internal/protocol/wire"

// CloseBusyConnections closes the connections on broker listeners that have a request in flight, so that their clients
// retry it. selects chooses among them by the API of that request. It returns their number, and does not wait for the
// handlers.
func (s *Server) CloseBusyConnections(cause error, selects func(key int16) bool) (closed int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		key, busy := c.keyInFlight()
		if c.ln.scope == wire.ScopeBroker && c.ctx.Err() == nil && busy && selects(key) {
			c.kill(cause)
			closed++
		}
	}
	return closed
}

// Disconnect closes the request's connection at once. No response is sent, whatever the handler returns.
func (r *Request) Disconnect(cause error) { r.conn.kill(cause) }
