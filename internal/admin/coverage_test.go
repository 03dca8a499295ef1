package admin_test

import (
	"cmp"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/transactions"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness/virtual"
)

func TestARequestToAllBrokersMissesNoCoordinatorThatIsMoving(t *testing.T) {
	everything := extension.Purge{Owner: "10.0.0.0"} // the address of the test's clients
	for name, tc := range map[string]struct {
		topic string
		// count returns how many groups or transactional IDs the operation has found, and why it may have missed some.
		count func(c *virtual.Trio) (int, error)
	}{
		"the list of groups": {kafka.GroupTopic, func(c *virtual.Trio) (int, error) {
			listed, missing, err := groups.List(c.T.Context(), c.Client, nil)
			return len(listed), cmp.Or(err, missing)
		}},
		"the lags": {kafka.GroupTopic, func(c *virtual.Trio) (int, error) {
			lags, missing, err := groups.Lags(c.T.Context(), c.Client, admin.RequestTimeout)
			return len(lags), cmp.Or(err, missing)
		}},
		"the list of transactions": {kafka.TransactionTopic, func(c *virtual.Trio) (int, error) {
			listed, missing, err := transactions.New(c.Client).List(c.T.Context(), kmsg.NewPtrListTransactionsRequest())
			return len(listed), cmp.Or(err, missing)
		}},
		"a purge of groups": {kafka.GroupTopic, func(c *virtual.Trio) (int, error) {
			purged, err := clients.Purge(c.T.Context(), c.Client, everything)
			return purged.Groups, err
		}},
		"a purge of transactional IDs": {kafka.TransactionTopic, func(c *virtual.Trio) (int, error) {
			purged, err := clients.Purge(c.T.Context(), c.Client, everything)
			return purged.TransactionalIDs, err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := virtual.NewTrio(t)
				c.CreateTopic("orders", 1)
				for i := range 3 { // consecutive names belong to different partitions
					id := fmt.Sprint("job-", i)
					c.Commit(id, "orders", 1)
					c.Must(transactions.New(c.Client).Terminate(t.Context(), transactions.Transaction{ID: id, TimeoutMs: 60_000}))
				}
				c.MoveToLaggingBroker(tc.topic)
				found, err := admin.RetryQuery(t.Context(), c.Client, func() (int, error) { return tc.count(c) })
				if found != 3 || err != nil {
					t.Errorf("got %d and the error %v, want all 3", found, err)
				}
			})
		})
	}
}
