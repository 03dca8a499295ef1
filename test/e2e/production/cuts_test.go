//go:build interop

package production

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness/production"
)

// The tests in this file cut the network between running nodes. The applications and the operator reach all nodes throughout.

// cutTime is longer than every default timeout of the clients' requests and sessions.
const cutTime = 2 * time.Minute

const brokerPort, controllerPort = "9095", "9093"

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

// separate applies a rule to the packets between a machine and some others, in both directions.
func separate(c *production.Cluster, rule production.Rule, host string, others ...string) (heal func()) {
	ports := []string{brokerPort, controllerPort}
	heals := []func(){c.Filter(rule, others, host, ports...)}
	for _, other := range others {
		heals = append(heals, c.Filter(rule, []string{host}, other, ports...))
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
			return separate(c, production.Drop, r.victim, r.controller, r.bystander)
		}
		endureCut(c, "the cut of a node from both others", "broker-isolated", cut, func() {
			c.Sh("stele user delete leaver --yes")
			c.MustFail(listTopics, "")
		})
		if !turnedClientsAway(c, r.victim) {
			c.Errorf("want the log of %s to report its isolation", r.victim)
		}
		c.Sh("stele apply production/cluster.yaml") // declares the user again
	})
}

func TestCutByAFirewallThatResetsConnections(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		r := findRoles(c)
		cut := func() func() { return separate(c, production.Reset, r.victim, r.controller, r.bystander) }
		endureCut(c, "the cut of a node by a firewall that resets", "broker-isolated", cut, nil)
	})
}

func TestCutOfOneNodeFromTheActiveController(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		r := findRoles(c)
		cut := func() func() { return separate(c, production.Drop, r.victim, r.controller) }
		endureCut(c, "the cut of a node from the active controller", "broker-isolated", cut, nil)
	})
}

func TestCutOfALeaderFromItsFollowers(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		r := findRoles(c)
		cut := func() func() {
			return c.Filter(production.Drop, []string{r.controller, r.bystander}, r.victim, brokerPort)
		}
		endureCut(c, "the cut of a leader from its followers", "link-broken", cut, nil)
	})
}

func TestCutBetweenTwoNodes(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		r := findRoles(c)
		cut := func() func() { return separate(c, production.Drop, r.victim, r.bystander) }
		endureCut(c, "the cut between two nodes", "link-broken", cut, nil)
	})
}

// Java and librdkafka repeat their last commit until they find the next coordinator, but not their request to leave. If that
// request is lost, the next coordinator cannot tell the member from one that still consumes, and the session timeout sets the bound.
func TestCutOfTheActiveControllerWhileMembersLeaveItsGroups(t *testing.T) {
	run(t, production.Options{}, func(c *production.Cluster) {
		c.Declare(production.Declarations{Applications: applications.PairsDeclaration})
		r := findRoles(c)
		const classic, consumer = "group.protocol=classic", "group.protocol=consumer"
		const noCommit, shortSession = " enable.auto.commit=false", " session.timeout.ms=10000"
		pairs := c.Suite.StartPairs(r.controller, classic, consumer, classic, consumer,
			classic+noCommit, consumer+noCommit, classic+noCommit+shortSession)
		early, late := slices.Concat(pairs[:2]...), slices.Concat(pairs[2:4]...)
		lateWithoutCommit, lateWithShortSession := slices.Concat(pairs[4:6]...), pairs[6]
		cut := func() func() {
			for _, pair := range early {
				pair.Leave()
			}
			for _, pair := range early {
				pair.AwaitClosed()
			}
			return separate(c, production.Drop, r.controller, r.victim, r.bystander)
		}
		endureCut(c, "the cut of the active controller from both others", "broker-isolated", cut, func() {
			for _, pair := range slices.Concat(late, lateWithoutCommit, lateWithShortSession) {
				pair.Leave()
			}
		})
		expectTakeover(c, "just before the cut", early, 0)
		expectTakeover(c, "just after the cut", late, 0)
		expectTakeover(c, "just after the cut", lateWithoutCommit, 45*time.Second)
		expectTakeover(c, "just after the cut", lateWithShortSession, 10*time.Second)
	})
}

// expectTakeover allows the usual pause of a cut, plus the session for which the next coordinator must wait.
func expectTakeover(c *production.Cluster, when string, pairs []*applications.Pair, session time.Duration) {
	for _, pair := range pairs {
		took, limit := pair.Takeover(), applications.MaxPauseInCut+session
		c.Logf("%s: a member left %s, and its partitions moved after %.1f s", pair.Name, when, took.Seconds())
		if took > limit {
			c.Errorf("%s: want the partitions to move within %v", pair.Name, limit)
		}
	}
}
