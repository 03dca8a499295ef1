//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/stelelog/stele/bench/probe"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// kafkaJVM are the flags of Kafka's own kafka-server-start.sh.
const kafkaJVM = "-Xmx1G -Xms1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent -Djava.awt.headless=true"

// deleteSoon removes deleted topics' files immediately, so that their writeback does not affect the next measurement.
const deleteSoon = "log.segment.delete.delay.ms=0"

// noGracePeriod is needed as well for Stele, which would keep a deleted topic for a day. These two are the only
// non-default settings.
const noGracePeriod = "log.discarded.retention.ms=0"

// server is a Stele or Kafka broker: a data directory, ports, and at most one process.
type server interface {
	name() string
	// format prepares an empty data directory for the first start.
	format() error
	// exec starts the process and does not wait for it.
	exec() error
	addr() string
	// tlsAddr returns the address of the TLS listener, if the server has one.
	tlsAddr() string
	// data returns the log directory.
	data() string
	pid() int
	dead() <-chan struct{}
	kill()
	// stop ends the process cleanly and removes its data.
	stop()
}

// process is the part of server shared by Stele and Kafka.
type process struct {
	dir         string
	port, cport int
	tls         bool
	tlsPort     int
	cpu         int              // CPU to pin to, or -1
	latest      *harness.Process // nil before the first start
}

func (p *process) fresh(b *bench) (err error) {
	p.dir, err = os.MkdirTemp(b.scratch, "node-")
	if err != nil {
		return err
	}
	p.port, err = harness.ReservePort()
	if err != nil {
		return err
	}
	p.tlsPort, err = harness.ReservePort()
	if err != nil {
		return err
	}
	p.cport, err = harness.ReservePort()
	return err
}

// startOn starts a process that may use only one processor, or all if cpu is -1.
func startOn(cmd *exec.Cmd, cpu int) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return pinned(cpu, cmd.Start)
}

// pinned calls start, and limits the process that it starts to one processor, unless cpu is -1.
func pinned(cpu int, start func() error) error {
	if cpu < 0 {
		return start()
	}
	// A child has the affinity of the thread that started it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var before, one unix.CPUSet
	if err := unix.SchedGetaffinity(0, &before); err != nil {
		return err
	}
	one.Set(cpu)
	if err := unix.SchedSetaffinity(0, &one); err != nil {
		return fmt.Errorf("bind to processor %d: %w", cpu, err)
	}
	return errors.Join(start(), unix.SchedSetaffinity(0, &before))
}

func (p *process) data() string { return filepath.Join(p.dir, "data") }
func (p *process) addr() string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(p.port)) }
func (p *process) controllerAddr() string {
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(p.cport))
}
func (p *process) pid() int              { return p.latest.Pid() }
func (p *process) dead() <-chan struct{} { return p.latest.Done }
func (p *process) kill()                 { p.latest.Kill() }

func (p *process) stop() {
	// If the launch of one server fails, the others are stopped too, and may not have been started.
	if p.latest != nil {
		_ = p.latest.Stop(20 * time.Second) // some rows have killed the process
	}
	os.RemoveAll(p.dir)
}

type stele struct {
	process
	b          *bench
	http       int // pprof port, or 0
	settings   []string
	configFile string // a server.properties, or empty
}

func (s *stele) name() string { return "stele" }

func (s *stele) format() (err error) {
	if s.b.profile != "" {
		s.http, err = harness.ReservePort()
		if err != nil {
			return err
		}
	}
	return s.fresh(s.b)
}

// httpAddr returns the pprof address, or "".
func (s *stele) httpAddr() string {
	if s.http == 0 {
		return ""
	}
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(s.http))
}

func (s *stele) exec() error {
	listeners, err := s.listenerSettings()
	if err != nil {
		return err
	}
	return s.serve(slices.Concat(listeners, s.settings, []string{"http.listen=" + s.httpAddr(), deleteSoon, noGracePeriod}))
}

// serve starts the process with exactly these settings.
func (s *stele) serve(settings []string) error {
	node := harness.Node{Binary: s.b.stele, ConfigFile: s.configFile, LogFile: filepath.Join(s.dir, "out.log")}
	err := pinned(s.cpu, func() error { return node.Start(s.data(), settings...) })
	s.latest = node.Process
	return err
}

type kafka struct {
	process
	settings []string // in addition to the defaults
	b        *bench
}

func (k *kafka) name() string { return "kafka" }

func (k *kafka) format() error {
	if err := k.fresh(k.b); err != nil {
		return err
	}
	listeners, err := k.listenerSettings()
	if err != nil {
		return err
	}
	return k.node().Format(k.b.ctx, "", slices.Concat([]string{deleteSoon}, listeners, k.settings)...)
}

func (k *kafka) node() *reference.Node {
	env := append(os.Environ(), "STELE_REFERENCE_SERVER_JVM="+kafkaJVM)
	return &reference.Node{Dir: k.dir, Port: k.port, ControllerPort: k.cport, Env: env}
}

func (k *kafka) exec() error {
	return pinned(k.cpu, func() (err error) {
		k.latest, err = k.node().Launch()
		return err
	})
}

// firstAck returns the time from since to the first acknowledged write.
func (b *bench) firstAck(s server, topic string, since time.Time) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(b.ctx, 2*time.Minute)
	defer cancel()
	at, _, err := probe.FirstAck(ctx, s.addr(), topic, nil, []byte("first"), s.dead())
	if err != nil {
		return 0, fmt.Errorf("%s: %w", s.name(), err)
	}
	return at.Sub(since), nil
}
