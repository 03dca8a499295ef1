package tier_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

func TestVerifyFindsAMissingObjectAndAnOutdatedManifest(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		c.Write(1, 20)
		old := c.ReadObject(c.Bucket.Key(tiertest.Partition, "manifest"))
		c.Write(1, 50)
		c.StoreDown()
		if got := problemsInStore(c); got != "" {
			t.Errorf("an intact partition has the problems %q, want none", got)
		}
		c.RemoveObject(c.Manifest().Entries[2].Object)
		if got := problemsInStore(c); !strings.Contains(got, "offsets 20 to 29") {
			t.Errorf("got the problems %q, want offsets 20 to 29", got)
		}
		c.Must(c.Bucket.Store.Put(t.Context(), c.Bucket.Key(tiertest.Partition, "manifest"), tier.BodyOf(old)))
		if got := problemsInStore(c); !strings.Contains(got, "outdated copy") {
			t.Errorf("got the problems %q, want an outdated copy", got)
		}
	})
}

func TestOpenTransactionsHaveTheirOutcomes(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Transaction(1, 7)
		c.Transaction(1, 8)
		c.EndTransaction(1, 7, true)
		c.EndTransaction(1, 8, false)
		c.Write(1, 40)
		open, err := c.Bucket.OpenTransactions(t.Context(), tiertest.Partition, c.Manifest(), 20)
		want := []tier.OpenTransaction{{ProducerID: 7, Committed: true}, {ProducerID: 8}}
		if err != nil || !slices.Equal(open, want) {
			t.Errorf("got %+v and %v, want %+v", open, err, want)
		}
	})
}

// problemsInStore returns what `stele backup verify --data` reports.
func problemsInStore(c *tiertest.Cluster) string {
	v, err := c.Bucket.Verify(c.T.Context(), tiertest.Partition, true, func(int64) {})
	c.Must(err)
	return strings.Join(v.Problems, "; ")
}
