package settings

import (
	"testing"
	"testing/synctest"
)

// These tests use the default timeouts, in virtual time.

func startThree(t *testing.T) *cluster {
	c := newCluster(t)
	for id := 1; id <= 3; id++ {
		c.Must(c.Start(id))
	}
	c.Must(c.create("t", []int32{2, 3, 1}))
	return c
}

func (c *cluster) cut(a, b int) {
	c.Network.Block(a, b)
	c.Network.Block(b, a)
}

func TestAVanishedLeaderIsReplacedWithinThreeSeconds(t *testing.T) {
	t.Parallel()
	for phase := 0.0; phase < 2; phase += 0.3 { // of pings and heartbeats
		synctest.Test(t, func(t *testing.T) {
			c := startThree(t)
			advance(2 + phase)
			c.cut(2, 1)
			c.cut(2, 3)
			advance(1.9)
			early := c.partitions("t")[0].Leader
			advance(1)
			if late := c.partitions("t")[0].Leader; early != 2 || late != 3 {
				t.Errorf("phase %.1f s: the leader is %d after 1.9 s and %d after 2.9 s, want 2 and 3", phase, early, late)
			}
		})
	}
}

func TestOneBrokenLinkFencesNoBroker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startThree(t)
		c.cut(2, 3)
		advance(20)
		if n := c.count("broker fenced"); n > 0 || c.count("broker does not respond") != 2 {
			t.Errorf("%d brokers were fenced and %d warned, want 0 and 2", n, c.count("broker does not respond"))
		}
	})
}

func TestABrokerThatWasNeverReachedKeepsItsSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "2:advertised.listeners=PLAINTEXT://n2:1")
		c.Must(c.Start(1))
		c.Must(c.Start(2))
		advance(120)
		dials := c.count("n1 dial n2:1")
		c.cut(1, 2)
		advance(5)
		// The controller's probe dials every 5 s.
		if len(c.brokers()) != 2 || c.count("cannot ping") != 1 || dials > 40 {
			t.Errorf("%d brokers, %d warnings, %d dials", len(c.brokers()), c.count("cannot ping"), dials)
		}
	})
}
