package docs

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

func undelete(t *testing.T) {
	h, r := exampleCluster(t, "transaction.state.log.num.partitions=1")
	// The transaction is aborted while the topic is deleted, so its coordinator writes no marker to it. The next one of
	// the same producer must not commit its record.
	biller := r.transact("orders")
	h.check(biller.BeginTransaction())
	h.check(biller.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: []byte(uncommitted)}).FirstErr())
	h.sh("stele topic delete --yes orders")
	h.check(biller.EndTransaction(t.Context(), kgo.TryAbort))
	h.sh("stele topic undelete orders | grep 'open at the deletion are aborted'")
	r.transact("orders")
	r.verify()

	h.follow("undelete.md", "")
	h.mustFail("stele topic delete --yes orders", "protected against deletion")
	h.mustFail("stele topic undelete scratch", "no deleted topic scratch")
	r.write("orders")
	r.verify()
	checkGroup(h, r)
}
