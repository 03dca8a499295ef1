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

	// Node 3 misses the deletion and the undelete, and finds its only copy of a partition under the topic's old name.
	h.sh("stele topic create draft --partitions 3 --replication-factor 1 --config min.insync.replicas=1")
	h.sh("for p in 0 1 2; do echo kept | stele produce draft --partition $p; done")
	h.check(h.systemctl("stop", 3))
	h.sh("stele topic delete --yes draft")
	h.mustFail("stele topic undelete draft --as final --partial", "only 2 of its 3 partitions")
	h.start(3)
	h.sh("stele doctor --in-sync --wait 1m --brokers 3")
	h.awaitOutput("stele consume final --from earliest --stop-at-end | xargs", "kept kept kept")

	h.follow("undelete.md", "")
	h.mustFail("stele topic delete --yes orders", "protected against deletion")
	h.mustFail("stele topic undelete scratch", "no deleted topic scratch")
	r.write("orders")
	r.verify()
	checkGroup(h, r)
}
