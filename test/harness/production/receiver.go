package production

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"sync/atomic"
)

// message is a notification, as a webhook gets it.
type message struct {
	Status   string
	Incident struct{ Cause struct{ Check string } }
	Title    string
	Text     string

	site string // the directory of the site whose webhook has got the message
}

// receiver is the webhook and the heartbeat service of all sites.
type receiver struct {
	server *httptest.Server
	pushes atomic.Int64 // of client metrics

	mu         sync.Mutex
	messages   []message      // without the test messages of `stele notify`
	heartbeats map[string]int // by the directory of a site
}

func startReceiver(c *Cluster) *receiver {
	r := &receiver{heartbeats: map[string]int{}}
	routes := http.NewServeMux()
	routes.HandleFunc("/heartbeat/{site}", func(_ http.ResponseWriter, request *http.Request) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.heartbeats[request.PathValue("site")]++
	})
	routes.HandleFunc("/metrics/{site}", func(http.ResponseWriter, *http.Request) { r.pushes.Add(1) })
	routes.HandleFunc("/slack/{site}", func(http.ResponseWriter, *http.Request) {}) // the webhook gets the same messages
	routes.HandleFunc("/webhook/{site}", func(_ http.ResponseWriter, request *http.Request) {
		body, err := io.ReadAll(request.Body)
		if err != nil {
			return // the broker was killed, and the next one sends the message again
		}
		m := message{site: request.PathValue("site")}
		if err := json.Unmarshal(body, &m); err != nil {
			c.Errorf("the webhook got %q, want JSON: %v", body, err)
		}
		if m.Status == "test" {
			return
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.messages = append(r.messages, m)
	})
	listener, err := net.Listen("tcp", OperatorAddress+":0")
	c.must(err)
	r.server = &httptest.Server{Listener: listener, Config: &http.Server{Handler: routes}}
	r.server.Start()
	c.Cleanup(r.server.Close)
	return r
}

// ReceiverURL returns the URL of a site's receiver of a kind: "webhook" or "heartbeat", which every site has, "slack",
// or "metrics" for an OpenTelemetry collector.
func (c *Cluster) ReceiverURL(site Site, kind string) string {
	return fmt.Sprintf("%s/%s/%s", c.receiver.server.URL, kind, site.Dir)
}

func (r *receiver) received() []message {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.messages)
}

// Heartbeats returns how often a site has reported that it has checked itself.
func (c *Cluster) Heartbeats(site Site) int {
	c.receiver.mu.Lock()
	defer c.receiver.mu.Unlock()
	return c.receiver.heartbeats[site.Dir]
}

// MetricsPushes returns how often the collector has got metrics of clients.
func (c *Cluster) MetricsPushes() int64 { return c.receiver.pushes.Load() }
