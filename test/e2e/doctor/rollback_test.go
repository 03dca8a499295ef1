package doctor

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
)

func (c *cluster) killAll() {
	for _, n := range c.nodes {
		n.Kill()
	}
}

// Two of three nodes are put back, and issue the same quorum epoch and leader epoch again. Then the third returns.
func TestANodeThatWasNotPutBackWithTheOthersKeepsNoOtherHistory(t *testing.T) {
	c := newCluster(t, 3, "broker.session.timeout.ms=3000", "broker.heartbeat.interval.ms=500")
	c.sh("stele topic create orders --replication-factor 3")
	c.write("orders", "base", 20)
	c.killAll()
	saved := []string{t.TempDir(), t.TempDir()}
	for i, dir := range saved {
		c.must(os.CopyFS(dir, os.DirFS(c.nodes[i].Dir)))
	}
	// The same nodes start first in both histories, so that both have the same epochs.
	startTwo := func() {
		c.start(1)
		c.start(2)
		c.retry("stele partition elect --yes --unclean orders-0 || true; " +
			"stele topic describe orders -o json | tr -d ' \\n' | grep -E '\"isr\":\\[[12],[12]\\]'")
	}
	startTwo()
	c.start(3)
	c.write("orders", "old", 20)
	c.sh("stele doctor --in-sync --wait 1m")
	abandonedEpoch := c.quorumEpoch()
	c.killAll()

	c.nodes[0].Dir, c.nodes[1].Dir = saved[0], saved[1]
	startTwo()
	for c.quorumEpoch() < abandonedEpoch { // after an extra election, node 3 would lead and the others would stop
		c.killAll()
		startTwo()
	}
	c.write("orders", "new", 30)
	c.start(3)
	third, wasReset := c.nodes[2], false
	c.eventually(func() error {
		if !wasReset && contains(third.Log(), "other records at offset", "stele quorum reset") == nil {
			wasReset = true
			third.Kill()
			_, err := c.paste("stele quorum reset --yes --data-dir " + third.Dir + " --set node.id=3")
			c.must(err)
			c.start(3)
		}
		dump, _ := c.paste("stele log dump --records " + third.Dir + "/orders-0/*.log") // it fails during a truncation
		if strings.Contains(dump, `"old-`) {
			return fmt.Errorf("node 3 still has records of the abandoned history:\n%s", third.Log())
		}
		return contains(dump, `"new-0-`, `"new-29-`)
	})
}

func (c *cluster) quorumEpoch() (epoch int) {
	c.t.Helper()
	c.eventually(func() error {
		out, err := c.try("stele quorum status")
		_, details, _ := strings.Cut(out, "\n") // the first line is the verdict
		_, unparsed := fmt.Sscanf(details, "quorum epoch %d", &epoch)
		return errors.Join(err, unparsed)
	})
	return epoch
}
