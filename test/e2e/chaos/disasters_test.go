//go:build chaos

package chaos

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// On separate hosts with TLS, SCRAM and ACLs, the cluster repairs a damaged leader, recovers from a full outage with one
// empty disk, and is rebuilt from its last voter. Every record is read back after each.
func TestSecuredClusterSurvivesDisasters(t *testing.T) {
	c := newSecuredCluster(t)
	c.command(strings.Fields("topic create kept --partitions 1 --replication-factor 3"))
	c.settled("with the topic", "kept")
	var want strings.Builder
	write := func() {
		var records strings.Builder
		for range 20 {
			fmt.Fprintf(&records, "record at byte %d\n", want.Len()+records.Len())
		}
		cmd := exec.Command(stele, c.arguments("produce", "kept")...)
		cmd.Stdin = strings.NewReader(records.String())
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("produce: %v\n%s", err, out)
		}
		want.WriteString(records.String())
	}
	check := func(when string) {
		t.Helper()
		c.settled(when, "kept")
		write()
		out, err := exec.Command(stele, c.arguments("consume", "kept", "--stop-at-end")...).Output()
		if err != nil || string(out) != want.String() {
			t.Fatalf("%s: %v, read\n%s\nwant\n%s\n%s", when, err, out, &want, c.logs())
		}
	}
	check("at the start")

	c.command(strings.Fields("config set --all-brokers log.scrub.interval.ms=0"))
	for i, n := range c.nodes {
		f, err := os.OpenFile(filepath.Join(n.data, "kept-0", "00000000000000000000.log"), os.O_WRONLY, 0)
		must(t, err)
		_, err = f.WriteAt([]byte("damage"), 65)
		must(t, err)
		must(t, f.Close())
		c.awaitLog(i, "segment-repaired")
	}
	check("after the repairs")

	// The clean stop writes the checkpoints, so that the broker knows afterwards that it has lost records.
	c.nodes[2].stop()
	c.nodes[2].start()
	c.settled("after a restart", "kept")
	for _, n := range c.nodes {
		n.Kill()
	}
	must(t, os.RemoveAll(filepath.Join(c.nodes[2].data, "kept-0")))
	c.start()
	check("after the full outage")

	c.nodes[0].stop()
	for _, n := range c.nodes[1:] {
		n.Kill()
		must(t, os.RemoveAll(n.data))
	}
	c.replace("report.json", c.nodes[0].offline("quorum", "report"))
	c.nodes[0].offline("quorum", "recover", "--yes", "--lost", "2,3", c.file("report.json"))
	for _, n := range c.nodes[1:] {
		n.format("--add-scram", "SCRAM-SHA-256=[name=node,password=node-secret]")
	}
	for _, n := range c.nodes {
		n.start()
	}
	c.settled("with one voter")
	for _, n := range c.nodes[1:] {
		c.command([]string{"quorum", "add", n.host + ":9093"})
	}
	check("after the quorum recovery")
	if acls := c.command([]string{"acl", "list"}); !strings.Contains(acls, "User:app") || len(c.voters()) != 3 {
		t.Errorf("voters %v, ACLs:\n%s", c.voters(), acls)
	}
	c.finish()
}

// offline runs a command with the node's settings on its host, and returns the standard output.
func (n *node) offline(args ...string) []byte {
	n.t.Helper()
	cmd := n.command()
	at := slices.Index(cmd.Args, "serve")
	cmd.Args = slices.Replace(cmd.Args, at, at+1, args...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		n.t.Fatalf("%v: %v\n%s%s", args, err, out, &stderr)
	}
	return out
}
