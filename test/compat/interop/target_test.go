//go:build interop

package interop

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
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

// stele is one `stele serve` process.
type stele struct {
	dir, logPath       string
	port, cport, hport int
	settings           []string
	configFile         string           // if set, replaces the address and directory flags
	process            *harness.Process // nil while stopped
}

func newStele(t *testing.T, settings []string) *stele {
	t.Helper()
	s := &stele{dir: filepath.Join(t.TempDir(), "stele"), settings: settings}
	s.logPath = filepath.Join(scratch, "stele-of-"+t.Name()+".log") // outlives a test that failed
	s.port, s.cport, s.hport = harness.FreePort(t), harness.FreePort(t), harness.FreePort(t)
	t.Cleanup(func() {
		if t.Failed() {
			if text, err := os.ReadFile(s.log()); err == nil {
				t.Logf("the end of %s:\n%s", s.log(), tail(string(text), 60))
			}
		}
	})
	return s
}

func (s *stele) log() string            { return s.logPath }
func (s *stele) Addr() string           { return "127.0.0.1:" + strconv.Itoa(s.port) }
func (s *stele) ControllerAddr() string { return "127.0.0.1:" + strconv.Itoa(s.cport) }
func (s *stele) Data() string           { return s.dir }

func (s *stele) Pid() int {
	if s.process == nil {
		return 0
	}
	return s.process.Cmd.Process.Pid
}

func (s *stele) Start(ctx context.Context) error {
	path, err := harness.Binary()
	if err != nil {
		return err
	}
	args := []string{"serve", "--data-dir", s.dir,
		"--set", fmt.Sprintf("listeners=PLAINTEXT://%s,CONTROLLER://%s", s.Addr(), s.ControllerAddr()),
		"--set", fmt.Sprintf("controller.quorum.voters=1@%s", s.ControllerAddr()),
		"--set", fmt.Sprintf("http.listen=127.0.0.1:%d", s.hport),
	}
	if s.configFile != "" {
		args = []string{"serve", "--config", s.configFile, "--set", fmt.Sprintf("http.listen=127.0.0.1:%d", s.hport)}
	}
	args = append(args, harness.SetFlags(s.settings...)...)
	if s.process, err = harness.StartProcess(exec.Command(path, args...), s.log()); err != nil {
		return err
	}
	if err := s.process.WaitReadyz(ctx, fmt.Sprint("127.0.0.1:", s.hport)); err != nil {
		text, _ := os.ReadFile(s.log())
		return fmt.Errorf("%w\n%s", err, tail(string(text), 20))
	}
	return nil
}

func (s *stele) Stop() error {
	if s.process == nil {
		return nil
	}
	process := s.process
	s.process = nil
	return process.Stop(30 * time.Second)
}

func (s *stele) Kill() {
	s.process.Kill()
	s.process = nil
}

func tail(text string, lines int) string {
	all := strings.Split(strings.TrimRight(text, "\n"), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}
