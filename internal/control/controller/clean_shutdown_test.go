package controller

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// A clean shutdown marker of another epoch comes from an older copy of the disk, which may lack committed records.
func TestOnlyTheLastBrokerEpochProvesACleanShutdown(t *testing.T) {
	t.Parallel()
	for _, difference := range []int64{-1, 0, 1} {
		k := newCluster(t)
		k.start(1, 2)
		k.topic("t", []int32{1, 2})
		for _, id := range []int32{2, 1} {
			k.must(k.heartbeat(id, func(h *kmsg.BrokerHeartbeatRequest) { h.WantFence = true }))
		}
		if elr := k.partition("t", 0).ELR; !slices.Contains(elr, 1) {
			t.Fatalf("eligible leader replicas before the restart: %v", elr)
		}
		k.now = k.now.Add(time.Minute)
		req := registration(1, 2)
		req.PreviousBrokerEpoch = k.broker(1).Epoch + difference
		k.must(k.c.RegisterBroker(k.at(), req))
		if elr := k.partition("t", 0).ELR; slices.Contains(elr, 1) != (difference == 0) {
			t.Errorf("previous broker epoch off by %d: eligible leader replicas %v", difference, elr)
		}
	}
}
