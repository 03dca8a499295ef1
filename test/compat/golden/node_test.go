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

// node is a standalone server, with the helpers of this suite.
type node struct{ *harness.Server }

func start(t *testing.T, dir string, set ...string) *node {
	t.Helper()
	n := &node{&harness.Server{
		Dir: dir, Settings: set, Timeout: timeout,
		Defaults: []string{
			"log.retention.ms=-1", "offsets.topic.num.partitions=1", "offsets.retention.minutes=2147483647",
			"group.initial.rebalance.delay.ms=0",
		},
	}}
	t.Cleanup(n.Kill)
	n.Run(t)
	return n
}

func (n *node) client(t *testing.T, options ...kgo.Opt) *kgo.Client {
	t.Helper()
	client, err := kgo.NewClient(append([]kgo.Opt{
		kgo.SeedBrokers(n.Addr), kgo.MetadataMinAge(20 * time.Millisecond),
	}, options...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}
