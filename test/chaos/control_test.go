//go:build chaos

package chaos

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
)

// wipe kills a node, empties its disk and brings it back by the runbook of docs/operating.md.
func (c *cluster) wipe(i int) {
	c.t.Helper()
	c.fell(i)
	if err := os.RemoveAll(c.nodes[i].data); err != nil {
		c.t.Fatal(err)
	}
	c.launch(i)
	c.awaitLog(i, "this controller has no vote")
	for _, command := range runbook(c.t, "### Replacing a voter", map[string]string{"3": strconv.Itoa(i + 1), "10.0.0.3:9093": c.proxies[i][1].addr()}) {
		c.command(command)
	}
}

// runbook is the commands of the first code block below a heading of docs/operating.md, with words put in the place of others.
func runbook(t *testing.T, heading string, words map[string]string) (commands [][]string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "docs", "operating.md"))
	if err != nil {
		t.Fatal(err)
	}
	_, below, ok := strings.Cut(string(text), "\n"+heading+"\n")
	_, below, _ = strings.Cut(below, "```sh\n")
	block, _, found := strings.Cut(below, "```")
	if !ok || !found {
		t.Fatalf("docs/operating.md has no commands below %q", heading)
	}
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

// voters is who votes, by node id, and the directory each votes with.
func (c *cluster) voters() map[string]string {
	c.t.Helper()
	voters := map[string]string{}
	for _, line := range strings.Split(c.command([]string{"cluster", "voters", "list"}), "\n")[1:] {
		if f := strings.Fields(line); len(f) > 1 {
			voters[f[0]] = f[1]
		}
	}
	return voters
}

// TestReplaceADeadVoter follows the runbook "Replacing a voter" of docs/operating.md, word by word: the node of a dead disk
// comes back with an empty one, has no vote, is removed and added, and then is one of the two that a majority needs.
func TestReplaceADeadVoter(t *testing.T) {
	c := newCluster(t)
	c.start()
	createTopics(t, c.front, 1, 3, "before")
	before := c.voters()
	c.wipe(2)
	after := c.voters()
	if len(after) != 3 || after["3"] == "" || after["3"] == before["3"] || after["1"] != before["1"] || after["2"] != before["2"] {
		t.Fatalf("the voters were %v and are %v", before, after)
	}
	c.settled("with the new disk", "before")
	c.fell(0) // now the replaced one is needed
	deadline := time.Now().Add(60 * time.Second)
	admin := kadm.NewClient(c.front.client())
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		_, err := admin.CreateTopic(ctx, 1, 2, nil, "after")
		cancel()
		if err == nil || strings.Contains(err.Error(), "TOPIC_ALREADY_EXISTS") {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("no topic could be made with the replaced voter: %v\n%s", err, c.logs())
		}
		<-time.After(100 * time.Millisecond)
	}
	c.heal()
	c.settled("at the end", "before", "after")
	c.finish()
}

// TestAdminUnderFire: three nodes under an admin workload (topics, partitions, configs, quotas, producer ids) are killed
// with -9, stopped and continued, cut off from each other whole and one way, and one of them loses its disk: no change that
// was acknowledged is lost or undone, none happens that nobody asked for, no producer id is given twice, every broker comes
// to show the same, and what is left on the disks is in order.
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
			h := hurts[random.IntN(len(hurts))]
			name = h.name
			c.suffer(h, random)
		}
		done[name]++
		when := fmt.Sprintf("after round %d (%s)", round+1, name)
		c.heal()
		c.settled(when)
		w.pause()
		for i, n := range c.nodes {
			if wrong := w.wrongAt(n.addr(), 30*time.Second); len(wrong) > 0 {
				t.Fatalf("%s, node %d: %s\n%s", when, i+1, strings.Join(wrong[:min(10, len(wrong))], "\n"), c.logs())
			}
		}
		w.resume()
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
