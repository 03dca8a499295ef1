package network

import (
	"errors"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/server/network/budget"
)

// DefaultRequestMemory is the size in bytes from which the budgets are derived when queued.max.request.bytes is -1 and
// the process has enough memory.
const DefaultRequestMemory = 64 << 20

// Memory in bytes that a connection uses without a budget: for requests in progress, and for the response being sent.
// Heartbeats and other small requests therefore never queue behind waiting requests or slow readers.
const (
	requestAllowance  = 16 << 10
	responseAllowance = 32 << 10
)

// budgets holds a budget for each stage of one class of traffic. A request takes them in the order of the fields, so
// the stages cannot deadlock. The zero value is unlimited.
type budgets struct {
	receiving *budget.Budget // bodies that are still arriving, in proportion to the bytes received
	appending *budget.Budget // Produce and raft requests, until their records are written
	decoding  *budget.Budget // other requests, at their worst-case size, until they are decoded
	handling  *budget.Budget // decoded requests, at their measured size; the only budget held while a request waits
	sending   *budget.Budget // responses, until the socket has accepted them
}

func newBudgets(n int64) *budgets {
	b := &budgets{new(budget.Budget), new(budget.Budget), new(budget.Budget), new(budget.Budget), new(budget.Budget)}
	b.resize(n)
	return b
}

// resize derives the size of each budget from n bytes.
func (b *budgets) resize(n int64) {
	b.receiving.Resize(n/8, n/2, n/4)
	b.appending.Resize(n/4, n/2, n/2)
	b.decoding.Resize(n/8, n/8, n/8)
	b.handling.Resize(n/2, n/4, n/4)
	b.sending.Resize(n/4, n/4, n/8)
}

func (b *budgets) used() int64 {
	return b.receiving.Used() + b.appending.Used() + b.decoding.Used() + b.handling.Used() + b.sending.Used()
}

func (b *budgets) stages() []*budget.Budget {
	return []*budget.Budget{b.receiving, b.appending, b.decoding, b.handling, b.sending}
}

// largest returns the owner that holds the most bytes in all stages together, and how many.
func (b *budgets) largest() (fair.Owner, int64) {
	var sum fair.Ledger
	for _, stage := range b.stages() {
		stage.AddTo(&sum)
	}
	return sum.Largest()
}

func (b *budgets) capacity() int64 {
	var sum int64
	for _, stage := range b.stages() {
		sum = saturate.Add(sum, stage.Capacity())
	}
	return sum
}

// traffic separates the memory of requests that depend on each other. A client's request may wait for replication or
// for a forwarded request, and both may wait for the controller quorum.
type traffic struct {
	clients *budgets
	admin   *budgets // administrative requests on controller listeners, direct or forwarded
	control *budgets // raft, and the brokers' own requests on controller listeners
	brokers *budgets // unlimited: a verified broker has a few connections, with one request on each
}

func newTraffic(n int64) traffic {
	return traffic{
		clients: newBudgets(n), admin: newBudgets(n / 4), control: newBudgets(max(n, DefaultRequestMemory) / 4),
		brokers: &budgets{},
	}
}

func (t traffic) used() int64 { return t.clients.used() + t.admin.used() + t.control.used() }

// budgetsFor classifies the connection's next request. Client ids and replica ids play no part: anyone can send them.
func (c *conn) budgetsFor(key int16) *budgets {
	t := &c.srv.traffic
	if c.ln.scope == wire.ScopeController {
		if (key == wire.KeyApiVersions || c.ln.handlers[key].ControlPlane) && c.isNode() {
			return t.control
		}
		return t.admin
	}
	// Checked for each request: this node may learn of a registration after the broker has connected.
	if c.broker != nil && c.srv.opts.IsBroker(*c.broker) && c.isNode() {
		return t.brokers
	}
	return t.clients
}

// isNode reports whether the connection's principal has CLUSTER_ACTION. Other principals must not compete with raft
// for memory, nor bypass the budgets with a broker's identity.
func (c *conn) isNode() bool { return c.permitsOnCluster(security.ClusterAction) }

// permitsOnCluster reports whether the connection's principal may perform op on the cluster. A denial is not audited.
func (c *conn) permitsOnCluster(op security.Operation) bool {
	client := security.RequestContext{Principal: c.identity.Principal, ClientAddr: c.ip, Listener: c.ln.name, Silent: true}
	return c.srv.opts.Authorizer.Authorize(client, op, security.TheCluster)
}

// FromBroker reports whether the request has the identity of a registered broker and CLUSTER_ACTION.
func (r *Request) FromBroker() bool { return r.budgets == r.conn.srv.traffic.brokers }

// Administrative reports whether the request arrived on a controller listener and is not control-plane traffic.
func (r *Request) Administrative() bool { return r.budgets == r.conn.srv.traffic.admin }

var (
	errTooSlow   = errors.New("the client sent or read too slowly while other requests were queued for memory")
	errPreempted = errors.New("the request waited too long while others were queued for memory; " +
		"raise queued.max.request.bytes if this load is expected")
)

// checkPeer returns an error if the client has reset the connection.
func (c *conn) checkPeer() error {
	if peerGone(c.nc) {
		c.srv.peerClosed(c)
		return errPeerReset
	}
	return nil
}

// collectBefore runs the garbage collector before an allocation of n bytes under g, if n is a large part of the budget
// and more such requests are queued. Served back to back, they would allocate faster than their memory is reclaimed.
func (c *conn) collectBefore(n int64, g *budget.Grant) {
	if c.srv.opts.CollectGarbage && n > max(c.limits().RequestMemory, DefaultRequestMemory)/4 && g.Contended() {
		runtime.GC()
	}
}

// A transfer is too slow if, in slowPeriods consecutive periods of rateInterval, it ran at a rate at which it would
// take longer than transferTime in total.
const (
	slowPeriods  = 3
	rateInterval = 500 * time.Millisecond
)

// transferTime returns how long a message of size bytes may take while its memory is needed. A client on a slow link sends
// the same message again after a disconnect, so the node must not give up before the client would.
func transferTime(size int) time.Duration {
	if size <= budget.MediumClass {
		return 2 * time.Minute // the default delivery.timeout.ms
	}
	// Only a few such messages fit the budget, so other owners may have to wait for this one.
	return 30 * time.Second // the default request.timeout.ms
}

// enforceRate closes the connection if a transfer of size bytes, whose progress is added to moved, is too slow while
// other requests are queued for the memory of g. Without contention a client may be as slow as the timeouts allow.
func (c *conn) enforceRate(g *budget.Grant, moved *atomic.Int64, size int) (stop func()) {
	if g == nil {
		return func() {}
	}
	var stopped atomic.Bool
	var schedule func(periodsLeft int) *time.Timer
	schedule = func(periodsLeft int) *time.Timer {
		before := moved.Load()
		return time.AfterFunc(rateInterval, func() {
			slow := (moved.Load()-before)*int64(transferTime(size)/rateInterval) < int64(size)
			switch {
			case stopped.Load():
			case !slow, moved == &c.bytesRead && unread(c.nc) >= firstBytes: // in the latter case this node is behind
				schedule(slowPeriods)
			case periodsLeft <= 1 && g.Contended():
				c.kill(errTooSlow)
			default:
				schedule(periodsLeft - 1)
			}
		})
	}
	first := schedule(slowPeriods)
	return func() {
		stopped.Store(true)
		first.Stop()
	}
}
