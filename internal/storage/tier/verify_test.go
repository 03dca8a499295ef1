package tier_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

func TestCheckObjectsFindsAMissingObjectAndAnOutdatedManifest(t *testing.T) {
	tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
		c.Write(1, 10)
		c.Write(1, 20)
		old := c.ReadObject(c.Bucket.Key(tiertest.Partition, "manifest"))
		c.Write(1, 50)
		c.StoreDown()
		check := func() error { return c.Bucket.CheckObjects(t.Context(), tiertest.Partition, c.Manifest()) }
		if err := check(); err != nil {
			t.Errorf("an intact partition: %v, want no error", err)
		}
		c.RemoveObject(c.Manifest().Entries[2].Object)
		if err := check(); !errors.Is(err, tier.ErrCorrupt) || !strings.Contains(err.Error(), "offsets 20 to 29") {
			t.Errorf("got %v, want ErrCorrupt for offsets 20 to 29", err)
		}
		c.Must(c.Bucket.Store.Put(t.Context(), c.Bucket.Key(tiertest.Partition, "manifest"), tier.BodyOf(old)))
		if err := check(); !errors.Is(err, tier.ErrCorrupt) || !strings.Contains(err.Error(), "outdated copy") {
			t.Errorf("got %v, want ErrCorrupt for an outdated copy", err)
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
