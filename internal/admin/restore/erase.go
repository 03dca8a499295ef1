package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
)

// FindErasable returns the topics with a name that the store has and the cluster has deleted. It fails unless the cluster owns the
// store: a test cluster that has deleted its copy of a topic must not erase the backup of the original.
func FindErasable(ctx context.Context, client *kgo.Client, bucket tier.Bucket, name string) ([]tier.TopicDefinition, error) {
	status, statusErr := backup.DescribeTier(ctx, client)
	storeEpoch, storeErr := bucket.Incarnation(ctx)
	if err := cmp.Or(statusErr, storeErr); err != nil {
		return nil, err
	}
	isLockedOut := func(b backup.TierBroker) bool { return b.ReadOnly || b.Fenced || b.Incarnation != storeEpoch }
	if status.ApplicationsWait != "" || slices.ContainsFunc(status.Brokers, isLockedOut) {
		return nil, errors.New("nothing was changed, because this cluster does not own the store; `stele backup status` shows why")
	}
	// The query by name fails for a client that may not see the topic. The full list has a topic that was undeleted under another name.
	named, namedErr := admin.ListTopics(ctx, client, name)
	all, allErr := admin.ListTopics(ctx, client)
	if err := cmp.Or(namedErr, allErr, named[name].Err); err != nil && !admin.IsUnknownTopic(err) {
		return nil, admin.WrapError("describe topic "+name, err)
	}
	exists := set[kafka.UUID]{kafka.UUID(named[name].ID): true}
	for _, topic := range all {
		exists[kafka.UUID(topic.ID)] = true
	}
	// The brokers note a deletion in the store a little later, so the topic may be in either list.
	stored, storedErr := bucket.Topics(ctx)
	deleted, deletedErr := bucket.DeletedTopics(ctx)
	found := slices.DeleteFunc(slices.Concat(stored, deleted), func(d tier.TopicDefinition) bool { return d.Name != name || exists[d.ID] })
	for _, p := range status.Partitions {
		if slices.ContainsFunc(found, func(d tier.TopicDefinition) bool { return d.ID == p.RestoredFrom }) {
			return nil, fmt.Errorf("nothing was changed, because topic %s is being restored from that backup; finish the restore, or "+
				"delete that topic", p.Topic)
		}
	}
	return found, cmp.Or(storedErr, deletedErr)
}

// Erase removes topics that FindErasable has returned from the store. They must have been purged, so that nobody can undelete them.
// progress is as in tier.Bucket.Erase.
func Erase(ctx context.Context, client *kgo.Client, bucket tier.Bucket, topics []tier.TopicDefinition, progress func(done, total int)) error {
	// The cluster would otherwise be without any complete point until the next one is due.
	if slices.ContainsFunc(topics, func(d tier.TopicDefinition) bool { return d.BackedUp }) {
		limited, cancel := context.WithTimeout(ctx, undoPointWait)
		defer cancel()
		// If no point can be taken, as when backup was turned off, the erasure is still wanted. Doctor reports an overdue backup.
		_, _ = backup.CreateRestorePoint(limited, client, fmt.Sprint("before-erasure-", time.Now().UnixMilli()), nil)
	}
	for _, d := range topics {
		if err := bucket.Erase(ctx, d.ID, progress); err != nil {
			return fmt.Errorf("the topic is not erased from the backup yet; run the command again: %w", err)
		}
	}
	return nil
}
