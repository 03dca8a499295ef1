package restore

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/saturate"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// maxClockError is how far the owner's clock may be behind the clock of this machine. An older heartbeat is not watched.
	maxClockError = 5 * time.Minute
	// maxOwnerWait matters only for an owner of release 0.1.0, whose restore points stand in for heartbeats.
	maxOwnerWait = 5 * time.Minute
)

// checkOwnerStopped returns an error that ends with advice, if a cluster other than own owns the store and is running. To find out,
// it may watch the owner's heartbeat for 20 seconds. waiting may be nil.
//
// No option skips this check, because it would become a habit. An owner that cannot be stopped can be denied access to the store.
func checkOwnerStopped(ctx context.Context, own backup.TierStatus, bucket tier.Bucket, waiting admin.Progress, advice string) error {
	// The broker with the lowest ID sends the heartbeats. So they are this cluster's own, as when an earlier run has taken over.
	if len(own.Brokers) > 0 && own.Brokers[0].Admitted {
		return nil
	}
	first, err := bucket.Heartbeat(ctx)
	silence := saturate.Millis(2 * first.IntervalMs)
	if err != nil || time.Since(time.UnixMilli(first.Time)) > silence+maxClockError {
		return err
	}
	silence = min(silence, maxOwnerWait)
	if waiting != nil {
		waiting("watching the store for " + humanize.Duration(silence) + ", to make sure that the cluster which owns it has stopped")
	}
	for waited := range admin.Attempts(ctx, admin.NoTimeout) {
		latest, err := bucket.Heartbeat(ctx)
		if err == nil && latest != first {
			return fmt.Errorf("nothing was changed, because the cluster that owns the store is still running, and would lose its "+
				"backup: %s, has just written there; %s; to replace that cluster, first stop it or revoke its access to the store",
				latest.Sender, advice)
		}
		if err != nil || waited >= silence {
			return err
		}
	}
	return ctx.Err()
}

// checkMayTakeOver rejects a restore that would take the store from a running cluster.
func (r *Restore) checkMayTakeOver(ctx context.Context) error {
	if !r.o.TakesOver() {
		return nil
	}
	return checkOwnerStopped(ctx, r.status, r.bucket, r.o.Waiting, "to try a restore, set remote.log.storage.read.only=true on the nodes "+
		"of this cluster, restart them, and run `stele backup restore --all --rehearse`")
}
