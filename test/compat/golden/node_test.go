package golden

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	// what is built and run: without it a result from before a change of the node is taken from the cache
	_ "github.com/stelelog/stele/internal/cli"
	"github.com/stelelog/stele/test/harness"
)

// timeout bounds every operation on a node.
const timeout = 30 * time.Second

// node is a running Stele node.
type node struct {
	harness.Node
	addr string
}

func start(t *testing.T, dir string, set ...string) *node {
	t.Helper()
	defaults := []string{
		"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen=", "log.retention.ms=-1",
		"offsets.topic.num.partitions=1", "offsets.retention.minutes=2147483647", "group.initial.rebalance.delay.ms=0",
	}
	n := &node{}
	t.Cleanup(n.Kill)
	err := n.Start(dir, append(defaults, set...)...)
	if err == nil {
		n.addr, err = n.WaitReady(timeout)
	}
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// stop shuts the node down cleanly.
func (n *node) stop(t *testing.T) {
	t.Helper()
	if err := n.Stop(timeout); err != nil {
		t.Fatalf("stopping stele: %v\n%s", err, n.Log())
	}
}

func (n *node) client(t *testing.T, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(n.addr), kgo.MetadataMinAge(20 * time.Millisecond),
	}, options...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}
