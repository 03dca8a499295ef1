//go:build interop

package interop

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/reference"
)

// target is a running broker under test: Stele, or Apache Kafka when STELE_INTEROP_TARGET=kafka.
type target interface {
	Addr() string                    // where clients connect
	ControllerAddr() string          // where controllers and brokers connect
	Data() string                    // the log directory
	Pid() int                        // 0 when it does not run
	Start(ctx context.Context) error // returns when it is ready
	Stop() error                     // TERM, and waits
	Kill()                           // KILL, and waits
}

// onKafka reports whether the target is Apache Kafka, which validates the tests themselves.
func onKafka() bool { return os.Getenv("STELE_INTEROP_TARGET") == "kafka" }

// newTarget starts a broker of its own for one test, with settings of the form name=value.
func newTarget(t *testing.T, settings ...string) target {
	t.Helper()
	if !onKafka() {
		// Build outside the startup timeout.
		if _, err := harness.Binary(); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	settings = append([]string{
		"group.initial.rebalance.delay.ms=0",
		"offsets.topic.num.partitions=3",
		"transaction.state.log.num.partitions=3",
	}, settings...)
	var n target
	if onKafka() {
		node, err := reference.NewNode(ctx, filepath.Join(t.TempDir(), "kafka"), "", settings...)
		if err != nil {
			t.Fatal(err)
		}
		n = node
	} else {
		n = newStele(t, settings)
	}
	if err := n.Start(ctx); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Kill)
	return n
}

// stele makes a server of the harness a target. The server's Process is nil while it is stopped.
type stele struct{ server *harness.Server }

// newStele prepares a single node.
func newStele(t *testing.T, settings []string) *stele {
	t.Helper()
	server := harness.NewServer(t, filepath.Join(t.TempDir(), "stele"))
	server.Settings = settings
	server.LogFile = filepath.Join(scratch, "stele-of-"+fileName(t)+".log") // outlives a test that failed
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the end of %s:\n%s", server.LogFile, server.LogTail(60))
		}
	})
	return &stele{server}
}

// newSteleCluster prepares three combined nodes. The settings must include cluster.id.
func newSteleCluster(t *testing.T, settings ...string) (nodes []*stele) {
	t.Helper()
	cluster := harness.NewCluster(t, harness.ClusterOptions{Brokers: 3, Settings: settings, HTTP: true})
	for _, server := range cluster.Brokers {
		server.LogFile = filepath.Join(scratch, fmt.Sprintf("stele-%d-of-%s.log", server.ID, fileName(t)))
		nodes = append(nodes, &stele{server})
	}
	return nodes
}

func (s *stele) Addr() string                    { return s.server.Addr }
func (s *stele) ControllerAddr() string          { return s.server.ControllerAddr }
func (s *stele) Data() string                    { return s.server.Dir }
func (s *stele) Pid() int                        { return s.server.Pid() }
func (s *stele) Start(ctx context.Context) error { return s.server.RunUntilReadyz(ctx) }

func (s *stele) Stop() error {
	process := s.server.Process
	if process == nil {
		return nil
	}
	s.server.Process = nil
	return process.Stop(30 * time.Second)
}

func (s *stele) Kill() {
	s.server.Kill()
	s.server.Process = nil
}

// set adds settings, which override the earlier ones from the next start on.
func (s *stele) set(settings ...string) {
	s.server.Settings = slices.Concat(s.server.Settings, settings)
}

func (s *stele) port() int           { return int(netip.MustParseAddrPort(s.Addr()).Port()) }
func (s *stele) controllerPort() int { return int(netip.MustParseAddrPort(s.ControllerAddr()).Port()) }

// votersOf returns the setting controller.quorum.voters for nodes with the IDs 1, 2 and so on.
func votersOf[T target](nodes []T) string {
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.ControllerAddr())
	}
	return harness.Voters(addrs...)
}

func tail(text string, lines int) string {
	all := strings.Split(strings.TrimRight(text, "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

// fileName returns the name of a test or subtest without slashes.
func fileName(t *testing.T) string { return strings.ReplaceAll(t.Name(), "/", "-") }
