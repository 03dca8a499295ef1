//go:build chaos

package chaos

import (
	"cmp"
	"fmt"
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
}

func newLimitedCluster(t *testing.T) *limitedCluster {
	c := &limitedCluster{versions: map[kmsg.Key]int16{}, served: map[kmsg.Key][]string{}}
	for range 3 {
		c.controllers = append(c.controllers, harness.FreeAddr(t))
	}
	for i := range 3 {
		wrap := limitMemory(t) // first, so that its cleanup runs after the node's
		n := newNode(t)
		n.Prefix, n.settings = wrap, []string{
			fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://%s", n.addr(), c.controllers[i]), "http.listen=",
			"client.telemetry.otlp.url=http://127.0.0.1:1/v1/metrics",
			fmt.Sprint("node.id=", i+1), "cluster.id=chaos", harness.Voters(c.controllers...),
		}
		n.start()
		c.nodes = append(c.nodes, n)
	}
	c.broker = c.nodes[0].addr()
	c.learnAPIs(t, c.broker)
	c.setUp(t, c.request(kmsg.CreateTopics, newTopic(1))) // succeeds once all brokers are registered
	c.learnAPIs(t, c.controllers[c.quorum(t).LeaderID-1])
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
	for _, api := range retryUntilOK(t, addr, kmsg.NewPtrApiVersionsRequest()).(*kmsg.ApiVersionsResponse).ApiKeys {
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

// requestOnce sends req on a new connection. An error code anywhere in the response is returned as an error.
func requestOnce(addr string, req kmsg.Request, timeout time.Duration) (kmsg.Response, error) {
	conn, err := probe.Dial(addr, timeout)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	resp, err := conn.Request(req)
	if err == nil {
		err = kerr.ErrorForCode(firstErrorCode(reflect.ValueOf(resp)))
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", kmsg.NameForKey(req.Key()), err)
	}
	return resp, nil
}

func retryUntilOK(t *testing.T, addr string, req kmsg.Request) (resp kmsg.Response) {
	t.Helper()
	harness.Eventually(t, 30*time.Second, 50*time.Millisecond, func() (err error) {
		resp, err = requestOnce(addr, req, 30*time.Second)
		return err
	})
	return resp
}

func (c *limitedCluster) setUp(t *testing.T, req kmsg.Request) kmsg.Response {
	t.Helper()
	return retryUntilOK(t, c.broker, req)
}

func (c *limitedCluster) quorum(t *testing.T) kmsg.DescribeQuorumResponseTopicPartition {
	resp := c.setUp(t, c.request(kmsg.DescribeQuorum, fields{"Topic": "__cluster_metadata"}))
	return resp.(*kmsg.DescribeQuorumResponse).Topics[0].Partitions[0]
}

// beside runs attack as a subtest while a client repeats the victim requests without retries. None of them may fail,
// and no node may exit or reach nodeMemory.
func (c *limitedCluster) beside(t *testing.T, name string, victim []kmsg.Request, attack func(t *testing.T)) {
	t.Run(name, func(t *testing.T) {
		var stop atomic.Bool
		var slowest time.Duration
		var slowestAPI string
		var running sync.WaitGroup
		running.Go(func() {
			for last := false; !last; time.Sleep(20 * time.Millisecond) {
				last = stop.Load()
				for _, req := range victim {
					start := time.Now()
					if _, err := requestOnce(c.broker, req, victimTimeout); err != nil {
						t.Errorf("well-behaved client: %v", err)
						return
					}
					if took := time.Since(start).Round(time.Millisecond); took > slowest {
						slowest, slowestAPI = took, kmsg.NameForKey(req.Key())
					}
				}
			}
		})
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
			t.Logf("peak RSS %v MB, slowest well-behaved request: %s, %v", peaks, slowestAPI, slowest)
		}()
		attack(t)
	})
	for _, n := range c.nodes {
		n.mustRun()
	}
}
