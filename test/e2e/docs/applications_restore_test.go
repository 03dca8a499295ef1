//go:build interop

package docs

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/internal/storage/tier/s3"
	"github.com/stelelog/stele/test/applications"
	"github.com/stelelog/stele/test/harness/s3server"
)

// backedUpCluster starts three nodes that take a point and compact their logs every few seconds.
func backedUpCluster(t *testing.T) (*hosts, tier.Bucket) {
	server, err := s3server.Start(t.Context(), t.TempDir(), "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(server.Stop)
	h := defaultCluster(t, append(server.Settings("backup"), "remote.log.backup.interval.ms=6000", "log.roll.ms=10000",
		"remote.log.storage.s3.endpoint="+server.Direct,
		"log.cleaner.backoff.ms=500", "log.cleaner.min.cleanable.ratio=0.01", "offsets.topic.num.partitions=3",
		"transaction.state.log.num.partitions=3", "share.coordinator.state.topic.num.partitions=3")...)
	store, err := s3.New(s3.Options{Bucket: s3server.Bucket, Prefix: "backup", Endpoint: server.Direct})
	h.check(err)
	h.start(1, 2, 3)
	h.sh(awaitSync)
	return h, tier.Bucket{Store: store, ClusterID: "mine"}
}

// RESTORES is the number of restores.
func TestApplicationsAreExactAfterRestoresToRandomPoints(t *testing.T) {
	// A point every few seconds leaves thousands of small objects, all of which each later restore must download.
	const restoresPerBucket = 4
	restores, err := strconv.Atoi(cmp.Or(os.Getenv("RESTORES"), "2"))
	if err != nil {
		t.Fatal(err)
	}
	for done := 0; done < restores; done += restoresPerBucket {
		t.Run(fmt.Sprint("from restore ", done+1), func(t *testing.T) {
			restoreRepeatedly(t, min(restoresPerBucket, restores-done))
		})
	}
}

// restoreRepeatedly loses and restores a cluster. Each restored cluster is the next to be lost.
func restoreRepeatedly(t *testing.T, restores int) {
	h, bucket := backedUpCluster(t)
	suite := applications.Start(t, h.brokers, "deployment")
	for round := 1; round <= restores && !t.Failed(); round++ {
		began := time.Now().UnixMilli()
		victim := 1 + rand.IntN(3)
		h.kill(victim)
		suite.AwaitProgress()
		h.start(victim)
		h.sh(awaitSync)
		h.sh(fmt.Sprint("stele backup create round-", round)) // so that there is a point even on a slow machine
		suite.AwaitProgress()
		expectCompacted(h)

		suite.AcrossRestore(func() time.Time {
			h.destroy(1, 2, 3)
			points, err := bucket.Points(t.Context())
			h.check(err)
			points = slices.DeleteFunc(points, func(p tier.PointInfo) bool { return !p.Complete || p.Time < began })
			point := points[rand.IntN(len(points))]
			t.Logf("restore %d of %d: point %s, one of %d since node %d was killed", round, restores, point.ID, len(points), victim)
			commands := newBackupGuide(t).blocks("Restore the cluster", "sh")
			out := h.sh(strings.ReplaceAll(commands, "--all", "--all --until "+restore.Instant(point.Time)))
			if strings.Contains(out, "may be wrong") || strings.Contains(out, "not the state of one instant") {
				t.Error("the restore has doubts, want an exact restore")
			}
			return time.UnixMilli(point.Time)
		})
		suite.CheckResults()
	}
}

// expectCompacted waits until compaction has removed the first record of each changelog partition.
func expectCompacted(h *hosts) {
	h.awaitOutput(`changelog=$(stele topic list | grep -o 'totals-[^ ]*-changelog')
stele consume $changelog --from earliest --stop-at-end --format %o > offsets
grep -qx 0 offsets || echo compacted`, "compacted")
}
