package node

import (
	"errors"
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

func TestDuringTheExitDelayConnectionsAreRefusedUntilASecondSignalEndsTheProcess(t *testing.T) {
	t.Parallel()
	server := harness.NewServer(t, t.TempDir())
	server.Timeout = time.Minute
	server.Args = []string{"serve", "--exit-delay=1h"}
	t.Cleanup(server.Kill)
	server.Run(t)

	if err := server.Cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, time.Minute, 100*time.Millisecond, func() error {
		return harness.Expect(len(server.Lines("waiting before the exit")) > 0, "want the delay to begin:\n%s", server.Log())
	})
	if _, err := net.Dial("tcp", server.Addr); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("connecting to the stopped node gives the error %v, want a refused connection", err)
	}
	if !server.Running() {
		t.Fatal("the process has ended, want it to wait for an hour")
	}
	server.Shutdown(t)
}
