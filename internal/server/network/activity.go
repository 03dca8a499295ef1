package network

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/wire"
	"github.com/stelelog/stele/internal/security"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// This file passes what clients experience to Options.Activity and to the metrics.

// connActivity is what a connection needs to record its requests.
type connActivity struct {
	meter *activity.Meter // nil on a controller listener, and without a recorder
	// isNode is set once the peer has introduced itself as a broker, and has the ACL of one.
	isNode atomic.Bool
	// isWatcher is Request.fromWatcher of the latest request.
	isWatcher atomic.Bool
	// clientID and software are what the meter was last told. The reader sets them, and so does the response to
	// ApiVersions, which overlaps no other request.
	clientID, software string
	identified         bool

	reader, responder pendingRequest

	brokerID atomic.Int32 // of the peer, once isNode is set
	// sampled is what Server.Observe has last seen. Only that method uses it.
	sampled struct {
		packets socketPackets
		// gapSince is from when the connection has had the same gap in what it received, or zero.
		gapSince time.Time
	}
}

// outcome is what a handler reports about a request, beyond its response.
type outcome struct {
	topics   []activity.TopicTraffic
	one      [1]activity.TopicTraffic // backs topics in the usual case, which saves an allocation
	index    map[string]int           // of topics, once they are too many to search
	failures []activity.Failure
	fromNode bool // the request was authorized as one between nodes
}

// AddTraffic counts record batches of a topic that the request has written or read. It also makes the request count for
// the topic if traffic is zero. Only the request's handler may call it.
func (r *Request) AddTraffic(topic string, traffic activity.Traffic) {
	const searched = 8
	o := &r.outcome
	at, known := o.index[topic]
	if o.index == nil {
		at = slices.IndexFunc(o.topics, func(t activity.TopicTraffic) bool { return t.Topic == topic })
		known = at >= 0
	}
	if known {
		o.topics[at].Add(traffic)
		return
	}
	if o.topics == nil {
		o.topics = o.one[:0]
	}
	o.topics = append(o.topics, activity.TopicTraffic{Topic: topic, Traffic: traffic})
	if o.index != nil {
		o.index[topic] = len(o.topics) - 1
	} else if len(o.topics) > searched {
		o.index = map[string]int{}
		for i, t := range o.topics {
			o.index[t.Topic] = i
		}
	}
}

// Failed describes one error code of a response. All fields but Code are optional.
type Failed struct {
	Code                          int16
	Topic, Group, TransactionalID string
	Partition                     int32 // -1 if the error concerns no single partition
	Detail                        string
	Cause                         activity.Cause
}

// maxFailures bounds the distinct failures of one request that are recorded.
const maxFailures = 16

// AddFailure records an error that the response will have. Repeating one has no effect. Only the request's handler, or
// its callback of Later, may call it.
func (r *Request) AddFailure(f Failed) {
	o, name := &r.outcome, ErrorName(f.Code)
	at := slices.IndexFunc(o.failures, func(known activity.Failure) bool {
		return known.Error == name && known.Topic == f.Topic && known.Group == f.Group
	})
	if at < 0 {
		if len(o.failures) == maxFailures {
			return
		}
		at = len(o.failures)
		o.failures = append(o.failures, activity.Failure{
			Error: name, Topic: f.Topic, Group: f.Group, TransactionalID: f.TransactionalID, Detail: f.Detail,
			Cause: f.Cause, Denial: r.denialBehind(name, f),
		})
	}
	if f.Partition >= 0 {
		o.failures[at].AddPartition(f.Partition)
	}
}

// AddNotice records something about a topic that is no error for the client, such as activity.TimestampExpired.
func (r *Request) AddNotice(name, topic, detail string) {
	o := &r.outcome
	isKnown := slices.ContainsFunc(o.failures, func(f activity.Failure) bool { return f.Error == name && f.Topic == topic })
	if !isKnown && len(o.failures) < maxFailures {
		o.failures = append(o.failures, activity.Failure{Error: name, Topic: topic, Detail: detail})
	}
}

// ErrorName returns the name of an error code as current versions of Kafka spell it.
func ErrorName(code int16) string {
	if code == kerr.NotLeaderForPartition.Code {
		return "NOT_LEADER_OR_FOLLOWER" // the library has the name from before Kafka 2.6
	}
	return kerr.TypedErrorForCode(code).Message
}

// denialBehind returns the failed ACL check that explains an error such as TOPIC_AUTHORIZATION_FAILED, or nil.
func (r *Request) denialBehind(name string, f Failed) *activity.Denial {
	resourceType, isDenial := strings.CutSuffix(name, "_AUTHORIZATION_FAILED")
	if !isDenial {
		return nil
	}
	for _, d := range r.denials {
		isOtherTopic := d.Resource.Type == security.Topic && f.Topic != "" && d.Resource.Name != f.Topic
		if d.Resource.Type.String() == resourceType && !isOtherTopic {
			return &activity.Denial{Operation: d.Operation.String(), ResourceType: resourceType, Resource: d.Resource.Name}
		}
	}
	return nil
}

// identify tells the meter who sends the connection's requests, if that has changed.
func (c *conn) identify(r *Request) {
	a := &c.activity
	isKnown := a.identified && a.clientID == r.ClientID && a.software == c.software
	if a.meter == nil || isKnown || a.isNode.Load() || (c.broker != nil && c.isNode()) {
		return
	}
	a.isWatcher.Store(r.fromWatcher())
	if a.isWatcher.Load() {
		a.identified = false // the next request may have another client ID
		return
	}
	a.identified, a.clientID, a.software = true, r.ClientID, c.software
	a.meter.Identify(r.Received, activity.Sender{
		Client:   activity.Client{Principal: r.Principal.String(), ID: r.ClientID, Host: c.ip.String()},
		Software: strings.TrimSpace(c.software + " " + c.softwareVersion),
	})
}

// fromWatcher reports whether the request comes from a broker that runs doctor. As a client, that broker would turn its
// own failed queries into findings. Before the login it has no ACL yet, but a failed login is recorded elsewhere.
func (r *Request) fromWatcher() bool {
	if r.ClientID != extension.WatcherClientID {
		return false
	}
	key := kmsg.Key(r.Key)
	isLogin := key == kmsg.ApiVersions || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate
	return isLogin || r.conn.isNode()
}

// record counts a request that has ended.
func (c *conn) record(r *Request) {
	r.showIn(nil)
	elapsed := time.Since(r.timing.began)
	r.enterAt(activity.Send, elapsed)
	now := r.timing.began.Add(elapsed)
	api, _ := wire.Lookup(r.Key)
	done := activity.Request{API: api.Name, Time: r.timing.spent, Topics: r.outcome.topics, Failures: r.outcome.failures}
	for phase := range done.Time {
		done.Time[phase] = max(0, done.Time[phase]) // DiscountWait gets its time from another clock, which can jump
	}
	done.Time[activity.Throttle], done.ThrottledBy = r.throttleAfter(now)

	// A broker on a secured listener introduces itself before it authenticates, so any request may be the first that tells.
	if c.broker != nil && !c.activity.isNode.Load() && c.isNode() {
		c.activity.brokerID.Store(c.broker.ID)
		c.activity.isNode.Store(true)
	}
	isControlPlane := r.Scope == wire.ScopeController && !r.Administrative()
	fromNode := c.activity.isNode.Load() || r.outcome.fromNode || isControlPlane || r.fromWatcher()
	c.srv.metrics.observe(r.Key, fromNode, now.Sub(r.Received), &done)
	if c.activity.meter == nil || fromNode {
		c.recordNodeFailures(now, r, &done)
		return
	}
	if r.Key == wire.KeyApiVersions {
		c.identify(r) // only this request's handler has learned the client's software, and that it is no broker
	}
	for _, f := range c.activity.meter.Record(now, &done) {
		recordRejection(r, api.Name, f)
	}
}

// throttleAfter returns for how long the client is held back after the response, and by what. As in Kafka, that time is
// counted for the request that has caused it.
func (r *Request) throttleAfter(now time.Time) (delay time.Duration, why string) {
	if !r.usage.until.IsZero() && r.usage.until.Sub(now) > r.resp.mute {
		return r.usage.until.Sub(now), r.usage.why
	}
	if r.Key == wire.KeyProduce {
		return r.resp.mute, activity.ThrottledForSpace
	}
	return r.resp.mute, "controller_mutation_rate"
}

// misconfiguredNode has the errors that show a node with the wrong identity or permissions. The node's other errors are part
// of every election, and have their effect on replicas or voters, which doctor checks.
var misconfiguredNode = []string{
	"DUPLICATE_BROKER_REGISTRATION", "INVALID_REGISTRATION", "INCONSISTENT_CLUSTER_ID", "CLUSTER_AUTHORIZATION_FAILED",
}

// recordNodeFailures records the failures of a request that another node has sent.
func (c *conn) recordNodeFailures(now time.Time, r *Request, done *activity.Request) {
	for _, f := range done.Failures {
		if c.srv.opts.Activity != nil && slices.Contains(misconfiguredNode, f.Error) {
			node := activity.Client{Principal: r.Principal.String(), ID: r.ClientID, Host: c.ip.String()}
			c.srv.opts.Activity.FailNode(now, node, done.API, f)
		}
	}
}

// recordRejection records the event of a failure that has become a symptom.
func recordRejection(r *Request, api string, f activity.Failure) {
	if f.Denial != nil {
		return // it has an event of the kind Denied
	}
	cause, host := f.Error, r.ClientAddr.String()
	if f.Detail != "" {
		cause += ": " + f.Detail
	}
	r.RecordEvent(events.Entry{
		Topic: f.Topic, Group: f.Group, Reason: events.RequestsRejected, Cause: cause, Actor: events.Client(r.ClientID, host),
		Info: events.RejectionInfo{Principal: r.Principal.String(), Host: host, API: api, Error: f.Error},
	})
}

// recordClose ends the recording of a connection. why is the reason for which it was closed.
func (c *conn) recordClose(why error) {
	// Only a producer or a consumer asks for metadata. A node of Apache Kafka sends other requests that are not served.
	unsupported, isUnsupported := errors.AsType[*UnsupportedError](why)
	if isUnsupported && unsupported.Key == int16(kmsg.Metadata) && c.ln.scope == wire.ScopeController {
		c.srv.recordRefusal(activity.Client{Host: c.ip.String()}, activity.RequestRejected, "",
			fmt.Sprintf("%s is a controller listener; set bootstrap.servers to a listener for clients", c.ln.name))
	}
	if c.activity.meter == nil {
		return
	}
	c.activity.meter.Flush(time.Now())
	if name := closeFailure(why); name != "" && !c.activity.isNode.Load() {
		client := c.activity.meter.Sender().Client
		client.Principal, client.Host = c.identity.Principal.String(), c.ip.String()
		c.srv.opts.Activity.Fail(time.Now(), client, activity.Failure{Error: name, Detail: why.Error()})
	}
}

// closeFailure returns the name of the failure if the broker has closed a connection that the client still wanted, and
// otherwise "".
func closeFailure(why error) string {
	var unsupported *UnsupportedError
	var frame *wire.FrameSizeError
	var costly *TooCostlyError
	switch {
	case errors.As(why, &unsupported), errors.As(why, &frame), errors.As(why, &costly),
		errors.Is(why, wire.ErrMalformed), errors.Is(why, errTLSClient):
		return activity.RequestRejected
	case errors.Is(why, errMemoryShortage):
		return activity.ConnectionLimit
	case errors.Is(why, errSessionExpired):
		return activity.AuthenticationFailed
	case errors.Is(why, errTooSlow), errors.Is(why, errPreempted), errors.Is(why, errPanicked),
		errors.Is(why, os.ErrDeadlineExceeded): // the client has stopped reading a response
		return activity.ConnectionAborted
	}
	return ""
}

// recordRefusal records a connection that was closed before its first request. Its principal is empty or only claimed.
func (s *Server) recordRefusal(client activity.Client, name string, cause activity.Cause, detail string) {
	if s.opts.Activity != nil {
		s.opts.Activity.Fail(time.Now(), client, activity.Failure{Error: name, Cause: cause, Detail: detail})
	}
}

// recordConnectionLimit records a connection that a limit has rejected.
func (s *Server) recordConnectionLimit(ip net.IP, cause activity.Cause, limit string, value any) {
	s.recordRefusal(activity.Client{Host: ip.String()}, activity.ConnectionLimit, cause, fmt.Sprintf("%s is %v", limit, value))
}

// clientConns returns the open connections that are recorded.
func (s *Server) clientConns() (conns []*conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		if c.activity.meter != nil && !c.activity.isNode.Load() && !c.activity.isWatcher.Load() {
			conns = append(conns, c)
		}
	}
	return conns
}

// Observe brings Options.Activity up to date: with the requests that have ended, and with those that are delayed right
// now. The server's owner calls it about once a second. It waits for no request.
func (s *Server) Observe(now time.Time) {
	for _, c := range s.clientConns() {
		a := &c.activity
		a.meter.Flush(now)
		for _, pending := range [...]*pendingRequest{&a.reader, &a.responder} {
			key, phase, since, present := pending.get()
			if waited := now.Sub(s.created) - since; present && phase.IsSlow(waited) {
				api, _ := wire.Lookup(key)
				s.opts.Activity.NoteWaiting(now, c.sender().Client, api.Name, phase, waited)
			}
		}
	}
	s.sampleNetwork(now)
	s.opts.Activity.Advance(now)
}

// socketPackets is what the kernel knows of a TCP connection. The counts wrap around.
type socketPackets struct {
	sent, retransmitted uint32
	roundTrip           time.Duration
	// received counts the bytes that have arrived in order. hasGap is set if the kernel holds later ones, which wait for a
	// packet that is missing.
	received uint64
	hasGap   bool
}

// maxSampled bounds the connections of clients that one call of sampleNetwork examines, each with a system call.
const maxSampled = 500

// sampleNetwork passes the packet loss and the round-trip time of the connections to the recorder.
// A broker's own clock shows neither: the kernel sends a response after the request has ended.
func (s *Server) sampleNetwork(now time.Time) {
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.conns)) // in random order, so that each is sampled now and then
	s.mu.Unlock()
	clients := 0
	for _, c := range conns {
		a := &c.activity
		tcp, isTCP := c.nc.(*net.TCPConn)
		if !isTCP || a.meter == nil || (clients >= maxSampled && !a.isNode.Load()) {
			continue
		}
		peer := activity.Peer{Broker: -1, Host: c.ip.String()}
		if a.isNode.Load() {
			peer.Broker = a.brokerID.Load()
		} else {
			clients++
		}
		packets, isOpen := packetsOf(tcp)
		if !isOpen {
			continue
		}
		before := a.sampled.packets
		// The round-trip time of an idle connection is that of its last packet, however long ago it was.
		if packets.sent != before.sent {
			s.opts.Activity.NoteNetwork(now, peer, packets.sent-before.sent, packets.retransmitted-before.retransmitted,
				packets.roundTrip)
		}
		c.noteGap(now, packets)
		a.sampled.packets = packets
	}
}

// A gap in the received bytes counts from when TCP would have filled it several times over. It counts for a limited time,
// because the client gives up, and the broker cannot learn of that: the end of the connection also waits behind the gap.
const (
	minGapTime = 4 * time.Second
	maxGapTime = 2 * time.Minute
)

// noteGap records a connection whose request never arrives, as when a path drops all packets above some size.
func (c *conn) noteGap(now time.Time, packets socketPackets) {
	sampled := &c.activity.sampled
	switch {
	case !packets.hasGap:
		sampled.gapSince = time.Time{}
	case sampled.gapSince.IsZero() || packets.received != sampled.packets.received:
		sampled.gapSince = now
	case now.Sub(sampled.gapSince) >= minGapTime && now.Sub(sampled.gapSince) <= maxGapTime:
		c.srv.opts.Activity.NoteMissingPackets(now, c.sender().Client)
	}
}

// packetsOf fails if the connection has been closed.
func packetsOf(tcp *net.TCPConn) (packets socketPackets, ok bool) {
	raw, err := tcp.SyscallConn()
	if err != nil {
		return packets, false
	}
	err = raw.Control(func(fd uintptr) { packets, ok = socketCounts(int(fd)) })
	return packets, ok && err == nil
}

// sender returns the client of a connection. Only its host is known until it has sent a request.
func (c *conn) sender() activity.Sender {
	sender := c.activity.meter.Sender()
	if sender.Host == "" {
		sender.Host = c.ip.String()
	}
	return sender
}

// maxListedClients bounds the connected clients in a report.
const maxListedClients = 2000

// Activity answers a query from Options.Activity, which must be set, and adds the open connections.
func (s *Server) Activity(q activity.Query) activity.Report {
	now, open := time.Now(), map[activity.Client]activity.Connections{}
	for _, c := range s.clientConns() {
		c.activity.meter.Flush(now)
		if sender := c.sender(); q.Matches(sender.Client) {
			known := open[sender.Client]
			open[sender.Client] = activity.Connections{
				Client: sender.Client, Software: max(known.Software, sender.Software), Count: known.Count + 1,
			}
		}
	}
	report := s.opts.Activity.Report(now, q)
	report.Connections = slices.SortedFunc(maps.Values(open), func(a, b activity.Connections) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.ID, b.ID), cmp.Compare(a.Host, b.Host),
			cmp.Compare(a.Principal, b.Principal))
	})
	if len(report.Connections) > maxListedClients {
		rest := activity.Connections{Client: activity.OtherClients}
		for _, c := range report.Connections[maxListedClients:] {
			rest.Count += c.Count
		}
		report.Connections = append(report.Connections[:maxListedClients], rest)
	}
	return report
}
