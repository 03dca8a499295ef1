package node

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/ledger"
)

// The incarnation ID exempts a connection from all memory budgets, so clients must not be able to read it.
func TestEventsDoNotRevealTheBrokerIdentity(t *testing.T) {
	t.Parallel()
	n := startWithGroups(t)
	if page := n.ledger.Read(time.Now(), ledger.ID{}, 1); page.Last.Incarnation == n.incarnation.String() {
		t.Error("the cursor of every event page is the incarnation ID that IsBroker accepts")
	}
}
