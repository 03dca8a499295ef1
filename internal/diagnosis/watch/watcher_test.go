package watch

import (
	"bufio"
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/diagnosis/notify"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// cluster has the Watchers of brokers 1 to 3 and a webhook, in virtual time. Its fault is that a fourth broker is down.
type cluster struct {
	t     *testing.T
	disks map[int32]*vfs.Mem
	stops map[int32]func()

	mu                      sync.Mutex
	watchers                map[int32]*Watcher // of the running brokers
	hasFault, webhookIsDown bool
	checksPanic             bool
	checksFail              error
	heartbeats              int
	cutOff                  int32 // from the other brokers and from the webhook
	receivers               []notify.Receiver
	checks, attempts        int
	received                []string
}

func inCluster(t *testing.T, test func(*cluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{t: t, disks: map[int32]*vfs.Mem{}, stops: map[int32]func(){}, watchers: map[int32]*Watcher{}}
		c.receivers = []notify.Receiver{{Name: notify.Webhook, URL: "http://localhost/hook"}}
		for id := int32(1); id <= 3; id++ {
			c.disks[id] = vfs.NewMem()
			c.start(id)
			chans.Sleep(t.Context(), time.Second)
		}
		c.expectWithin(time.Minute)
		test(c)
	})
}

func (c *cluster) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *cluster) setFault(on bool) { c.locked(func() { c.hasFault = on }) }

func (c *cluster) start(id int32) {
	var w *Watcher
	w = Open(Options{
		Broker: id, ClusterID: "shop", ClusterName: func() string { return "" }, Interval: 20 * time.Second,
		FS: c.disks[id], Dir: "/", Ledger: events.New(id, ""), Logger: slog.New(slog.DiscardHandler),
		Collect: func(context.Context, rules.Options) (_ *rules.Snapshot, err error) {
			c.locked(func() { err = c.checksFail })
			if err != nil {
				return nil, err
			}
			return c.snapshot(w), nil
		},
		Peers: func() []int32 { return []int32{id%3 + 1, (id+1)%3 + 1} },
		Exchange: func(_ context.Context, peer int32, request extension.WatchExchange) (extension.WatchExchange, error) {
			c.mu.Lock()
			other, isCut := c.watchers[peer], c.cutOff == id || c.cutOff == peer
			c.mu.Unlock()
			if other == nil || isCut {
				return extension.WatchExchange{}, errors.New("unreachable")
			}
			return other.Exchange(request), nil
		},
		Receivers: func() (receivers []notify.Receiver) {
			c.locked(func() { receivers = slices.Clone(c.receivers) })
			return receivers
		},
		Sender: notify.Sender{Dial: func(context.Context, string, string) (net.Conn, error) { return c.dialWebhook(id) }},
	})
	c.locked(func() { c.watchers[id] = w })
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	running.Go(func() { w.Run(ctx) })
	running.Go(func() { w.KeepSaved(ctx) })
	c.stops[id] = func() {
		c.locked(func() { delete(c.watchers, id) })
		cancel()
		running.Wait()
	}
	c.t.Cleanup(c.stops[id])
}

func (c *cluster) snapshot(w *Watcher) *rules.Snapshot {
	s := &rules.Snapshot{Now: time.Now(), Watch: new(w.Status(extension.IncidentQuery{}))}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.checks++
	if c.checksPanic {
		panic("a bug")
	}
	refused := &admin.ContactFailure{Kind: admin.ConnectionRefused}
	if c.cutOff == w.opts.Broker {
		s.QuorumFailure = refused
		return s
	}
	s.Quorum = &kmsg.DescribeQuorumResponseTopicPartition{}
	if c.hasFault {
		s.Brokers = []admin.Probe{{Broker: admin.Broker{Broker: 4, Fenced: true}, Failure: refused}}
	}
	return s
}

func (c *cluster) dialWebhook(from int32) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.attempts++
	if c.webhookIsDown || c.cutOff == from {
		return nil, errors.New("unreachable")
	}
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		req, err := http.ReadRequest(bufio.NewReader(server))
		if err != nil {
			c.t.Error(err)
			return
		}
		if req.Method == http.MethodGet {
			c.locked(func() { c.heartbeats++ })
			fmt.Fprint(server, "HTTP/1.1 204 No Content\r\n\r\n")
			return
		}
		var m notify.Message
		body, err := io.ReadAll(req.Body)
		if err := errors.Join(err, json.Unmarshal(body, &m)); err != nil {
			c.t.Error(err)
		}
		c.locked(func() { c.received = append(c.received, fmt.Sprint(m.Status, " ", m.Incident.Cause.Check)) })
		fmt.Fprint(server, "HTTP/1.1 204 No Content\r\n\r\n")
	}()
	return client, nil
}

// expectWithin lets time pass, in which the webhook must get exactly these messages.
func (c *cluster) expectWithin(period time.Duration, want ...string) {
	c.t.Helper()
	chans.Sleep(c.t.Context(), period)
	var got []string
	c.locked(func() { got, c.received = c.received, nil })
	if !slices.Equal(got, want) {
		c.t.Fatalf("within %v the webhook got %q, want %q", period, got, want)
	}
}

func TestOnlyOneBrokerRunsTheChecks(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.locked(func() { c.cutOff = 2 })
		c.expectWithin(time.Minute)
		c.locked(func() { c.cutOff = 0 })
		c.expectWithin(time.Minute)
		c.locked(func() { c.checks = 0 })
		c.expectWithin(10 * time.Minute)
		c.locked(func() {
			if c.checks != 30 {
				c.t.Errorf("got %d checks in ten minutes, want 30", c.checks)
			}
		})
	})
}

func TestTheSuccessorOfAWatcherEndsItsIncidentWithoutRepeatingIt(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.setFault(true)
		c.expectWithin(2*time.Minute, "opened broker-down")
		c.stops[1]()
		c.expectWithin(10 * time.Minute)
		c.setFault(false)
		c.expectWithin(2*time.Minute, "ended broker-down")
		// On the disk of broker 1, the incident is still open.
		c.start(1)
		c.stops[2]()
		c.expectWithin(10 * time.Minute)
	})
}

func TestIncidentsSurviveARestartOfAllBrokers(t *testing.T) {
	inCluster(t, func(c *cluster) {
		began := time.Now()
		c.setFault(true)
		c.expectWithin(2*time.Minute, "opened broker-down")
		for _, stop := range c.stops {
			stop()
		}
		c.start(3)
		c.expectWithin(10 * time.Minute)
		c.setFault(false)
		c.expectWithin(2*time.Minute, "ended broker-down")
		for query, want := range map[extension.IncidentQuery]int{
			{}: 0, {Since: began}: 1, {Since: time.Now()}: 0, {Since: began.Add(-time.Hour), Until: began}: 0,
		} {
			if got := c.watchers[3].Status(query).Incidents; len(got) != want {
				c.t.Errorf("%+v selects %d incidents, want %d", query, len(got), want)
			}
		}
	})
}

func TestABrokerThatWasCutOffSendsNoFalseAlarmsWhenItReturns(t *testing.T) {
	inCluster(t, func(c *cluster) {
		for id := int32(1); id <= 3; id++ {
			c.locked(func() { c.cutOff = id })
			c.expectWithin(time.Hour)
			c.locked(func() { c.cutOff = 0 })
			c.expectWithin(time.Hour)
		}
	})
}

func TestAFailingReceiverIsAFindingAndLearnsWhatItHasMissed(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.locked(func() { c.webhookIsDown, c.hasFault = true, true })
		c.expectWithin(time.Hour)
		c.setFault(false)
		c.expectWithin(time.Hour)
		c.locked(func() {
			if c.attempts > 130 {
				c.t.Errorf("got %d attempts in two hours, want one for each of two messages every two minutes", c.attempts)
			}
			c.webhookIsDown = false
		})
		c.expectWithin(time.Hour, "ended broker-down", "opened notifications-failing", "ended notifications-failing")
	})
}

func TestAReceiverOfCriticalProblemsHearsNothingOfAWarning(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.locked(func() { c.receivers[0].CriticalOnly, c.hasFault = true, true })
		c.expectWithin(10 * time.Minute)
		c.setFault(false)
		c.expectWithin(10 * time.Minute)
		c.locked(func() { c.receivers[0].CriticalOnly = false })
		c.expectWithin(10 * time.Minute)
	})
}

func TestAPanicInACheckIsReportedAndEndsNeitherTheBrokerNorAnIncident(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.setFault(true)
		c.expectWithin(2*time.Minute, "opened broker-down")
		c.locked(func() { c.checksPanic = true })
		c.expectWithin(2*time.Hour, "opened watch-failed")
		c.locked(func() { c.checksPanic = false })
		c.expectWithin(10*time.Minute, "ended watch-failed")
	})
}

func TestExpiredCertificatesAreCriticalAndStopTheHeartbeat(t *testing.T) {
	inCluster(t, func(c *cluster) {
		expired := fmt.Errorf("connecting: %w", x509.CertificateInvalidError{Reason: x509.Expired})
		c.locked(func() {
			c.receivers = []notify.Receiver{
				{Name: notify.Heartbeat, URL: "http://localhost/beat"}, {Name: notify.Webhook, URL: "http://localhost/hook", CriticalOnly: true},
			}
			c.checksFail = expired
		})
		c.expectWithin(2*time.Minute, "opened "+rules.WatchFailed)
		c.locked(func() {
			if c.heartbeats > 0 {
				c.t.Errorf("got %d heartbeats from a cluster that cannot check itself, want none", c.heartbeats)
			}
			c.checksFail = nil
		})
		c.expectWithin(5*time.Minute, "ended "+rules.WatchFailed)
		c.locked(func() {
			if c.heartbeats == 0 {
				c.t.Error("want the heartbeats to resume")
			}
		})
		if got := rules.FailedCheck(1, expired, extension.LatestCheck{})[0].Summary; !strings.Contains(got, "certificates") {
			c.t.Errorf("got %q, want the certificates to be named", got)
		}
	})
}
