package tier

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// A cluster that has lost its disks starts empty, at the addresses that its applications are still retrying. If it served
// them, a consumer would find no committed offset and jump to the end, and a producer would get a producer ID that the
// restored logs already have. So an empty cluster first looks for its own backup.

const (
	// firstLookTimeout bounds the delay of an empty broker's start if the store does not respond.
	firstLookTimeout = 3 * time.Second
	// lookInterval is the time between further attempts.
	lookInterval = time.Second
)

// Results of WhyApplicationsWait.
const (
	waitForRestoreEnd = "a restore has begun and has not finished"
	waitForRestore    = "this cluster is empty, and its remote store has a backup with this cluster's ID"
	waitForStore      = "this cluster is empty, and cannot read its remote store to see whether a backup is there"
)

// WhyApplicationsWait returns why the broker must not serve applications yet, as a clause, or "" if it may serve them. It is
// cheap enough for every request. Call LookForBackup first.
func (m *Manager) WhyApplicationsWait(img *metadata.Image) string {
	if img.ClusterState().Restoring {
		return waitForRestoreEnd
	}
	return m.whyEmptyClusterWaits(img)
}

// whyEmptyClusterWaits is WhyApplicationsWait until a restore begins. From then on it returns "".
func (m *Manager) whyEmptyClusterWaits(img *metadata.Image) string {
	reason := m.emptyClusterWait.Load()
	if reason == nil || img.ClusterState().Restoring {
		return ""
	}
	if !mayHaveLostItsDisks(img) {
		// The wait must not begin again if all topics are deleted later.
		m.emptyClusterWait.Store(nil)
		return ""
	}
	return *reason
}

func mayHaveLostItsDisks(img *metadata.Image) bool {
	return img.Unused() && !img.ClusterState().ApplicationsAdmitted
}

// LookForBackup makes the applications of an empty cluster wait, unless the store turns out to have no backup. img is the
// broker's current metadata. If the store fails, the attempts go on in the background. Call it once, before the broker serves
// clients.
func (m *Manager) LookForBackup(img *metadata.Image) {
	if !mayHaveLostItsDisks(img) {
		return
	}
	m.emptyClusterWait.Store(new(waitForStore))
	ctx, cancel := context.WithTimeout(m.ctx, firstLookTimeout)
	defer cancel()
	err := m.lookOnce(ctx)
	if err == nil {
		return
	}
	m.recordWait(waitForStore + ": " + err.Error())
	m.spawn(func() {
		for sleep(m.ctx, lookInterval) == nil && mayHaveLostItsDisks(m.image.Load()) {
			if m.lookOnce(m.ctx) == nil {
				return
			}
		}
	})
}

func (m *Manager) lookOnce(ctx context.Context) error {
	found, err := m.bucket.hasApplicationTopic(ctx)
	if err != nil {
		return err
	}
	if !found {
		m.emptyClusterWait.Store(nil)
		return nil
	}
	m.emptyClusterWait.Store(new(waitForRestore))
	m.recordWait(waitForRestore + "; run `stele backup restore --all`")
	return nil
}

func (m *Manager) recordWait(cause string) {
	m.o.Ledger.Record(m.o.Logger, events.Entry{Reason: events.ApplicationsWaiting, Cause: cause, Info: events.TierInfo{}})
}

// hasApplicationTopic reports whether the store has a topic other than the internal topics, even a deleted topic.
func (b Bucket) hasApplicationTopic(ctx context.Context) (bool, error) {
	ids, err := b.topicIDs(ctx, topicsPrefix)
	if err != nil {
		return false, err
	}
	for _, id := range ids {
		var definition TopicDefinition
		_, err := b.Read(ctx, b.ClusterKey(topicsPrefix+id.String()), &definition)
		if damaged(err) {
			// A restore point has the definition too, so the topic can still be restored.
			return true, nil
		}
		if err != nil {
			return false, err
		}
		if !kafka.OwnedByCluster(definition.Name) {
			return true, nil
		}
	}
	return false, nil
}
