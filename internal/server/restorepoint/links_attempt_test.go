package restorepoint

import (
	"reflect"
	"testing"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestAPointHasThePendingOffsetsOfOnlyTheDecidedTransactions(t *testing.T) {
	t.Parallel()
	bankAt := func(first, second int64) []extension.GroupState {
		return []extension.GroupState{{
			Group: "bank", Offsets: []extension.GroupOffset{{Partition: 0, Offset: first}, {Partition: 1, Offset: second}},
		}}
	}
	got := groupsAt(extension.CoordinatorState{
		Groups: bankAt(10, 20), Committing: map[string][]int64{kafka.GroupTopic: {7}},
		Pending: []extension.PendingOffset{
			{ProducerID: 7, Group: "bank", GroupOffset: extension.GroupOffset{Partition: 0, Offset: 11}},
			{ProducerID: 8, Group: "bank", GroupOffset: extension.GroupOffset{Partition: 1, Offset: 21}},
		},
	})
	if want := bankAt(11, 20); !reflect.DeepEqual(got, want) {
		t.Errorf("the groups are %+v, want %+v", got, want)
	}
}
