package tier_test

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

func TestOnlyTheLeaderReportsItsProgressAndItsFailure(t *testing.T) {
	tiertest.Run(t, 2, func(t *testing.T, c *tiertest.Cluster) {
		all := func(string) bool { return true }
		c.Write(1, 30)
		c.StoreDown()
		c.Write(1, 50)
		reports := c.Broker(1).Tier.Report(all)
		if len(reports) != 1 {
			t.Fatalf("the leader reports %+v, want one partition", reports)
		}
		r := reports[0]
		if r.RemoteEnd != 30 || r.HighWatermark != 50 || r.RemoteBytes != 3*tiertest.SegmentSize || r.Error == "" {
			t.Errorf("got %+v, want three uploaded segments up to 30, high watermark 50 and the store's error", r)
		}
		if reports := c.Broker(2).Tier.Report(all); len(reports) != 0 {
			t.Errorf("the follower reports %+v, want nothing", reports)
		}
	})
}

func TestLaterStoreEpochLocksOutTheBroker(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		_, err := c.Bucket.RaiseIncarnation(t.Context())
		c.Must(err)
		tiertest.Settle(5 * time.Second)
		c.Write(1, 50)
		c.ExpectRemote(0, 30)
		if description, lockedOut := c.Broker(1).Tier.SecondWriter(); description == "" || !lockedOut {
			t.Errorf("got %q and lockedOut=%t, want a description and a broker that is locked out", description, lockedOut)
		}
	})
}

func TestRefusedBrokerStaysLockedOutAtLaterChecks(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 30)
		c.StoreDown()
		c.Restart(1, nil)
		unknown := map[string]any{"writers": map[int32]tier.Writer{1: {Broker: 1, BrokerEpoch: 1000}}}
		c.Must(c.Bucket.Store.Put(t.Context(), c.Bucket.ClusterKey("owner"), tier.BodyOf(document.Encode(unknown))))
		c.SetFault(nil)
		c.Elect(1)
		tiertest.Settle(time.Minute)
		if description, lockedOut := c.Broker(1).Tier.SecondWriter(); !lockedOut {
			t.Errorf("the broker may write (%q), want it locked out", description)
		}
	})
}
