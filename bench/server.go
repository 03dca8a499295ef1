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
// It is the only non-default setting.
const deleteSoon = "log.segment.delete.delay.ms=0"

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
	cpu         int // CPU to pin to, or -1
	cmd         *exec.Cmd
	done        chan struct{}
}

func (p *process) fresh(b *bench) (err error) {
	if p.dir, err = os.MkdirTemp(b.scratch, "node-"); err != nil {
		return err
	}
	if p.port, err = reference.FreePort(); err != nil {
		return err
	}
	if p.tlsPort, err = reference.FreePort(); err != nil {
		return err
	}
	p.cport, err = reference.FreePort()
	return err
}

func (p *process) start(cmd *exec.Cmd) error {
	log, err := os.OpenFile(filepath.Join(p.dir, "out.log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd.Stdout, cmd.Stderr = log, log
	if err := startOn(cmd, p.cpu); err != nil {
		return err
	}
	done := make(chan struct{})
	p.cmd, p.done = cmd, done
	go func() {
		_ = cmd.Wait()
		close(done)
	}()
	return nil
}

// startOn starts a process that may use only one processor, or all if cpu is -1.
func startOn(cmd *exec.Cmd, cpu int) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if cpu < 0 {
		return cmd.Start()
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
	return errors.Join(cmd.Start(), unix.SchedSetaffinity(0, &before))
}

func (p *process) data() string          { return filepath.Join(p.dir, "data") }
func (p *process) addr() string          { return net.JoinHostPort("127.0.0.1", strconv.Itoa(p.port)) }
func (p *process) pid() int              { return p.cmd.Process.Pid }
func (p *process) dead() <-chan struct{} { return p.done }

func (p *process) kill() {
	_ = p.cmd.Process.Kill()
	<-p.done
}

func (p *process) stop() {
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(20 * time.Second):
		p.kill()
	}
	os.RemoveAll(p.dir)
}

type stele struct {
	process
	b        *bench
	http     int // pprof port, or 0
	settings []string
}

func (s *stele) name() string { return "stele" }

func (s *stele) format() (err error) {
	if s.b.profile != "" {
		if s.http, err = reference.FreePort(); err != nil {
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
	settings := slices.Concat(listeners, s.settings, []string{"http.listen=" + s.httpAddr(), deleteSoon})
	return s.start(exec.Command(s.b.stele, append([]string{"serve", "--data-dir", s.data()},
		harness.SetFlags(settings...)...)...))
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
	format := []string{"format", k.dir, strconv.Itoa(k.port), strconv.Itoa(k.cport), deleteSoon}
	_, err = reference.Run(k.b.ctx, slices.Concat(format, listeners, k.settings)...)
	return err
}

func (k *kafka) exec() error {
	script, err := reference.Script()
	if err != nil {
		return err
	}
	cmd := exec.Command(script, "serve", k.dir, strconv.Itoa(k.port), strconv.Itoa(k.cport))
	cmd.Env = append(os.Environ(), "STELE_REFERENCE_SERVER_JVM="+kafkaJVM)
	return k.start(cmd)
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
