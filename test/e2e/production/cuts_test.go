//go:build interop

package production

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/test/harness/production"
)

// The tests in this file cut the network between running nodes. The applications and the operator reach all nodes throughout.

// cutTime is longer than every default timeout of the clients' requests and sessions.
const cutTime = 2 * time.Minute

const brokerPort, controllerPort = "9092", "9093"

// roles has the machine of the active controller, and the two others.
type roles struct{ controller, victim, bystander string }

func findRoles(c *production.Cluster) roles {
	var described struct{ QuorumLeader int }
	if err := json.Unmarshal([]byte(c.Sh("stele cluster describe --output json")), &described); err != nil {
		c.Fatal(err)
	}
	controller := fmt.Sprint("node", described.QuorumLeader)
	others := slices.DeleteFunc(slices.Clone(east.Hosts), func(host string) bool { return host == controller })
	if len(others) != 2 {
		c.Fatalf("want one of %v as the active controller, got %q", east.Hosts, controller)
	}
	return roles{controller, others[0], others[1]}
}

// separate drops the packets between a machine and some others, in both directions.
func separate(c *production.Cluster, host string, others []string, ports ...string) (heal func()) {
	heals := []func(){c.DropPackets(others, host, ports...)}
	for _, other := range others {
		heals = append(heals, c.DropPackets([]string{host}, other, ports...))
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}

// endureCut keeps a cut for cutTime. Doctor must report it with the given check. meanwhile, if set, runs right after the cut.
func endureCut(c *production.Cluster, name, check string, cut func() (heal func()), meanwhile func()) {
	// The nodes cannot reach each other, so each side reports the other.
	c.AllowMessages("broker-down", "no-controller", "broker-isolated", "link-broken", "address-unreachable", "broker-demoted")
	c.Suite.DuringCut(name, func() {
		heal := cut()
		end := time.Now().Add(cutTime)
		if meanwhile != nil {
			meanwhile()
		}
		time.Sleep(time.Until(end) / 2)
		c.MustFail("stele doctor", check)
		time.Sleep(time.Until(end))
		heal()
		c.AwaitSync(east)
	})
}

func TestCutOfOneNodeFromBothOthers(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.Declare(production.Declarations{Applications: "leaver: {}"})
		r := findRoles(c)
		listTopics := "stele topic list --command-config production/clients/leaver/java.properties " +
			"--bootstrap-server " + r.victim + ":9092"
		c.Sh(listTopics)
		cut := func() func() {
			return separate(c, r.victim, []string{r.controller, r.bystander}, brokerPort, controllerPort)
		}
		endureCut(c, "the cut of a node from both others", "broker-isolated", cut, func() {
			c.Sh("stele user delete leaver --yes")
			c.MustFail(listTopics, "")
		})
		c.Sh("stele apply production/cluster.yaml") // declares the user again
	})
}

func TestCutOfOneNodeFromTheActiveController(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		r := findRoles(c)
		cut := func() func() { return separate(c, r.victim, []string{r.controller}, brokerPort, controllerPort) }
		endureCut(c, "the cut of a node from the active controller", "broker-isolated", cut, nil)
	})
}

func TestCutOfALeaderFromItsFollowers(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		r := findRoles(c)
		cut := func() func() { return c.DropPackets([]string{r.controller, r.bystander}, r.victim, brokerPort) }
		endureCut(c, "the cut of a leader from its followers", "link-broken", cut, nil)
	})
}

func TestCutBetweenTwoNodes(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		r := findRoles(c)
		cut := func() func() { return separate(c, r.victim, []string{r.bystander}, brokerPort, controllerPort) }
		endureCut(c, "the cut between two nodes", "link-broken", cut, nil)
	})
}
