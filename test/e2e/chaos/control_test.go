//go:build chaos

package chaos

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness"
)

// wipe kills a node, empties its disk, starts it and waits until it is ready.
func (c *cluster) wipe(i int) {
	c.t.Helper()
	n := c.nodes[i]
	n.Kill()
	if err := os.RemoveAll(n.data); err != nil {
		c.t.Fatal(err)
	}
	n.start()
	c.awaitReady(n)
}

// runbook returns the commands of the first code block below a heading of docs/how-to/configure.md, with words put in the
// place of others.
func runbook(t *testing.T, heading string, words map[string]string) (commands [][]string) {
	t.Helper()
	block := harness.CodeBlocks(t, "../../../docs/how-to/configure.md", heading)[0].Text
	for line := range strings.Lines(block) {
		line, _, _ = strings.Cut(line, "#")
		f := strings.Fields(line)
		if len(f) < 2 || f[0] != "stele" {
			continue
		}
		for i, word := range f {
			if other, ok := words[word]; ok {
				f[i] = other
			}
		}
		commands = append(commands, f[1:])
	}
	if len(commands) == 0 {
		t.Fatalf("no command below %q", heading)
	}
	return commands
}

// voters returns the directory ID of each voter by node ID.
func (c *cluster) voters() map[string]string {
	c.t.Helper()
	voters := map[string]string{}
	for _, line := range strings.Split(c.command([]string{"quorum", "list"}), "\n")[1:] {
		if f := strings.Fields(line); len(f) > 1 {
			voters[f[0]] = f[1]
		}
	}
	return voters
}

// TestAdminUnderFire: three nodes under an admin workload (topics, partitions, configs, quotas, producer IDs) are
// killed, paused and partitioned, and one loses its disk. No acknowledged change is lost, no unrequested change
// appears, producer IDs are unique, brokers converge, and the logs verify.
func TestAdminUnderFire(t *testing.T) {
	rounds := 6
	if v := os.Getenv("ROUNDS"); v != "" {
		n, err := strconv.Atoi(v)
		if err != nil {
			t.Fatal(err)
		}
		rounds = n
	}
	random := source(t)
	c := newCluster(t, "metadata.log.max.record.bytes.between.snapshots=20000", "auto.create.topics.enable=false")
	c.start()
	w := startAdmins(c.front, random)
	t.Cleanup(w.stop)
	done := map[string]int{}
	for round := range rounds {
		<-time.After(time.Duration(300+random.IntN(1000)) * time.Millisecond)
		name := "wiped disk"
		if round == rounds/2 {
			c.wipe(random.IntN(3))
		} else {
			h := nodeFaults[random.IntN(len(nodeFaults))]
			name = h.name
			c.inject(h, random)
		}
		done[name]++
		when := fmt.Sprintf("after round %d (%s)", round+1, name)
		c.heal()
		c.settled(when)
		w.whilePaused(func() {
			for i, n := range c.nodes {
				if wrong := w.wrongAt(n.addr(), 30*time.Second); len(wrong) > 0 {
					t.Fatalf("%s, node %d: %s\n%s", when, i+1, strings.Join(wrong[:min(10, len(wrong))], "\n"), c.logs())
				}
			}
		})
	}
	w.stop()
	var names []string
	for name, n := range done {
		names = append(names, fmt.Sprintf("%s %d", name, n))
	}
	slices.Sort(names)
	t.Logf("%d rounds: %s", rounds, strings.Join(names, ", "))
	t.Logf("%s", w.totals())
	if w.acknowledged() < int64(20*rounds) {
		t.Errorf("only %d changes were acknowledged", w.acknowledged())
	}
	c.finish()
}
