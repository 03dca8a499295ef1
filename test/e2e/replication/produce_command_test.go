package replication

import (
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// A killed broker stays in the metadata for a while, as the leader of a third of the partitions.
func TestProduceCommandOutlastsABrokerThatWasJustKilled(t *testing.T) {
	t.Parallel()
	nodes := harness.NewCluster(t, harness.ClusterOptions{
		Brokers: 3, Timeout: time.Minute, Settings: []string{"cluster.id=produce"},
	})
	nodes.Run(t)
	stele := func(stdin string, args ...string) string {
		t.Helper()
		var stderr strings.Builder
		cmd := exec.CommandContext(t.Context(), harness.MustBinary(t), append(args, "-b", nodes.Brokers[0].Addr)...)
		cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("stele %v: %v, want success: %s", args, err, &stderr)
		}
		return string(out)
	}
	stele("", "topic", "create", "orders", "--partitions", "6", "--replication-factor", "3")
	var want []string
	for i := range 1000 {
		want = append(want, fmt.Sprintf("%04d:value", i))
	}

	nodes.Brokers[2].Kill()
	stele(strings.Join(want, "\n"), "produce", "orders", "--key-separator", ":")

	got := strings.Fields(stele("", "consume", "orders", "--stop-at-end", "--format", "%k:%v"))
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("the topic has %d records, want each of the %d lines once", len(got), len(want))
	}
}
