package restore

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

// RestoredTopic is one topic of a Restore.
type RestoredTopic struct {
	// Topic is the name after the restore, and Source the name in the backup.
	Topic  string `json:"topic"`
	Source string `json:"source"`
	// ID is the topic's ID after the restore. It is zero for a topic without records, whose ID the controller chooses.
	ID kafka.UUID `json:"topicId,omitzero"`
	// Replaces is the ID of the topic that has the name before the restore, or zero.
	Replaces kafka.UUID `json:"replaces,omitzero"`
	// ReplacedHasNoBackup is set if no restore point has the records of the replaced topic.
	ReplacedHasNoBackup bool `json:"replacedHasNoBackup,omitempty"`
	// Tiered is set if the leaders continue at the end of the remote log, and Downloaded if they copy it to their disks.
	Tiered     bool `json:"tiered"`
	Downloaded bool `json:"downloaded"`
	// Exists is set if an earlier run has created the topic.
	Exists            bool  `json:"exists"`
	ReplicationFactor int16 `json:"replicationFactor"`
	// Partitions is indexed by partition.
	Partitions []RestoredPartition `json:"partitions"`
	// Inherited has the retention settings that the topic inherited from the old brokers and now gets as its own,
	// because the new cluster's defaults would delete more.
	Inherited map[string]string `json:"inherited,omitempty"`
	// Lifted has the retention settings that the topic had at the point. They are set to -1, because they would delete
	// restored records within a day.
	Lifted map[string]string `json:"lifted,omitempty"`

	definition  tier.TopicDefinition // in the backup
	configs     map[string]string
	leaderEpoch int32                    // the first one after the restore
	parts       []extension.RestoredPart // with Options.Ranges
	created     int                      // the number of partitions that an earlier run has created
	// waits is set if the copy is unavailable until releaseCopies. It is unset if an earlier run has released the copy.
	waits bool
}

// Settings returns the settings with which the restore creates the topic. The caller must not modify them.
func (t *RestoredTopic) Settings() map[string]string { return t.configs }

// HasRecords reports whether the store has the topic's records. Otherwise it is created empty.
func (t *RestoredTopic) HasRecords() bool { return t.Tiered || t.Downloaded }

// exact reports whether all partitions are restored as they were at the point.
func (t *RestoredTopic) exact() bool {
	return !slices.ContainsFunc(t.Partitions, func(p RestoredPartition) bool { return !p.Exact })
}

func (o Options) selects(topic string) bool {
	return len(o.Topics) == 0 || slices.Contains(o.Topics, topic)
}

func (o Options) restoredName(topic string) string { return cmp.Or(o.As, topic+o.Suffix) }

// latestDefinitions returns the store's topics by name. Of several topics with one name, it prefers the topic with
// Options.TopicID, then the cluster's topic, then the newest. A deleted topic counts only if it is asked for.
func (r *Restore) latestDefinitions() map[string]tier.TopicDefinition {
	candidates := r.stored
	if len(r.o.Topics) > 0 {
		candidates = slices.Concat(r.deleted, r.stored)
	}
	byName := map[string]tier.TopicDefinition{}
	for _, d := range withoutInternal(candidates) {
		// The copy that an earlier run has created under the same name is no source.
		if copied, ok := r.unfinished[d.Name]; ok && copied.ID == d.ID && copied.Source != d.ID {
			continue
		}
		preferred := cmp.Or(r.o.TopicID, kafka.UUID(r.existing[d.Name].ID))
		if chosen, ok := byName[d.Name]; !ok || chosen.ID != preferred {
			byName[d.Name] = d
		}
	}
	return byName
}

// restorableDefinitions returns the topics that the restore can choose from, by name.
func (r *Restore) restorableDefinitions() map[string]tier.TopicDefinition {
	byName := map[string]tier.TopicDefinition{}
	for _, d := range withoutInternal(r.point.Metadata.Topics) {
		byName[d.Name] = d
	}
	if r.Point.ID != "" && !r.Point.WithoutBackup {
		return byName
	}
	// No partition ends at the point, so the topics, partitions and settings since then belong to the restore too.
	for name, latest := range r.latestDefinitions() {
		if saved := byName[name]; saved.ID == latest.ID {
			latest.Partitions = max(latest.Partitions, saved.Partitions)
			latest.ReplicationFactor = saved.ReplicationFactor // a definition is not updated by reassignments
		}
		byName[name] = latest
	}
	return byName
}

// chooseTopics sets Topics, without the offsets of their partitions.
func (r *Restore) chooseTopics(ctx context.Context) error {
	definitions := r.restorableDefinitions()
	if err := r.checkNames(definitions); err != nil {
		return err
	}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(definitions)) {
		if !r.o.selects(name) {
			continue
		}
		t := r.newTopic(definitions[name])
		if !t.HasRecords() && r.o.Copies() {
			r.warn("topic %s stays as it is, because the restore has no records of it", name)
			continue
		}
		errs = append(errs, r.claimName(t))
		r.Topics = append(r.Topics, t)
	}
	if err := errors.Join(errs...); err != nil || len(r.o.Topics) > 0 {
		return err
	}
	r.noteLeftOut(definitions)
	if r.o.Point == "" && r.o.UntilMs == 0 {
		if err := r.offerDeletedTopics(ctx); err != nil {
			return err
		}
	}
	if len(r.Topics) == 0 {
		return fmt.Errorf("%s has no topic; %s", r.sourceName(), listAdvice)
	}
	return nil
}

// sourceName names what is restored, for a message.
func (r *Restore) sourceName() string {
	if r.Point.ID == "" {
		return "the store"
	}
	return "the restore point of " + Instant(r.Point.Time)
}

// checkNames rejects the topics in the options that cannot be restored.
func (r *Restore) checkNames(definitions map[string]tier.TopicDefinition) error {
	for _, name := range slices.Concat(r.o.Topics, r.o.WithoutRecords) {
		d := definitions[name]
		if !d.HasRecords() {
			return fmt.Errorf("%s has no records of a topic %s; check the name and --until; %s", r.sourceName(), name,
				listAdvice)
		}
		if slices.Contains(r.o.Topics, name) && slices.Contains(r.point.ErasedTopics, d.ID) {
			return fmt.Errorf("the records of topic %s were erased from the backup", name)
		}
		if r.o.TopicID != kafka.ZeroUUID && d.ID != r.o.TopicID {
			return fmt.Errorf("%s has no topic %s with the ID %s, but one with the ID %s", r.sourceName(), name,
				r.o.TopicID, d.ID)
		}
		if r.Point.ID == "" && r.o.TopicID == kafka.ZeroUUID {
			r.warnOfSameName(d)
		}
	}
	return nil
}

// warnOfSameName warns if the store has other topics with the name of chosen, as after a client has created it again.
func (r *Restore) warnOfSameName(chosen tier.TopicDefinition) {
	var others []string
	for _, d := range slices.Concat(r.deleted, r.stored) {
		if d.Name == chosen.Name && d.ID != chosen.ID {
			others = append(others, d.ID.String())
		}
	}
	if len(others) > 0 {
		r.warn("the store has several topics named %s; this is %s, and --topic-id selects one of %s", chosen.Name,
			chosen.ID, someNames(others))
	}
}

// newTopic returns the topic that the restore makes of a definition.
func (r *Restore) newTopic(d tier.TopicDefinition) *RestoredTopic {
	t := &RestoredTopic{
		Topic: r.o.restoredName(d.Name), Source: d.Name, definition: d, configs: map[string]string{},
		ReplicationFactor: cmp.Or(max(r.o.ReplicationFactor, 0), d.ReplicationFactor),
	}
	maps.Copy(t.configs, d.Configs)
	for p := range d.Partitions {
		t.Partitions = append(t.Partitions, RestoredPartition{Partition: p, lastEpoch: -1})
	}
	if slices.Contains(r.point.ErasedTopics, d.ID) {
		r.Exact = false
		r.noteLoss("the restore point is incomplete: the records of topic %s were erased from the backup", d.Name)
		return t
	}
	if !d.HasRecords() || slices.Contains(r.o.WithoutRecords, d.Name) {
		return t
	}
	t.ID = d.ID
	if r.o.Copies() {
		t.ID = kafka.NewUUID(rand.Reader)
	}
	// Only the owner of a remote log can continue it.
	t.Tiered = d.Tiered() && r.o.TakesOver()
	t.Downloaded = !t.Tiered
	t.waits = r.o.Replace
	if d.Tiered() && (r.o.Rehearse || r.o.Renames()) {
		delete(t.configs, "remote.storage.enable")
		t.configs["cleanup.policy"] = cmp.Or(t.configs["cleanup.policy"], "delete") // a tiered topic is never compacted
	}
	return t
}

// claimName decides what happens to the cluster's topic with the name of t, if there is such a topic.
func (r *Restore) claimName(t *RestoredTopic) error {
	present, exists := r.existing[t.Topic]
	if !exists {
		return nil
	}
	presentID := kafka.UUID(present.ID)
	earlier, isUnfinished := r.unfinished[t.Topic]
	isSameRestore := isUnfinished && earlier.Source == t.definition.ID && earlier.Point == r.Point.ID
	wasFinished := !isUnfinished && presentID == t.ID
	switch {
	case isUnfinished && !t.HasRecords():
		return fmt.Errorf("an earlier run has begun to restore the records of topic %s; delete that topic first", t.Topic)
	case isSameRestore || wasFinished:
		t.ID, t.leaderEpoch, t.waits = presentID, earlier.LeaderEpoch, earlier.Waits
		t.Exists, t.created = true, len(present.Partitions)
		r.resumed = true
	case !t.HasRecords():
		t.Exists = true
	case isUnfinished:
		return fmt.Errorf("another restore of topic %s is unfinished; continue it by leaving out --until, or give it up: "+
			"delete the topic, or for a whole cluster empty the nodes' disks", t.Topic)
	case r.o.Replace:
		t.Replaces = presentID
		if !slices.ContainsFunc(r.stored, func(d tier.TopicDefinition) bool { return d.ID == presentID && d.BackedUp }) {
			t.ReplacedHasNoBackup = true
			r.warn("the present topic %s is not backed up, so only `stele topic undelete` can bring it back", t.Topic)
		}
	case r.o.Renames():
		return fmt.Errorf("topic %s exists; choose another name", t.Topic)
	case r.o.Copies():
		return fmt.Errorf("topic %s exists; pass --replace and --until to take it back, or --as for a copy beside it", t.Topic)
	default:
		return fmt.Errorf("another topic named %s exists, perhaps created by a client; delete it first", t.Topic)
	}
	return nil
}

// noteLeftOut finds the store's topics that a restore of all topics leaves out.
func (r *Restore) noteLeftOut(definitions map[string]tier.TopicDefinition) {
	var names []string
	for _, d := range r.stored {
		isInCluster := kafka.UUID(r.existing[d.Name].ID) == d.ID
		atPoint, hadName := definitions[d.Name]
		switch {
		case kafka.OwnedByCluster(d.Name):
			// The restored cluster creates its own, with other IDs.
			if r.o.TakesOver() && !isInCluster {
				r.leftOut = append(r.leftOut, d)
			}
		case r.o.Copies() && isInCluster && !hadName:
			r.warn("topic %s stays as it is, although it was created after the restore point", d.Name)
		case r.o.TakesOver() && !isInCluster && (atPoint.ID != d.ID || slices.Contains(r.o.WithoutRecords, d.Name)):
			r.leftOut = append(r.leftOut, d)
			if hadName && atPoint.ID != d.ID {
				r.warn("topic %s is restored as it was at the restore point, but the store also has another topic of that name, "+
					"as after a restore with --replace; `stele backup restore %[1]s --topic-id=%[2]s --as NAME` reads that topic",
					d.Name, d.ID)
				continue
			}
			names = append(names, d.Name)
		}
	}
	if len(names) > 0 {
		r.warn("the store has records of topics that this restore leaves out: %s; they count as deleted topics, which "+
			"`stele backup restore TOPIC --as NAME` reads until the backup's retention ends", someNames(names))
	}
}
