//go:build chaos

package chaos

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// fault is a failure that lasts until heal. It receives the nodes in random order.
type fault struct {
	name string
	do   func(c *cluster, order []int)
}

// nodeFaults are the process and network faults.
var nodeFaults = []fault{
	{"kill one", func(c *cluster, order []int) { c.crash(order[0]) }},
	{"kill two", func(c *cluster, order []int) { c.crash(order[:2]...) }},
	{"kill all", func(c *cluster, order []int) { c.crash(order...) }},
	{"kill the active controller", func(c *cluster, _ []int) { c.crash(c.active()) }},
	{"stop and continue", func(c *cluster, order []int) { c.freeze(order[0]) }},
	{"stop the active controller", func(c *cluster, _ []int) { c.freeze(c.active()) }},
	{"isolate one", func(c *cluster, order []int) { c.network.isolate(order[0] + 1) }},
	{"cut one from the other nodes", func(c *cluster, order []int) { c.cutFrom(order[0], order...) }},
	{"cut the active controller from the other nodes", func(c *cluster, order []int) {
		c.cutFrom(c.active(), order...)
	}},
	{"cut one link", func(c *cluster, order []int) { c.cutFrom(order[0], order[1]) }},
	{"cut one way", func(c *cluster, order []int) { c.network.sever(order[0]+1, order[1]+1) }},
	{"block the connections of one to another", func(c *cluster, order []int) {
		c.network.filter(order[0]+1, order[1]+1, "tcp dport 9092-9093 drop")
	}},
	{"reject the connections of one to another", func(c *cluster, order []int) {
		c.network.filter(order[0]+1, order[1]+1, "tcp dport 9092-9093 reject with tcp reset")
	}},
	{"cut clients from one", func(c *cluster, order []int) { c.network.sever(0, order[0]+1) }},
	{"lose the answers of one", func(c *cluster, order []int) { c.dropResponses(order[0]) }},
}

var diskFaults = []fault{
	{"fill one disk", func(c *cluster, order []int) { c.fillDisk(order[0]) }},
	{"fill two disks", func(c *cluster, order []int) { c.fillDisk(order[0]); c.fillDisk(order[1]) }},
}

// inject applies a fault and waits, half of the time for longer than a broker session.
func (c *cluster) inject(h fault, random *rand.Rand) {
	h.do(c, random.Perm(len(c.nodes)))
	<-time.After(time.Duration(200+random.IntN(6000)) * time.Millisecond)
}

// runFaults injects the faults in random order, one per round and two overlapping in every third round. After each
// round it heals the cluster, waits until the topics are in sync, and calls check.
func (c *cluster) runFaults(
	random *rand.Rand, length time.Duration, faults []fault, topics []string, check func(when string),
) {
	c.t.Helper()
	var deck []int
	done := map[string]int{}
	round, began := 0, time.Now()
	for time.Since(began) < length {
		round++
		<-time.After(time.Duration(300+random.IntN(1000)) * time.Millisecond)
		var names []string
		for len(names) == 0 || (len(names) == 1 && round%3 == 0) {
			if len(deck) == 0 {
				deck = random.Perm(len(faults))
			}
			h := faults[deck[0]]
			deck, names = deck[1:], append(names, h.name)
			done[h.name]++
			c.inject(h, random)
		}
		when := fmt.Sprintf("after round %d %q", round, names)
		c.heal()
		healed := time.Now()
		c.settled(when, topics...)
		c.t.Logf("%s %s: in sync in %v", healed.Format(time.TimeOnly), when, time.Since(healed).Round(time.Millisecond))
		check(when)
	}
	c.t.Logf("%d rounds in %v: %v", round, time.Since(began).Round(time.Second), done)
}

// faultDuration returns the duration in FIRE, or usual if it is unset.
func faultDuration(t *testing.T, usual time.Duration) time.Duration {
	v := os.Getenv("FIRE")
	if v == "" {
		return usual
	}
	length, err := time.ParseDuration(v)
	if err != nil {
		t.Fatalf("FIRE: %v", err)
	}
	return length
}

// heal removes all faults and restarts killed nodes. An unexpected node exit fails the test.
func (c *cluster) heal() {
	c.t.Helper()
	for _, repair := range slices.Backward(c.repairs) {
		repair()
	}
	c.repairs = nil
	c.network.heal()
	for _, n := range c.nodes {
		select {
		case <-n.exited():
			if !n.killed() {
				n.mustRun()
			}
			n.start()
		default:
		}
	}
}

func (c *cluster) crash(nodes ...int) {
	for _, i := range nodes {
		c.nodes[i].Kill()
	}
}

func (c *cluster) freeze(i int) {
	process := c.nodes[i].Process
	// It may have been killed in this round. Unlike Pause, the bare signal is also safe for a frozen process.
	_ = process.Cmd.Process.Signal(syscall.SIGSTOP)
	c.repairs = append(c.repairs, process.Resume)
}

// cutFrom cuts the links of a node to others, both ways. Clients still reach it.
func (c *cluster) cutFrom(i int, others ...int) {
	for _, other := range others {
		if other != i {
			c.network.sever(i+1, other+1)
			c.network.sever(other+1, i+1)
		}
	}
}

// dropResponses drops a node's responses to clients, and resets those connections after heal: the clients must retry
// requests that the node has executed.
func (c *cluster) dropResponses(i int) { c.network.filter(i+1, 0, "ct mark set 1 drop") }

// fillDisk uses up a node's disk space, shrinking the disk first to save time.
func (c *cluster) fillDisk(i int) {
	var stat unix.Statfs_t
	if err := unix.Statfs(c.disks[i], &stat); err != nil {
		c.t.Fatal(err)
	}
	resize := func(mib uint64) {
		if err := unix.Mount("tmpfs", c.disks[i], "tmpfs", unix.MS_REMOUNT, fmt.Sprintf("size=%dm", mib)); err != nil {
			c.t.Fatalf("remount: %v", err)
		}
	}
	resize((stat.Blocks-stat.Bfree)*uint64(stat.Bsize)>>20 + 32)
	filler := fill(c.t, c.disks[i])
	c.repairs = append(c.repairs, func() {
		resize(clusterDiskMiB)
		if err := os.RemoveAll(filler); err != nil {
			c.t.Fatal(err)
		}
	})
}
