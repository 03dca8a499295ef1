package virtual

import (
	"context"
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// An Operation is what a command does, with the check of its result.
type Operation struct {
	// Run performs the operation with a client that meets the fault.
	Run func(ctx context.Context, client *kgo.Client) error
	// Check is called as soon as Run has succeeded, while the fault lasts. It returns an error unless what Run has
	// reported is true.
	Check func() error
	// MayFail allows Run to fail because of the fault. A second Run must then succeed, once the cluster has healed.
	MayFail bool
}

// A fault is what happens at one request of an operation. It lasts until the operation has been checked.
type fault string

const (
	killBefore     fault = "the broker is killed before it receives the request"
	killAfter      fault = "the broker is killed after it has acted, and the response is lost"
	killController fault = "the active controller is killed"
	lagBehind      fault = "the metadata of the broker begins to lag"
)

var faults = []fault{killBefore, killAfter, killController, lagBehind}

// sweepLag is far longer than an operation takes in a healthy cluster.
const sweepLag = time.Second

// runLimit allows a run two failovers. A run that needs longer has waited for a timeout, which no operator would sit through.
const runLimit = 50 * time.Second

// runsPerCluster keeps the topics of earlier runs from slowing down the later runs.
const runsPerCluster = 12

// Sweep runs an operation once without a fault, and then with each fault at each of the operation's requests in turn. Each
// time the operation must finish and be true or, with Operation.MayFail, fail and be safe to run again.
//
// Several runs share a Trio with these settings, which heals between them. prepare is called before each run, and gets a new
// name for the topic, group or user of that run.
//
// All combinations take up to some minutes, and run with SWEEP=all, as in `make operations`. Otherwise each fault occurs at one
// request, spread over the operation. SWEEP=7 selects the seventh request, and STELE_LOGS=1 prints the nodes' logs.
func Sweep(t *testing.T, settings []string, prepare func(c *Trio, name string) Operation) {
	t.Helper()
	t.Parallel()
	var pending []*injector
	for run := 0; run == 0 || len(pending) > 0; {
		synctest.Test(t, func(t *testing.T) {
			c := NewTrio(t, settings...)
			for range runsPerCluster {
				operation := prepare(c, fmt.Sprint("run", run))
				if run == 0 {
					pending = selectFaults(c.try(operation, &injector{}))
				} else {
					c.try(operation, pending[0])
					pending = pending[1:]
				}
				run++
				if len(pending) == 0 {
					return
				}
			}
		})
	}
}

// selectFaults returns the faults for an operation with so many requests.
func selectFaults(requests int) (selected []*injector) {
	choice := os.Getenv("SWEEP")
	for i, f := range faults {
		for request := 1; request <= requests; request++ {
			isSample := choice == "" && request == 1+i*requests/len(faults)
			if isSample || choice == "all" || choice == strconv.Itoa(request) {
				selected = append(selected, &injector{fault: f, at: request})
			}
		}
	}
	return selected
}

// try runs an operation with a fault, and heals the cluster. It returns the number of requests.
func (c *Trio) try(operation Operation, faulty *injector) (requests int) {
	faulty.cluster = c
	ctx, cancel := context.WithTimeout(c.T.Context(), runLimit)
	defer cancel()
	client := c.NewClient(kgo.Dialer(faulty.dial))
	err := operation.Run(ctx, client)
	requests, situation := faulty.finish()
	client.Close()
	if requests == 0 {
		c.T.Fatal("the operation has sent no request with the client that Run is given")
	}
	if err != nil && operation.MayFail && faulty.fault != "" {
		c.Heal()
		situation += fmt.Sprintf(", and again after the error %q", err)
		again, cancel := context.WithTimeout(c.T.Context(), runLimit)
		defer cancel()
		err = operation.Run(again, c.NewClient())
	}
	if err != nil {
		c.T.Errorf("%s: want the operation to succeed, got: %v", situation, err)
	} else if err := operation.Check(); err != nil {
		c.T.Errorf("%s: the operation has succeeded, but: %v", situation, err)
	}
	c.Heal()
	return requests
}

// An injector counts the requests of a client, and causes a fault at one of them.
type injector struct {
	cluster *Trio
	fault   fault
	at      int // the number of the request, from 1

	mu        sync.Mutex
	requests  int
	situation string // describes the fault once it has occurred
	finished  bool
}

func (in *injector) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := in.cluster.Network.Attach(0).Dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	var broker int
	if _, err := fmt.Sscanf(address, "n%d:", &broker); err != nil {
		return nil, err
	}
	return &faultyConn{Conn: conn, injector: in, broker: broker}, nil
}

// count notes a request, and returns the fault that is due, or "".
func (in *injector) count(key kmsg.Key, broker int) fault {
	in.mu.Lock()
	defer in.mu.Unlock()
	// Each connection begins with ApiVersions. A fault there is like a fault just before the request that follows.
	if key == kmsg.ApiVersions || in.finished {
		return ""
	}
	in.requests++
	if in.requests != in.at {
		return ""
	}
	in.situation = fmt.Sprintf("at request %d (%s to broker %d), %s", in.at, key.Name(), broker, in.fault)
	return in.fault
}

// finish prevents further faults. It returns the number of requests, and describes the fault.
func (in *injector) finish() (requests int, situation string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.finished = true
	if in.situation == "" {
		return in.requests, "without a fault"
	}
	return in.requests, in.situation
}

// kill kills a node, unless the operation has returned: a response that nobody waits for may be read much later.
func (in *injector) kill(id int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.finished {
		in.cluster.crash(id)
	}
}

// faultyConn is a client's connection to a broker. The client sends each request in a single write.
type faultyConn struct {
	net.Conn
	injector *injector
	broker   int

	mu            sync.Mutex
	losesResponse bool
}

func (c *faultyConn) Write(frame []byte) (int, error) {
	switch c.injector.count(keyOf(frame), c.broker) {
	case killBefore:
		c.injector.kill(c.broker)
	case killAfter:
		c.mu.Lock()
		c.losesResponse = true
		c.mu.Unlock()
	case killController:
		c.injector.kill(c.injector.cluster.ActiveController())
	case lagBehind:
		c.injector.cluster.LagMetadata(c.broker, sweepLag)
	}
	return c.Conn.Write(frame)
}

func (c *faultyConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.mu.Lock()
	losesResponse := c.losesResponse
	c.mu.Unlock()
	if err != nil || !losesResponse {
		return n, err
	}
	c.injector.kill(c.broker)
	return 0, &net.OpError{Op: "read", Net: "tcp", Err: os.NewSyscallError("read", syscall.ECONNRESET)}
}
