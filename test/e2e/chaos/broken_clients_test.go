//go:build chaos

package chaos

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
)

// usage is a node's resource usage.
type usage struct {
	descriptors, goroutines int
	resident                int64
}

func (b usage) String() string {
	return fmt.Sprintf("%d descriptors, %d goroutines, %d MB", b.descriptors, b.goroutines, b.resident>>20)
}

var goroutineTotal = regexp.MustCompile(`goroutine profile: total (\d+)`)

// usage samples the process, and gets the goroutine count from its HTTP listener.
func (n *node) usage(httpPort int) usage {
	n.t.Helper()
	fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.Pid()))
	if err != nil {
		n.t.Fatal(err)
	}
	resp, err := http.Get(fmt.Sprintf("http://127.0.0.1:%d/debug/pprof/goroutine?debug=1", httpPort))
	if err != nil {
		n.t.Fatal(err)
	}
	defer resp.Body.Close()
	http.DefaultClient.CloseIdleConnections()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		n.t.Fatal(err)
	}
	m := goroutineTotal.FindSubmatch(text)
	if m == nil {
		n.t.Fatalf("no goroutines in %.200s", text)
	}
	goroutines, _ := strconv.Atoi(string(m[1]))
	resident, err := probe.RSS(n.Pid())
	if err != nil {
		n.t.Fatal(err)
	}
	return usage{len(fds), goroutines, resident}
}

// All resources of a connection are released soon after connections.max.idle.ms if the client half-closes or resets it
// during a delayed fetch, sends half a frame, or never reads a large response.
func TestBrokenAndVanishedClientsAreReleased(t *testing.T) {
	port := harness.FreePort(t)
	n := newNode(t, "connections.max.idle.ms=5000", fmt.Sprintf("http.listen=127.0.0.1:%d", port))
	n.start()
	n.mustAck("probe", "probe-1")
	n.createTopic("large", 1)
	n.fill("large", 6, 900_000)
	n.settled(6 * time.Second) // let the setup connections go idle
	before := n.usage(port)
	if err := probe.ResetPeak(n.Pid()); err != nil {
		t.Fatal(err)
	}

	parked := frameOf(fetchOf("probe", 1, 1<<20, 30*time.Second, 1<<20)) // never satisfied
	unread := frameOf(fetchOf("large", 0, 5<<20, 0, 1))
	open := func(count int, frame []byte) (conns []*net.TCPConn) {
		for range count {
			c, err := n.send(frame)
			if err != nil {
				t.Fatal(err)
			}
			conns = append(conns, c.(*net.TCPConn))
		}
		return conns
	}
	by := startBystander(n)
	halves, resets := open(250, parked), open(250, parked)
	silent, deaf := open(200, parked[:len(parked)/2]), open(200, unread)
	time.Sleep(500 * time.Millisecond)
	during := n.usage(port)
	for _, c := range halves {
		_ = c.CloseWrite()
	}
	for _, c := range resets {
		_ = c.SetLinger(0)
		_ = c.Close()
	}
	begun := time.Now()
	var after usage
	// The counts include the bystander's and the monitoring connections.
	gone := func(b usage) bool {
		return b.descriptors <= before.descriptors+20 && b.goroutines <= before.goroutines+60
	}
	_ = harness.PollFor(20*time.Second, 100*time.Millisecond, func() error { // reported below, with the figures
		after = n.usage(port)
		return harness.Expect(gone(after), "the usage is %v", after)
	})
	took := time.Since(begun)
	served := by.mustStop(t)
	peak, err := probe.PeakRSS(n.Pid())
	if err != nil {
		t.Fatal(err)
	}
	for _, conns := range [][]*net.TCPConn{halves, silent, deaf} {
		for _, c := range conns {
			c.Close()
		}
	}
	t.Logf("before: %v; with 900 of them: %v; %v later: %v; peak %d MB; bystander %v", before, during,
		took.Round(100*time.Millisecond), after, peak>>20, served)
	if !gone(after) || took > 12*time.Second {
		t.Errorf("what vanished is still there after %v: %v instead of %v", took, after, before)
	}
	if during.descriptors < before.descriptors+800 {
		t.Errorf("the clients were not there: %v", during)
	}
	if peak-before.resident > aboveIdle {
		t.Errorf("%d MB above before, want at most %d", (peak-before.resident)>>20, aboveIdle>>20)
	}
	if served.p99 > maxBystanderP99 {
		t.Errorf("a bystander was harmed: %v", served)
	}
}
