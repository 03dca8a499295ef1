package api

import (
	"errors"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
)

func TestRestoreLeavesNoStateOfDeletedPartitions(t *testing.T) {
	t.Parallel()
	intact, lost, deleted := int32(0), int32(1), int32(2)
	partitions := []kafka.TopicIDPartition{{Partition: intact}, {Partition: lost}, {Partition: deleted}}
	epochs := map[int32]int32{intact: 5}
	restored := restoreShares(partitions, func(op share.Op, work group.ShareWork) (replies []share.Reply) {
		for _, p := range work.Partitions {
			if op == share.Initialize {
				epochs[p.Partition] = work.StateEpoch
			} else if op == share.Delete && epochs[p.Partition] <= max(0, work.StateEpoch) {
				delete(epochs, p.Partition)
			}
			state := share.State{StateEpoch: epochs[p.Partition], StartOffset: share.Unset}
			replies = append(replies, share.Reply{State: state})
		}
		return replies
	}, func() ([]kafka.TopicIDPartition, error) { return partitions[:deleted], nil })
	if fmt.Sprint(epochs) != "map[0:5 1:0]" || len(restored) != 1 || restored[0].Partition != lost {
		t.Errorf("state epochs %v, restored %v", epochs, restored)
	}
}

func TestADeniedGroupIsReadOncePerRequest(t *testing.T) {
	t.Parallel()
	reads := 0
	describe := rememberFailures(func(id string) (string, error) {
		if id != "denied" {
			return id, nil
		}
		reads++
		return "", kerr.TopicAuthorizationFailed
	})
	for range 3 {
		if _, err := describe("denied"); !errors.Is(err, kerr.TopicAuthorizationFailed) || reads != 1 {
			t.Fatalf("%v after %d reads", err, reads)
		}
		if got, err := describe("allowed"); got != "allowed" || err != nil {
			t.Fatal(got, err)
		}
	}
}

func TestStreamsEndpointsWaitForALaterHeartbeatWithoutMemory(t *testing.T) {
	t.Parallel()
	for free, wantEpoch := range map[int64]int32{1 << 20: 8, 1000: 7} {
		resp := &kmsg.StreamsGroupHeartbeatResponse{
			EndpointInformationEpoch: 8,
			PartitionsByUserEndpoint: make([]kmsg.StreamsGroupHeartbeatResponsePartitionsByUserEndpoint, 100),
		}
		reserveEndpoints(&kmsg.StreamsGroupHeartbeatRequest{EndpointInformationEpoch: 7}, resp,
			func(n int64) bool { return n <= free })
		if sent := resp.PartitionsByUserEndpoint != nil; resp.EndpointInformationEpoch != wantEpoch ||
			sent != (wantEpoch == 8) {
			t.Errorf("with %d bytes: epoch %d, endpoints sent: %t", free, resp.EndpointInformationEpoch, sent)
		}
	}
}
