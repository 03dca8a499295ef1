package migrate

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestStateThatASmallNodeCannotHoldIsAWarning(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		nodes string
		size  stateSize
		want  string
	}{
		"a small cluster":            {"kbL kbV kbV", stateSize{partitions: 2000, mostReplicas: 2000, groups: 5000}, ""},
		"many replicas":              {"kbL kbV kbV", stateSize{partitions: 9000, mostReplicas: 9000}, "controller.topics.max.bytes="},
		"with dedicated controllers": {"kL kb kb", stateSize{partitions: 9000, mostReplicas: 9000}, ""},
		"many groups":                {"kbL kbV kbV", stateSize{groups: 120_000}, "group.coordinator.max.bytes=163840000"},
		"a Flink job":                {"kbL kbV kbV", stateSize{idBytes: 300e6}, "transaction.coordinator.max.bytes=200000000"},
		"a list that failed":         {"kbL", stateSize{uncounted: errors.New("broker 1: timeout")}, "cannot count"},
	} {
		s, got := clusterOf(c.nodes), ""
		s.size = c.size
		s.checkLimits(func(_, summary, advice string) { got += summary + ": " + advice })
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: got the warning %q, want %q", name, got, c.want)
		}
	}
}

// listingBroker coordinates one group and two transactional ids.
type listingBroker struct{}

func (listingBroker) Request(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
	if _, ok := req.(*kmsg.ListGroupsRequest); ok {
		return &kmsg.ListGroupsResponse{Groups: make([]kmsg.ListGroupsResponseGroup, 1)}, nil
	}
	return &kmsg.ListTransactionsResponse{
		TransactionStates: []kmsg.ListTransactionsResponseTransactionState{{}, {TransactionalID: "12345678"}},
	}, nil
}

func TestGroupsAndTransactionalIDsOfABrokerAreCounted(t *testing.T) {
	t.Parallel()
	var got stateSize
	err := got.addCoordinators(t.Context(), listingBroker{})
	if want := (stateSize{groups: 1, transactionalIDs: 2, idBytes: 249}); err != nil || got != want {
		t.Errorf("got %+v and %v, want %+v", got, err, want)
	}
}
