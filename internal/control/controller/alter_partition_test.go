package controller

import (
	"errors"
	"slices"
	"testing"

	"github.com/stelelog/stele/internal/metadata"
)

func TestALeaderResignsByRemovingItselfFromTheISR(t *testing.T) {
	k := newCluster(t)
	k.start(1, 2, 3)
	topic := k.topic("t", []int32{1, 2, 3})
	alter := func(sender int32, isr ...int32) error {
		r := k.must(k.c.AlterPartition(k.at(), alterRequest(k, sender, topic.ID, k.partition("t", 0), isr...)))
		return r.Reply.(AlterPartitionReply).Partitions[0].Err
	}
	if err := alter(1, 2, 3); !errors.Is(err, ErrNewLeaderElected) {
		t.Fatal(err)
	}
	if p := k.partition("t", 0); p.Leader != 2 || p.LeaderEpoch != 1 || !slices.Equal(p.ISR, []int32{2, 3}) ||
		p.RecoveryState != metadata.Recovered {
		t.Errorf("after the resignation: %+v", p)
	}
	if err := alter(2, 1); !errors.Is(err, ErrInvalidRequest) {
		t.Errorf("handing over to a replica outside the ISR: %v", err)
	}
}
