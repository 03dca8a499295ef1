package tier_test

import (
	"testing"
	"time"

	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/tiertest"
)

func TestMarkerOfAnExistingTopicDeletesNothing(t *testing.T) {
	for name, marker := range map[string]struct {
		storeEpoch, metadataOffset int64
		stays                      bool
	}{
		"a copy of the cluster wrote it":  {0, 1, false},
		"an earlier store epoch wrote it": {-1, 1000, false},
		"this broker's metadata may lag":  {0, 1000, true},
	} {
		t.Run(name, func(t *testing.T) {
			tiertest.Run(t, 1, func(t *testing.T, c *tiertest.Cluster) {
				c.Write(1, 30)
				prefix := c.Bucket.ClusterKey("deleted/")
				document := map[string]int64{"incarnation": marker.storeEpoch, "metadataOffset": marker.metadataOffset}
				_, err := c.Bucket.Write(t.Context(), prefix+tiertest.Partition.TopicID.String(), document, tier.Absent)
				c.Must(err)
				tiertest.Settle(tiertest.ObjectCheckInterval + time.Minute)
				c.ExpectRecords(1, 0, "0-29:e0")
				if stays := len(c.Objects(prefix)) == 1; stays != marker.stays {
					t.Errorf("the marker stays: %t, want %t", stays, marker.stays)
				}
			})
		})
	}
}
