package network

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/quota"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/server/network/budget"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Client quotas follow KIP-219. A request is charged when its handler returns. If that exceeds a quota, the response is
// still sent at once, with the remaining throttle time, and the connection's next request stays in the socket until
// that time has passed. The client's own wait and the mute overlap, so they do not add up.

// Socket IO is charged to request_percentage by estimate, because its duration depends on the client.
const (
	socketTimePerRequest = 10 * time.Microsecond
	socketBytesPerNano   = 2
)

const (
	throttleEventInterval   = time.Minute // per connection
	throttleEventsPerSecond = 10          // per node
)

// QuotaOptions configures the enforcement of client quotas.
type QuotaOptions struct {
	// Rules returns the current quotas, or nil if there are none. It is called for every request and must not block.
	Rules func() quota.Rules
	// Host returns the host name under which an IP address may have a quota, or "". It must not block.
	Host func(ip string) string
	// Window is quota.window.size.seconds: the longest throttle for request time. The default is one second.
	Window time.Duration
	// Burst is the duration whose quota an idle client may use at once. The default is ten seconds.
	Burst time.Duration
}

// clientQuotas is the quota state of a server.
type clientQuotas struct {
	QuotaOptions
	meters    *quota.Meters
	events    quota.LogLimiter
	throttles [quota.Kinds]struct{ count, millis atomic.Uint64 }
}

func newClientQuotas(o QuotaOptions) *clientQuotas {
	defaults := config.Defaults()
	setDefault(&o.Window, defaults.Duration(config.QuotaWindowSizeSeconds))
	completeWindows := time.Duration(defaults.Long(config.QuotaWindowNum) - 1)
	setDefault(&o.Burst, completeWindows*defaults.Duration(config.QuotaWindowSizeSeconds))
	if o.Rules == nil {
		o.Rules = func() quota.Rules { return nil }
	}
	if o.Host == nil {
		o.Host = func(string) string { return "" }
	}
	return &clientQuotas{QuotaOptions: o, meters: quota.NewMeters(o.Burst)}
}

// connThrottle is the quota state of a connection. It needs no lock: Produce requests are charged by the reader, and
// no other request overlaps another.
type connThrottle struct {
	until          time.Time // no request is read before this time; zero if not muted
	kind           quota.Kind
	user, clientID string // with kind, they identify the quota that set until

	charged      [quota.Kinds]bool // a request has been charged to a quota of this kind
	greeted      bool              // an ApiVersions request has been served
	fetchDelayed bool              // the last Fetch was returned empty, so the next one is served
	lastEvent    time.Time
}

// usage is the quota state of a request.
type usage struct {
	rules quota.Rules // nil if the request is exempt or has been charged
	// since is the start of the running measurement of request time, in nanoseconds after Received, plus 1; 0 while the
	// clock is stopped. It is atomic because a handler may call Context from several goroutines.
	since atomic.Int64
	spent time.Duration
	until time.Time // end of the throttle; zero if there is none
	why   string    // names the quota that set until
}

// exemptAPI reports whether a request is part of connection setup. Authentication never reaches the quotas, so a SASL
// request that does is not exempt.
func (c *conn) exemptAPI(key int16) bool { return key == wire.KeyApiVersions && !c.throttle.greeted }

// awaitQuota blocks while the connection is muted. The next request, of size bytes, stays in the socket meanwhile.
func (c *conn) awaitQuota(key int16, size int) error {
	t, quotas := &c.throttle, c.srv.quota
	if t.until.IsZero() {
		if err := c.inheritThrottle(key, size); err != nil || t.until.IsZero() {
			return err
		}
	}
	if err := c.flush(); err != nil {
		return err
	}
	for began := time.Now(); ; {
		// The quota may have been raised or removed.
		now, wait := time.Now(), time.Duration(0)
		if rules := quotas.Rules(); rules != nil {
			if q := quota.ForClient(rules, t.kind, t.user, t.clientID); q.Applies() {
				_, debt := quotas.meters.Balance(now, &q)
				wait = min(debt, t.until.Sub(now))
			}
		}
		if wait <= 0 {
			t.until = time.Time{}
			return nil
		}
		if now.Sub(began) >= c.srv.opts.MaxIdle {
			return errIdle
		}
		if !chans.Sleep(c.handling, min(wait, peerCheck)) {
			return context.Cause(c.handling)
		}
		if err := c.checkPeer(); err != nil {
			return err
		}
	}
}

// inheritThrottle mutes a new connection if its client may have reconnected to escape a throttle.
func (c *conn) inheritThrottle(key int16, size int) error {
	t, quotas := &c.throttle, c.srv.quota
	rules := quotas.Rules()
	if rules == nil || (t.charged[quota.Request] && (key != wire.KeyProduce || t.charged[quota.Produce])) ||
		c.exemptAPI(key) || c.mayBeNode(key) {
		return nil
	}
	clientID, err := c.peekClientID(size)
	if err != nil {
		return err
	}
	now, user := time.Now(), c.identity.Principal.Name
	for _, kind := range [...]quota.Kind{quota.Request, quota.Produce} {
		if t.charged[kind] || (kind == quota.Produce && key != wire.KeyProduce) {
			continue
		}
		if q := quota.ForClient(rules, kind, user, clientID); q.Applies() {
			if delay := quotas.meters.FirstDelay(now, &q); delay > 0 {
				t.mute(now.Add(delay), kind, user, clientID)
			}
		}
	}
	return nil
}

// mayBeNode reports whether the next request may turn out to be exempt, which is known only once it is authorized.
func (c *conn) mayBeNode(key int16) bool {
	return c.ln.scope == wire.ScopeController || c.budgetsFor(key) == c.srv.traffic.brokers
}

// peekClientID returns the client id of the next request without consuming it. An id that does not fit in the read
// buffer is truncated.
func (c *conn) peekClientID(size int) (string, error) {
	first := min(wire.FrameSizeBytes+size, firstBytes)
	if err := c.flush(); err != nil {
		return "", err
	}
	if err := c.beforeRead(); err != nil {
		return "", err
	}
	head, err := c.r.Peek(first)
	if err != nil {
		return "", c.readError(err)
	}
	if len(head) < peekBytes+2 {
		return "", nil
	}
	length, id := int(int16(binary.BigEndian.Uint16(head[peekBytes:]))), head[peekBytes+2:]
	return string(id[:max(0, min(length, len(id)))]), nil
}

func (t *connThrottle) mute(until time.Time, kind quota.Kind, user, clientID string) {
	if until.After(t.until) {
		t.until, t.kind, t.user, t.clientID = until, kind, user, clientID
	}
}

// meter starts measuring a request whose header has been decoded.
func (r *Request) meter() {
	c := r.conn
	rules := c.srv.quota.Rules()
	if rules == nil || c.exemptAPI(r.Key) {
		c.throttle.greeted = true
		return
	}
	// Brokers also use client APIs: ListOffsets for replication, for example.
	if !r.FromBroker() {
		r.usage.rules = rules
		r.StartClock()
	}
}

// ExemptFromQuotas marks a request between nodes. The caller must have authorized it for CLUSTER_ACTION.
func (r *Request) ExemptFromQuotas() {
	r.outcome.fromNode = true
	r.usage.rules = nil
	r.conn.throttle.charged[quota.Request] = true // the connection must not inherit a client's throttle
}

// StartClock resumes the measurement of request time after a wait; see Context.
func (r *Request) StartClock() {
	if r.usage.rules != nil {
		r.usage.since.CompareAndSwap(0, int64(time.Since(r.Received))+1)
	}
}

// stopClock suspends the measurement of request time, and reports whether it was running.
func (r *Request) stopClock() bool {
	if r.usage.rules == nil {
		return false
	}
	since := r.usage.since.Swap(0)
	if since != 0 {
		r.usage.spent += time.Since(r.Received) - time.Duration(since-1)
	}
	return since != 0
}

// DiscountWait deducts a wait during which the clock was running, and moves it to the phase Wait.
func (r *Request) DiscountWait(d time.Duration) { r.discount(d, activity.Wait) }

func (r *Request) discount(d time.Duration, phase activity.Phase) {
	d = max(0, d)
	r.usage.spent -= d
	r.timing.spent[r.timing.phase] -= d
	r.timing.spent[phase] += d
}

// Metered reports whether a client quota may apply to the request.
func (r *Request) Metered() bool { return r.usage.rules != nil }

// take is Grant.Take for a request in a handler. Waiting for memory is not request time.
func (r *Request) take(g *budget.Grant, n int64) error {
	if r.stopClock() {
		defer r.StartClock()
	}
	defer r.Enter(r.timing.phase)
	r.Enter(activity.Queue)
	return g.Take(r.conn.ctx, n, r.conn.checkPeer)
}

func (r *Request) quota(kind quota.Kind) quota.Quota {
	if r.usage.rules == nil {
		return quota.Quota{}
	}
	return quota.ForClient(r.usage.rules, kind, r.Principal.Name, r.ClientID)
}

// AdmitFetch returns the bytes of records that consumer_byte_rate allows in the response to a Fetch. If ok is false,
// the client is throttled and the response must be empty. The Fetch after a throttled one is always served, so that
// consumers that share a quota take turns.
func (r *Request) AdmitFetch() (maxBytes int32, ok bool) {
	q := r.quota(quota.Fetch)
	if !q.Applies() {
		return math.MaxInt32, true
	}
	t, quotas, now := &r.conn.throttle, r.conn.srv.quota, time.Now()
	balance, delay := quotas.meters.Balance(now, &q)
	t.fetchDelayed = delay > 0 && !t.fetchDelayed
	if t.fetchDelayed {
		r.throttle(now, &q, delay)
		return 0, false
	}
	return int32(min(max(balance, q.Limit*quotas.Window.Seconds()), math.MaxInt32)), true
}

// ChargeFetch charges the size of a Fetch response in bytes. An excess throttles the next Fetch.
func (r *Request) ChargeFetch(bytes int) {
	if q := r.quota(quota.Fetch); q.Applies() {
		r.conn.srv.quota.meters.Charge(time.Now(), &q, float64(bytes), 0, false)
	}
	r.usage.spent += time.Duration(bytes / socketBytesPerNano)
}

// Charge charges the request to its quotas, once, and returns the throttle_time_ms of its response. Only a handler
// that encodes its own response needs to call it.
func (r *Request) Charge() (throttleMillis int32) {
	r.charge()
	return r.throttleMillis()
}

func (r *Request) charge() {
	if r.usage.rules == nil {
		return
	}
	r.stopClock()
	t, quotas, now := &r.conn.throttle, r.conn.srv.quota, time.Now()
	apply := func(kind quota.Kind, units float64, maxDelay time.Duration) {
		if q := r.quota(kind); q.Applies() {
			r.throttle(now, &q, quotas.meters.Charge(now, &q, units, maxDelay, !t.charged[kind]))
		}
		t.charged[kind] = true
	}
	if r.Key == wire.KeyProduce {
		apply(quota.Produce, float64(r.Size), 0)
	}
	if r.Produce != nil && r.Produce.Acks == 0 {
		t.charged[quota.Request] = true // as in Kafka, request_percentage does not apply
	} else {
		bytes := int64(r.Size) + r.responseSize
		spent := max(0, r.usage.spent) + socketTimePerRequest + time.Duration(bytes/socketBytesPerNano)
		// The cap keeps one slow request from delaying a group member's heartbeats beyond its session timeout.
		apply(quota.Request, 100*spent.Seconds(), quotas.Window)
	}
	r.usage.rules = nil
}

// throttle mutes the connection for delay, if that is positive, and reports it.
func (r *Request) throttle(now time.Time, q *quota.Quota, delay time.Duration) {
	if delay <= 0 {
		return
	}
	delay = min(delay, math.MaxInt32*time.Millisecond)
	t, quotas, until := &r.conn.throttle, r.conn.srv.quota, now.Add(delay)
	t.mute(until, q.Kind, r.Principal.Name, r.ClientID)
	if until.After(r.usage.until) {
		r.usage.until, r.usage.why = until, describeQuota(q)
	}
	quotas.throttles[q.Kind].count.Add(1)
	quotas.throttles[q.Kind].millis.Add(uint64(ceilMillis(delay)))
	if now.Sub(t.lastEvent) >= throttleEventInterval {
		t.lastEvent = now
		host := r.ClientAddr.String()
		r.conn.srv.recordThrottle(now, q, events.Client(r.ClientID, host), events.ThrottleInfo{
			Principal: r.Principal.String(), Host: host, ThrottleMs: int64(ceilMillis(delay)),
		})
	}
}

func (s *Server) recordThrottle(now time.Time, q *quota.Quota, actor string, info events.ThrottleInfo) {
	if ok, _ := s.quota.events.Allow(now, throttleEventsPerSecond); ok {
		info.Quota = q.Kind.String()
		s.opts.Ledger.Record(s.log, events.Entry{
			Reason: events.QuotaExceeded, Actor: actor, Info: info,
			Cause: "it exceeded " + describeQuota(q),
		})
	}
}

func describeQuota(q *quota.Quota) string {
	return fmt.Sprintf("%v=%.12g of %v", q.Kind, q.Limit, q.Entity)
}

// throttleMillis returns the remaining throttle time. Time spent waiting for replication has already been served.
func (r *Request) throttleMillis() int32 {
	switch {
	case r.usage.until.IsZero():
		return 0
	case r.Key == wire.KeyFetch: // clients accept an empty response only with a throttle time
		return max(1, ceilMillis(time.Until(r.usage.until)))
	}
	return max(0, ceilMillis(time.Until(r.usage.until)))
}

func ceilMillis(d time.Duration) int32 { return int32((d + time.Millisecond - 1) / time.Millisecond) }

// setThrottle raises the throttle time of a response, if it has that field, to that of the request.
func (r *Request) setThrottle(msg kmsg.Response) {
	millis := r.throttleMillis()
	if millis == 0 {
		return
	}
	if resp, ok := msg.(interface {
		kmsg.ThrottleResponse
		kmsg.SetThrottleResponse
	}); ok {
		own, _ := resp.Throttle()
		resp.SetThrottle(max(own, millis))
	}
}
