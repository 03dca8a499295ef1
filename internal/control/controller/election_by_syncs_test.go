package controller

import (
	"testing"

	"github.com/stelelog/stele/internal/control/election"
)

// syncedOutage returns a cluster that syncs every write, and what brokers 1 and 2 report after their next crash.
func syncedOutage(t *testing.T, minISR string) (k *outage, one, two election.Log) {
	k = newOutage(t, "log.flush.interval.messages=1", "min.insync.replicas="+minISR)
	one, two = held(0, 9), held(0, 9)
	one.SyncedBy, two.SyncedBy = k.broker(1).Epoch, k.broker(2).Epoch
	return k, one, two
}

// giveUpOnThird lets the session of broker 3 expire while the others report their logs.
func (k *outage) giveUpOnThird(one, two election.Log) {
	for range 5 {
		k.report(1, one)
		k.report(2, two)
		k.now = k.now.Add(k.c.sessionTimeout() / 2)
		k.must(k.c.Tick(k.at()))
	}
}

func TestSyncedReplicasLeadWithoutTheThirdOnlyWithProof(t *testing.T) {
	t.Parallel()
	type log = election.Log
	for name, c := range map[string]struct {
		change func(one, two *log)
		want   string
	}{
		"equal logs":                         {func(_, _ *log) {}, "1"},
		"one log is longer":                  {func(_, two *log) { two.EndOffset++ }, "2"},
		"one broker did not sync":            {func(one, _ *log) { one.SyncedBy = 0 }, "none"},
		"a replaced disk":                    {func(one, _ *log) { *one = log{State: election.NoLog} }, "none"},
		"a disk from an earlier incarnation": {func(_, two *log) { two.SyncedBy-- }, "none"},
		"a disk from the same incarnation":   {func(one, _ *log) { one.EndOffset = 3 }, "2"},
		"both have lost committed records":   {func(one, _ *log) { one.HighWatermark = 10 }, "none"},
	} {
		for _, minISR := range []string{"1", "2", "3"} {
			t.Run(name+", min ISR "+minISR, func(t *testing.T) {
				k, one, two := syncedOutage(t, minISR)
				c.change(&one, &two)
				k.failover()
				k.restart(1, 2)
				k.giveUpOnThird(one, two)
				k.expect(c.want)
			})
		}
	}
}

func TestSyncedReplicasWaitForABrokerThatCouldCommitAlone(t *testing.T) {
	t.Parallel()
	k, one, two := syncedOutage(t, "1")
	k.c.BrokerConnectionLost(k.now, 3) // so it seems to have stopped with the others, which makes them required
	k.restart(1, 2)
	k.expect("3")
	k.giveUpOnThird(one, two)
	k.want("last known ELR", k.partition("t", 0).LastKnownELR, "[3 1 2]")
	k.expect("none")
}

func TestProofOfASyncedReplicaEndsWhenTheHighWatermarkCanPassIt(t *testing.T) {
	t.Parallel()
	k, _, _ := syncedOutage(t, "2")
	k.restart(1, 2)
	k.want("proofs below the minimum ISR", len(k.c.contacts[2].previous.complete), "1")
	k.unfence(1)
	k.inSync("t", 0, 3, 1)
	k.fence(1)
	k.want("proofs after the ISR had its minimum", len(k.c.contacts[2].previous.complete), "0")
}

func TestSilentBrokerThatHasNotCrashedLeadsAtItsFirstHeartbeat(t *testing.T) {
	t.Parallel()
	k, _, _ := syncedOutage(t, "1")
	k.failover()
	k.restart(1, 2)
	k.expect("none")
	k.must(k.heartbeat(3, nil))
	k.expect("3")
}
