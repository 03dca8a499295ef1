package restore

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
)

// undoPointWait is how long a restore waits for a restore point of the present topics.
const undoPointWait = 2 * time.Minute

// takeUndoPoint saves the topics that the restore replaces, and the offsets of their groups.
func (r *Restore) takeUndoPoint(ctx context.Context) error {
	var replaced []kafka.UUID
	for _, t := range r.Topics {
		if t.Replaces != kafka.ZeroUUID {
			replaced = append(replaced, t.Replaces)
		}
	}
	if len(replaced) == 0 || r.o.WithoutUndo {
		return nil
	}
	// All attempts to replace these topics share the prefix. The random ID of a copy keeps their names apart.
	digest := sha256.Sum256(fmt.Append(nil, replaced))
	prefix := fmt.Sprintf("before-restore-%x-", digest[:4])
	limited, cancel := context.WithTimeout(ctx, undoPointWait)
	defer cancel()
	name := fmt.Sprintf("%s%x", prefix, r.Topics[0].ID[:4])
	id, err := backup.CreateRestorePoint(limited, r.client, name, r.o.Waiting)
	if err != nil {
		return fmt.Errorf("nothing was changed, because the present topics could not be saved: %w; try again later, "+
			"restore beside them with --suffix, or pass --without-undo to risk their latest records", err)
	}
	r.UndoPoint, err = r.firstUndoPoint(ctx, id, prefix, replaced)
	if err != nil {
		return err
	}
	// The upload may have taken long enough for the chosen point to expire, or for an application to be started again.
	return r.retry(ctx, func() error {
		return runSteps(ctx, r.checkStillRestorable, r.checkStopped, r.checkNoOpenTransactions)
	})
}

// firstUndoPoint returns the point of the first attempt that saw the replaced topics as the point latestID does. An attempt
// that was interrupted may have rewound groups, so that the later points have offsets which do not match those topics.
func (r *Restore) firstUndoPoint(ctx context.Context, latestID, prefix string, replaced []kafka.UUID) (string, error) {
	latest, err := r.bucket.Point(ctx, latestID)
	if err != nil {
		return "", err
	}
	sameEnd := func(a, b tier.Position) bool { return a.End == b.End }
	for _, info := range r.points {
		if !strings.HasPrefix(info.Name, prefix) {
			continue
		}
		earlier, err := r.bucket.Point(ctx, info.ID)
		if isDamage(err) {
			continue // it has just expired
		}
		if err != nil {
			return "", err
		}
		hasChanged := func(id kafka.UUID) bool { return !maps.EqualFunc(earlier.Positions[id], latest.Positions[id], sameEnd) }
		if !slices.ContainsFunc(replaced, hasChanged) {
			return earlier.ID, nil
		}
	}
	return latestID, nil
}

// checkStillRestorable reads the point and its manifests again. Only a restore source keeps them from expiring.
func (r *Restore) checkStillRestorable(ctx context.Context) error {
	if r.Point.ID != "" {
		if _, err := r.bucket.Point(ctx, r.Point.ID); err != nil {
			return fmt.Errorf("nothing was changed, because the restore point can no longer be read: %w; %s", err, listAdvice)
		}
	}
	if err := r.readManifests(ctx); err != nil {
		return err
	}
	return errors.Join(r.Damaged()...)
}
