package node

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/security"
)

func TestTransactionAPIsAreAuthorized(t *testing.T) {
	// AddPartitionsToTxn v4+ without ClusterAction returns CLUSTER_AUTHORIZATION_FAILED and adds nothing;
	// DescribeTransactions omits topics without Describe permission.
	t.Parallel()
	d := &denyOne{}
	conn, _ := authorizedNode(t, d)
	request := func(req kmsg.Request) kmsg.Response {
		resp, err := conn.Request(t.Context(), req)
		if err != nil {
			t.Fatalf("%T: %v", req, err)
		}
		return resp
	}
	prepareTopicAndGroup(t, request)
	describe := func() kmsg.DescribeTransactionsResponseTransactionState {
		return request(&kmsg.DescribeTransactionsRequest{
			TransactionalIDs: []string{"x"},
		}).(*kmsg.DescribeTransactionsResponse).TransactionStates[0]
	}
	x := describe()
	for _, c := range []struct {
		denied denial
		code   int16
		state  string
		topics int
	}{
		{denial{security.ClusterAction, onCluster}, 31, "Empty", 0}, {somethingElse, 0, "Ongoing", 1},
		{denial{security.Describe, onTopic}, 0, "Ongoing", 0},
	} {
		d.set(c.denied)
		added := request(&kmsg.AddPartitionsToTxnRequest{Transactions: []kmsg.AddPartitionsToTxnRequestTransaction{{
			TransactionalID: "x", ProducerID: x.ProducerID, ProducerEpoch: x.ProducerEpoch,
			Topics: []kmsg.AddPartitionsToTxnRequestTransactionTopic{{Topic: "t", Partitions: []int32{0}}},
		}}}).(*kmsg.AddPartitionsToTxnResponse)
		if got := describe(); added.ErrorCode != c.code || got.State != c.state || len(got.Topics) != c.topics {
			t.Errorf("%+v: error %d, then %+v", c, added.ErrorCode, got)
		}
	}
}
