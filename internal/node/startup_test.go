package node

import (
	"context"
	"fmt"
	"net"
	"testing"

	"github.com/stelelog/stele/internal/protocol/rpc"
	"github.com/stelelog/stele/test/harness"
)

// ApiVersions is served throughout startup, while components are still being created. This test is meant for the race
// detector.
func TestClientsDuringStart(t *testing.T) {
	t.Parallel()
	addr := fmt.Sprint("127.0.0.1:", harness.FreePort(t))
	ctx, cancel := context.WithCancel(t.Context())
	requested := make(chan int)
	go func() {
		n := 0
		for ctx.Err() == nil {
			if conn, err := rpc.Dial(ctx, (&net.Dialer{}).DialContext, addr, rpc.DialOptions{}); err == nil {
				conn.Close()
				n++
			}
		}
		requested <- n
	}()
	n, err := startFor(t.Context(), t.TempDir(), "listeners=PLAINTEXT://"+addr+",CONTROLLER://127.0.0.1:0",
		"http.listen=")
	cancel()
	count := <-requested
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop()
	if count == 0 {
		t.Error("no client was answered during the start")
	}
}
