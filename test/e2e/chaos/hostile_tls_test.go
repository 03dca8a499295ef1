//go:build chaos

package chaos

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/pki"
)

const stalledHandshakes = 5000

// tlsNode is a node with nodeMemory, a SASL_SSL listener for the test's clients and a plaintext one to set it up.
type tlsNode struct {
	*node
	secured string // address
	config  *tls.Config
}

// TestHostileTLSClients: stalled handshakes, slow senders and slow readers cause no error for a client without retries,
// on its open connection or on new ones, and the node's memory stays bounded. Slow senders do delay it: over
// TLS, a complete request cannot pass them in the queue for memory.
func TestHostileTLSClients(t *testing.T) {
	wrap, ca := limitMemory(t), pki.NewCA("CA")
	n := &tlsNode{node: newNode(t), secured: harness.FreeAddr(t), config: ca.ClientConfig("localhost", nil)}
	store := filepath.Join(n.dir, "node.pem")
	must(t, os.WriteFile(store, ca.Issue("node", "localhost").PEM(), 0o600))
	n.Prefix, n.settings = wrap, append(n.settings,
		fmt.Sprintf("listeners=PLAINTEXT://%s,SASL_SSL://%s,CONTROLLER://%s", n.addr(), n.secured, harness.FreeAddr(t)),
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT",
		"ssl.keystore.type=PEM", "ssl.keystore.location="+store, "sasl.enabled.mechanisms=PLAIN",
		"listener.name.sasl_ssl.plain.sasl.jaas.config="+
			`org.apache.kafka.common.security.plain.PlainLoginModule required user_app="secret";`)
	n.start()
	n.mustAck("victim", "first")
	n.mustAck("large", "first")
	conn, err := probe.Dial(n.addr(), time.Minute)
	must(t, err)
	defer conn.Close()
	for range 30 {
		_, err := conn.Produce("large", 0, nil, make([]byte, 900_000))
		must(t, err)
	}

	n.beside(t, "stalled handshakes from the client's address", aboveIdle, func(t *testing.T) {
		n.stall(t, "127.0.0.1", false)
	})
	n.beside(t, "stalled handshakes that reconnect", aboveIdle, func(t *testing.T) { n.stall(t, "127.0.0.2", true) })
	n.beside(t, "slow senders", nodeMemory, func(t *testing.T) {
		var starts [][]byte
		for size, conns := range map[int]int{100_000: 100, 1 << 20: 50, 30 << 20: 5} {
			frame := framed(append(header(kmsg.Produce.Int16(), 9, true), make([]byte, size)...))
			starts = append(starts, slices.Repeat([][]byte{frame[:5000], frame[:size/3], frame[:size-100]}, conns)...)
		}
		holdOpenAfter(t, n.secured, n.login, starts, 1)
	})
	n.beside(t, "slow readers", nodeMemory, func(t *testing.T) {
		fetches := slices.Repeat([][]byte{bytes.Repeat(frameOf(fetchOf("large", 0, 20<<20, 0, 1)), 20)}, 100)
		holdOpenAfter(t, n.secured, n.login, fetches, 0)
	})
}

// login performs the TLS handshake and SASL.
func (n *tlsNode) login(conn net.Conn) (net.Conn, error) {
	secured := tls.Client(conn, n.config)
	err := requestAll(secured, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"},
		&kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: []byte("\x00app\x00secret")})
	return secured, cmp.Or(err, secured.SetDeadline(time.Time{}))
}

func requestAll(conn net.Conn, requests ...kmsg.Request) error {
	for _, req := range requests {
		resp, err := probe.Over(conn, 2*victimTimeout).Request(req)
		if err == nil {
			err = kerr.ErrorForCode(firstErrorCode(reflect.ValueOf(resp)))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", kmsg.NameForKey(req.Key()), err)
		}
	}
	return nil
}

// stall opens connections that stop before the TLS handshake, inside its largest possible message, or before SASL.
func (n *tlsNode) stall(t *testing.T, from string, reconnect bool) {
	ctx, cancel := context.WithTimeout(t.Context(), victimTimeout)
	defer cancel()
	// A record with the first 16 KiB of a ClientHello of 64 KiB.
	hello := append([]byte{22, 3, 1, 0x40, 0, 1, 0, 0xff, 0xff}, make([]byte, 16<<10-4)...)
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
	var opened atomic.Int64
	inParallel(stalledHandshakes, func(i int) {
		// Starting all at once would also stall the well-behaved client, which runs in this process.
		<-time.After(time.Duration(i) * 400 * time.Microsecond)
		for first := true; first || (reconnect && ctx.Err() == nil); first = false {
			conn, err := dialer.DialContext(ctx, "tcp", n.secured)
			if err != nil {
				return
			}
			opened.Add(1)
			_ = conn.(*net.TCPConn).SetLinger(0)
			stop := context.AfterFunc(ctx, func() { conn.Close() })
			switch i % 10 { // errors mean that the node has closed the connection
			case 0:
				_ = tls.Client(conn, n.config).Handshake()
			case 1, 2, 3, 4:
				_, _ = conn.Write(hello)
			}
			_, _ = io.Copy(io.Discard, conn)
			stop()
			conn.Close()
		}
	})
	if t.Logf("%d connections", opened.Load()); opened.Load() < stalledHandshakes {
		t.Error("not all connections were opened")
	}
}

// beside runs attack while one client repeats requests on an open connection, and another on new ones.
func (n *tlsNode) beside(t *testing.T, name string, maxRSS int64, attack func(t *testing.T)) {
	produce := kmsg.NewPtrProduceRequest()
	produce.Version, produce.Acks, produce.TimeoutMillis = 9, -1, 30_000
	produce.Topics = []kmsg.ProduceRequestTopic{
		{Topic: "victim", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: batchOf(1, 100_000, 0)}}},
	}
	connect := func() (net.Conn, error) {
		conn, err := net.DialTimeout("tcp", n.secured, 2*victimTimeout)
		if err != nil {
			return nil, err
		}
		return n.login(conn)
	}
	use := func(conn net.Conn) error { return requestAll(conn, produce, fetchOf("victim", 0, 200_000, 0, 1)) }
	t.Run(name, func(t *testing.T) {
		open, err := connect()
		must(t, err)
		defer open.Close()
		must(t, probe.ResetPeak(n.Pid()))
		var stop atomic.Bool
		var running sync.WaitGroup
		for kind, once := range map[string]func() error{
			"open connection": func() error { return use(open) },
			"new connections": func() error {
				conn, err := connect()
				if err != nil {
					return err
				}
				defer conn.Close()
				return use(conn)
			},
		} {
			running.Go(func() {
				count, slowest := 0, time.Duration(0)
				for tick := time.Tick(20 * time.Millisecond); !stop.Load(); <-tick {
					start := time.Now()
					if err := once(); err != nil {
						t.Errorf("%s: %v", kind, err)
						return
					}
					count, slowest = count+1, max(slowest, time.Since(start))
				}
				t.Logf("%s: %d rounds, the slowest took %v", kind, count, slowest.Round(time.Millisecond))
			})
		}
		attack(t)
		stop.Store(true)
		running.Wait()
		peak, err := probe.PeakRSS(n.Pid())
		must(t, err)
		if t.Logf("peak RSS %d MB", peak>>20); peak > maxRSS {
			t.Errorf("want at most %d MB", maxRSS>>20)
		}
	})
	n.mustRun()
}
