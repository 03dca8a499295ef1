//go:build chaos

package chaos

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
)

const (
	nodeMemory = 512 << 20
	// victimTimeout is how long a well-behaved request may take. The test shares its processors with the attack.
	victimTimeout = 5 * time.Second
)

// limitedCluster is three combined nodes with default settings and nodeMemory each. The first node leads every
// partition, so hostile and well-behaved clients share a broker and a shard of each coordinator.
type limitedCluster struct {
	nodes       []*node
	controllers []string // address of each node's controller listener
	broker      string   // address of the first node's client listener

	versions map[kmsg.Key]int16    // highest advertised
	served   map[kmsg.Key][]string // addresses: broker, the active controller, or both in this order
	requests atomic.Int64

	// tls is that of the clients if the listeners need TLS and SASL, and otherwise nil.
	tls *tls.Config
}

// The users of a secured limitedCluster. Without security, all are the same anonymous client.
const (
	administrator = "admin"
	tenant        = "tenant"
	hostile       = "hostile"
)

// newLimitedCluster starts a cluster. Its settings and the TLS configuration are nil, or those of tenantSecurity.
func newLimitedCluster(t *testing.T, settings []string, clientTLS *tls.Config) *limitedCluster {
	c := &limitedCluster{versions: map[kmsg.Key]int16{}, served: map[kmsg.Key][]string{}, tls: clientTLS}
	for range 3 {
		c.controllers = append(c.controllers, harness.FreeAddr(t))
	}
	for i := range 3 {
		wrap := limitMemory(t) // first, so that its cleanup runs after the node's
		n := newNode(t)
		n.Prefix, n.settings = wrap, []string{
			fmt.Sprintf("listeners=CLIENTS://%s,CONTROLLER://%s", n.addr(), c.controllers[i]), "http.listen=",
			"inter.broker.listener.name=CLIENTS",
			"client.telemetry.otlp.url=http://127.0.0.1:1/v1/metrics",
			fmt.Sprint("node.id=", i+1), "cluster.id=chaos", harness.Voters(c.controllers...),
		}
		// Checking the cluster takes memory. The first node must do that too, or the worst case would be left to chance.
		if i > 0 {
			n.settings = append(n.settings, "doctor.interval.ms=0")
		}
		n.settings = append(n.settings, settings...)
		if clientTLS == nil {
			n.settings = append(n.settings, "listener.security.protocol.map=CLIENTS:PLAINTEXT,CONTROLLER:PLAINTEXT")
		}
		n.start()
		c.nodes = append(c.nodes, n)
	}
	c.broker = c.nodes[0].addr()
	c.learnAPIs(t, c.broker)
	c.setUp(t, c.request(kmsg.CreateTopics, newTopic(1))) // succeeds once all brokers are registered
	if clientTLS == nil {                                 // a secured cluster keeps its tenants away from the controller listeners
		c.learnAPIs(t, c.controllers[c.quorum(t).LeaderID-1])
	}
	for topic, partitions := range map[string]int{
		"__consumer_offsets": 1, "__transaction_state": 1, "victim": 1, "single": 1, "wide": 50,
	} {
		req := c.request(kmsg.CreateTopics, fields{
			"Topic": topic, "NumPartitions": -1, "ReplicationFactor": -1, "Replicas": []int32{1, 2, 3}, "Configs": nil,
			"ValidateOnly": false,
		}).(*kmsg.CreateTopicsRequest)
		repeat(reflect.ValueOf(&req.Topics[0].ReplicaAssignment).Elem(), partitions, true)
		c.setUp(t, req)
	}
	return c
}

// limitMemory returns a command prefix that runs a process in a new cgroup below this one, limited to nodeMemory. Where
// none can be created, GOMEMLIMIT announces the limit and only the test's check of peak RSS enforces it.
func limitMemory(t *testing.T) []string {
	groups, _ := os.ReadFile("/proc/self/cgroup") // without it neither pattern matches
	for _, version := range []struct{ pattern, mount, file string }{
		{`(?m):memory:(.*)$`, "/sys/fs/cgroup/memory", "memory.limit_in_bytes"},
		{`(?m)^0::(.*)$`, "/sys/fs/cgroup", "memory.max"},
	} {
		own := regexp.MustCompile(version.pattern).FindSubmatch(groups)
		if own == nil {
			continue
		}
		dir, err := os.MkdirTemp(filepath.Join(version.mount, string(own[1])), "stele-")
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = os.Remove(dir) })
		file := filepath.Join(dir, version.file)
		if _, err := os.Stat(file); err == nil && os.WriteFile(file, []byte(strconv.Itoa(nodeMemory)), 0) == nil {
			return []string{"sh", "-c", `echo $$ > "$0/cgroup.procs" && exec "$@"`, dir}
		}
	}
	t.Log("no memory cgroup is available; using GOMEMLIMIT")
	return []string{"env", fmt.Sprint("GOMEMLIMIT=", nodeMemory/8*7)}
}

func (c *limitedCluster) learnAPIs(t *testing.T, addr string) {
	for _, api := range c.retryUntilOK(t, addr, kmsg.NewPtrApiVersionsRequest()).(*kmsg.ApiVersionsResponse).ApiKeys {
		key := kmsg.Key(api.ApiKey)
		c.versions[key], c.served[key] = min(api.MaxVersion, key.Request().MaxVersion()), append(c.served[key], addr)
		if len(hostileRequests[key]) == 0 {
			t.Errorf("%s is advertised but has no row in hostileRequests", key.Name())
		}
	}
}

// request builds a request, in the highest version unless f names one.
func (c *limitedCluster) request(key kmsg.Key, f fields) kmsg.Request {
	req := key.Request()
	req.SetVersion(c.versions[key])
	f.apply(reflect.ValueOf(req).Elem(), "", int(c.requests.Add(1)))
	return req
}

// wideRequest is request for all 50 partitions of the request's topic.
func (c *limitedCluster) wideRequest(key kmsg.Key, f fields) kmsg.Request {
	req := c.request(key, f)
	repeat(reflect.ValueOf(req).Elem().FieldByName("Topics").Index(0).FieldByName("Partitions"), 50, true)
	return req
}

// logIn performs the TLS handshake and SASL, if the cluster is secured.
func (c *limitedCluster) logIn(conn net.Conn, user string) (net.Conn, error) {
	if c.tls == nil {
		return conn, nil
	}
	secured := tls.Client(conn, c.tls)
	err := requestAll(secured, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"},
		&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: []byte("\x00" + user + "\x00secret")})
	return secured, cmp.Or(err, secured.SetDeadline(time.Time{}))
}

// dial opens a connection of a user. The caller must close it.
func (c *limitedCluster) dial(user, addr string) (net.Conn, error) {
	conn, err := net.DialTimeout("tcp", addr, victimTimeout)
	if err != nil {
		return nil, err
	}
	secured, err := c.logIn(conn, user)
	if err != nil {
		conn.Close()
		return nil, err
	}
	return secured, nil
}

// send sends req with a client id that has not been used yet. An error code anywhere in the response is returned as an
// error.
func (c *limitedCluster) send(conn net.Conn, req kmsg.Request, timeout time.Duration) (kmsg.Response, error) {
	if err := conn.SetDeadline(time.Now().Add(timeout)); err != nil {
		return nil, err
	}
	resp, err := (&harness.Conn{Conn: conn, ClientID: fmt.Sprint("client-", c.requests.Add(1))}).Request(req)
	if err == nil {
		err = kerr.ErrorForCode(firstErrorCode(reflect.ValueOf(resp)))
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", kmsg.NameForKey(req.Key()), err)
	}
	return resp, nil
}

// requestOnce is send on a new connection.
func (c *limitedCluster) requestOnce(user, addr string, req kmsg.Request, timeout time.Duration) (kmsg.Response, error) {
	conn, err := c.dial(user, addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return c.send(conn, req, timeout)
}

func (c *limitedCluster) retryUntilOK(t *testing.T, addr string, req kmsg.Request) (resp kmsg.Response) {
	t.Helper()
	harness.Eventually(t, 30*time.Second, 50*time.Millisecond, func() (err error) {
		resp, err = c.requestOnce(administrator, addr, req, 30*time.Second)
		return err
	})
	return resp
}

func (c *limitedCluster) setUp(t *testing.T, req kmsg.Request) kmsg.Response {
	t.Helper()
	return c.retryUntilOK(t, c.broker, req)
}

func (c *limitedCluster) quorum(t *testing.T) kmsg.DescribeQuorumResponseTopicPartition {
	resp := c.setUp(t, c.request(kmsg.DescribeQuorum, fields{"Topic": "__cluster_metadata"}))
	return resp.(*kmsg.DescribeQuorumResponse).Topics[0].Partitions[0]
}

// A neighbor is a well-behaved user, which never retries.
type neighbor struct {
	user     string
	requests func() []kmsg.Request // of one round
	pause    time.Duration         // between two rounds
	timeout  time.Duration         // for a new connection and one request on it
}

// repeating returns a neighbor that sends the same requests in each round.
func repeating(requests ...kmsg.Request) neighbor {
	return neighbor{tenant, func() []kmsg.Request { return requests }, 20 * time.Millisecond, victimTimeout}
}

// watch runs the rounds of a neighbor until stop is set, and one more after that.
func (c *limitedCluster) watch(t *testing.T, b neighbor, stop *atomic.Bool) {
	var slowest time.Duration
	var slowestAPI string
	defer func() { t.Logf("slowest request of %s: %s, %v", b.user, slowestAPI, slowest) }()
	for last := false; !last; time.Sleep(b.pause) {
		last = stop.Load()
		for _, req := range b.requests() {
			start := time.Now()
			if _, err := c.requestOnce(b.user, c.broker, req, victimTimeout); err != nil {
				t.Errorf("well-behaved user %s: %v", b.user, err)
				return
			}
			if took := time.Since(start).Round(time.Millisecond); took > slowest {
				slowest, slowestAPI = took, kmsg.NameForKey(req.Key())
			}
		}
	}
	if slowest > b.timeout {
		t.Errorf("a %s request of %s took %v, want at most %v", slowestAPI, b.user, slowest, b.timeout)
	}
}

// beside runs attack as a subtest while the neighbors work. None of their requests may fail, and no node may exit or
// reach nodeMemory.
func (c *limitedCluster) beside(t *testing.T, name string, attack func(t *testing.T), neighbors ...neighbor) {
	t.Run(name, func(t *testing.T) {
		var stop atomic.Bool
		var running sync.WaitGroup
		for _, b := range neighbors {
			running.Go(func() { c.watch(t, b, &stop) })
		}
		defer func() {
			stop.Store(true)
			running.Wait()
			var peaks []int64
			for i, n := range c.nodes {
				peak, err := probe.PeakRSS(n.Pid())
				if err = cmp.Or(err, probe.ResetPeak(n.Pid())); err != nil || peak >= nodeMemory {
					t.Errorf("node %d: peak RSS %d MB, %v", i+1, peak>>20, err)
				}
				peaks = append(peaks, peak>>20)
			}
			t.Logf("peak RSS %v MB", peaks)
		}()
		attack(t)
	})
	for _, n := range c.nodes {
		n.mustRun()
	}
}
