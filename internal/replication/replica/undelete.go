package replica

import (
	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/replication/partitionstate"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Restorables returns the logs of deleted topics that this broker keeps.
func (m *Manager) Restorables() map[kafka.TopicIDPartition]log.Discarded {
	return m.o.Dirs.Restorables()
}

// ForecastDeletion is log.Dirs.ForecastDeletion.
func (m *Manager) ForecastDeletion(topics map[string]bool) map[string]string {
	return m.o.Dirs.ForecastDeletion(topics)
}

// renamed reports whether the topic with this ID has another name in img. It was then deleted and undeleted under that name,
// and a broker that has missed the deletion must still treat its logs as those of a deleted topic.
func renamed(img *metadata.Image, id kafka.UUID, name string) bool {
	t, exists := img.TopicByID(id)
	return exists && t.Name != name
}

// discardLog disposes of the log of a deleted topic. Its records are nowhere else, so it is kept for the grace period.
func (m *Manager) discardLog(tp kafka.TopicPartition, topicID kafka.UUID) {
	if img := m.image.Load(); img.Restorable(topicID) || renamed(img, topicID, tp.Topic) {
		m.checkDeletion(tp, m.o.Dirs.DeleteRestorable(tp))
		return
	}
	if m.image.Load().Purged(topicID) {
		// This broker learns of the deletion and the purge at once.
		m.deleteLog(tp, log.Delete)
		return
	}
	m.deleteLog(tp, log.Discard)
}

// reviewRestorables ends the grace period of the kept logs that img shows to be unwanted, protects those of undeleted
// topics, and charges the others to whoever has deleted their topic.
func (m *Manager) reviewRestorables(img *metadata.Image) {
	m.o.Dirs.AssignRestorables(func(id kafka.UUID) fair.Owner {
		if deleted, listed := img.DeletedTopics().Get(id); listed {
			return deleted.Deletion.By
		}
		return ""
	})
	m.o.Dirs.ProtectRestorables(func(note log.Discarded) bool {
		_, undeleted := img.TopicByID(note.Restorable.TopicID)
		// The deletion of the topic that has taken a reserved name must not displace these records.
		deleted, listed := img.DeletedTopics().Get(note.Restorable.TopicID)
		return undeleted || (listed && deleted.ReservedUntil > 0)
	})
	m.o.Dirs.PurgeRestorables(func(note log.Discarded) bool {
		id := note.Restorable.TopicID
		_, undeleted := img.TopicByID(id)
		// Records stay if the metadata merely lacks their topic, because it may have been recovered from an old copy.
		forgottenAndEmpty := note.Bytes == 0 && !undeleted && !img.Restorable(id)
		return img.Purged(id) || forgottenAndEmpty
	})
}

// placeLog reserves a directory for the log of a partition that is not hosted. kept returns the result of Restorables.
func (m *Manager) placeLog(a assignment, kept func() map[kafka.TopicIDPartition]log.Discarded) (*log.Place, error) {
	var place *log.Place
	if a.state.Undelete != nil {
		if note, ok := kept()[kafka.TopicIDPartition{TopicID: a.topic.ID, Partition: a.state.ID}]; ok {
			place = m.o.Dirs.PlaceRestored(note)
		}
	}
	if place == nil {
		path, err := m.logDirFor(a)
		if err != nil {
			return nil, err
		}
		place = m.o.Dirs.Place(path)
	}
	if a.state.Undeleting() {
		// An empty log could be elected, and the partition would then pass for restored.
		place.IfMissing = &log.StorageError{
			Dir: "the log directories", Op: "undelete " + a.name().String(), Err: partitionstate.ErrDirectoryMissing,
		}
	}
	return place, nil
}

// abortDeletedTransactions aborts the transactions that were open when the partition's topic was deleted. Coordinators skip
// the markers of deleted partitions, so such a transaction would block read_committed consumers, or would be committed
// together with its producer's next one. Every new leader checks, because the markers of the last may not have been
// replicated. The caller holds roleMu and mu, and has not yet published the role.
func (p *Partition) abortDeletedTransactions(
	undelete *metadata.Undelete, leaderEpoch int32,
) (aborted []abortedTransaction, err error) {
	if undelete == nil {
		return nil, nil
	}
	v := p.log().View()
	_, oldEnd := v.Epochs.EndOffsetFor(undelete.LeaderEpoch, v.EndOffset)
	earliest, _ := v.Epochs.Earliest()
	v.Release()
	isFirstLeader := leaderEpoch == undelete.LeaderEpoch+1
	isOld := func(firstOffset int64) bool {
		// If retention has removed the start of a transaction, only the first leader knows that it is an old one.
		ageIsKnown := firstOffset >= earliest.StartOffset || isFirstLeader
		return firstOffset < oldEnd && ageIsKnown
	}
	return p.abortTransactions(isOld, leaderEpoch, events.TransactionOfDeletedTopic)
}
