package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// Server is a [Node] that remembers its directory and settings, so that it can be started again. Its fields may be
// changed between two starts.
//
// [NewCluster] creates the servers of a cluster. Any other Server is a cluster of its own, with both roles. It keeps
// its addresses if it comes from [NewServer], and gets new ports at every start if it is created directly.
type Server struct {
	Node
	Dir      string        // the data directory
	Defaults []string      // the settings (name=value) of the whole suite or cluster
	Settings []string      // the settings of this server, which override Defaults
	Timeout  time.Duration // limits the waits for readiness and for a clean stop

	// The remaining fields are set by NewCluster or NewServer. Other servers only have Addr, once they are ready.

	ID             int32
	Addr           string // of the PLAINTEXT listener; empty for a dedicated controller
	ControllerAddr string // of the CONTROLLER listener; empty for a dedicated broker
	HTTPAddr       string // empty if the server does not serve HTTP
}

// NewServer returns a single server on dir that serves HTTP, and whose addresses are known before it starts and stay
// the same across restarts. It starts nothing. The caller must kill the processes that it starts.
func NewServer(t testing.TB, dir string) *Server {
	t.Helper()
	return &Server{Dir: dir, Addr: FreeAddr(t), ControllerAddr: FreeAddr(t), HTTPAddr: FreeAddr(t)}
}

// standalone reports whether the server was not created by NewCluster, whose IDs start at 1.
func (s *Server) standalone() bool { return s.ID == 0 }

// identity returns the settings that follow from the server's ID and addresses.
func (s *Server) identity() []string {
	if s.ConfigFile != "" {
		// The file is one for Apache Kafka: it has the ID and the listeners, but no HTTP address.
		return []string{"http.listen=" + s.HTTPAddr}
	}
	if s.standalone() && s.ControllerAddr == "" {
		return []string{AnyPorts, "http.listen="}
	}
	if s.standalone() {
		listeners := fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://%s", s.Addr, s.ControllerAddr)
		return []string{listeners, Voters(s.ControllerAddr), "http.listen=" + s.HTTPAddr}
	}
	settings := []string{fmt.Sprint("node.id=", s.ID), "http.listen=" + s.HTTPAddr}
	var listeners []string
	if s.Addr == "" {
		settings = append(settings, "process.roles=controller")
	} else {
		listeners = append(listeners, "PLAINTEXT://"+s.Addr)
	}
	if s.ControllerAddr == "" {
		settings = append(settings, "process.roles=broker")
	} else {
		listeners = append(listeners, "CONTROLLER://"+s.ControllerAddr)
	}
	return append(settings, "listeners="+strings.Join(listeners, ","))
}

// AnyPorts is the setting with which a combined broker and controller lets the system choose its loopback ports.
const AnyPorts = "listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0"

// Launch starts a process and does not wait for readiness, which may depend on other servers. The extra settings
// override all others, for this process only.
func (s *Server) Launch(t testing.TB, extra ...string) {
	t.Helper()
	if err := s.launch(extra); err != nil {
		t.Fatal(err)
	}
}

func (s *Server) launch(extra []string) error {
	dataDir := s.Dir
	if s.ConfigFile != "" {
		dataDir = "" // the file has log.dirs
	}
	return s.Start(dataDir, slices.Concat(s.identity(), s.Defaults, s.Settings, extra)...)
}

// AwaitReady waits until the process is ready. Call it at most once per [Server.Launch].
func (s *Server) AwaitReady(t testing.TB) {
	t.Helper()
	if err := s.awaitReady(); err != nil {
		t.Fatalf("%v: %v", s, err)
	}
}

func (s *Server) awaitReady() error {
	addr, err := s.WaitReady(s.Timeout)
	if s.standalone() {
		s.Addr = addr
	}
	return err
}

// Run starts a process and waits until it is ready.
func (s *Server) Run(t testing.TB) {
	t.Helper()
	s.Launch(t)
	s.AwaitReady(t)
}

// TryRun is [Server.Run] for a start that may fail, or that belongs to no single test. The error includes the log.
func (s *Server) TryRun() error {
	if err := s.launch(nil); err != nil {
		return err
	}
	return s.awaitReady()
}

// RunUntilReadyz starts a process and waits until /readyz reports that it is ready, which needs HTTPAddr. Unlike
// [Server.Run] it works with a LogFile, and ctx limits the wait. The error includes the end of the log.
func (s *Server) RunUntilReadyz(ctx context.Context) error {
	if err := s.launch(nil); err != nil {
		return err
	}
	if err := s.WaitReadyz(ctx, s.HTTPAddr); err != nil {
		return fmt.Errorf("%w\n%s", err, s.LogTail(failureLogLines))
	}
	return nil
}

// Shutdown stops the process with SIGTERM, and fails the test unless it exits in time with status 0.
func (s *Server) Shutdown(t testing.TB) {
	t.Helper()
	if err := s.Stop(s.Timeout); err != nil {
		t.Fatalf("stopping %v: %v\n%s", s, err, s.Log())
	}
}

// Restart shuts the server down and runs it again on the same data.
func (s *Server) Restart(t testing.TB) {
	t.Helper()
	s.Shutdown(t)
	s.Run(t)
}

// String names the server in messages.
func (s *Server) String() string {
	if s.standalone() {
		return "stele"
	}
	return fmt.Sprint("node ", s.ID)
}
