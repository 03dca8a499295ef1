package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

const (
	// epochStep is the least distance from the last recorded leader epoch to the first restored one. Clients ignore
	// metadata with a lower epoch than they have seen, and the old cluster may have elected leaders after its last
	// upload. A restored epoch is a multiple of it, so that a repeated restore can find where the first one ended.
	epochStep = 100_000
	// storeRequests is the number of concurrent requests to the store.
	storeRequests = 16
)

var errNotLost = errors.New("the topics exist with their original IDs, so this cluster has not lost its metadata; " +
	"restore into a new cluster, or one topic under another name with --as")

// Options select what to restore from the remote tier.
type Options struct {
	// Topics are restored with their committed offsets. If it is empty, the whole cluster is restored.
	Topics []string
	// Snapshot names the cluster snapshot. The default is the newest one of an earlier cluster.
	Snapshot string
	// ReplicationFactor replaces that of every topic if it is positive.
	ReplicationFactor int16
	// WithoutACLs omits the ACLs.
	WithoutACLs bool
	// Rehearse restores into a cluster with remote.log.storage.read.only=true, and changes nothing in the store.
	Rehearse bool
	// As, if it is set, restores the only topic in Topics under this name, without committed offsets. TopicID then
	// selects among topics of one name, unless it is zero. UntilMs, if it is positive, ends each partition before its
	// first batch with a later timestamp (Unix ms).
	As      string
	TopicID kafka.UUID
	UntilMs int64
	// Progress is called as each step advances, possibly concurrently. It must not be nil.
	Progress func(step string, done, total int)
}

// Restore is a planned restore and, after Run, its result.
type Restore struct {
	ClusterID string `json:"clusterId"`
	// Incarnation is that of the restored cluster.
	Incarnation int64 `json:"incarnation"`
	// Snapshot is empty if there is none. SnapshotTime is when its metadata last changed, in Unix ms.
	Snapshot     string           `json:"snapshot"`
	SnapshotTime int64            `json:"snapshotTimestamp"`
	Topics       []*RestoredTopic `json:"topics"`
	// RecoveryPoint is the time before which the restore has everything that was backed up, in Unix ms by the clocks of
	// the old brokers. It is -1 if nothing was, or if the first backup of some part was not complete. Oldest names the
	// part that determines it.
	RecoveryPoint int64  `json:"recoveryPoint"`
	Oldest        string `json:"oldest,omitempty"`
	// Unknown is the number of parts whose first backup was not complete, as in a topic that had just been created.
	// OthersRecoveryPoint is the recovery point without them, or -1.
	Unknown             int   `json:"unknownRecoveryPoints,omitempty"`
	OthersRecoveryPoint int64 `json:"othersRecoveryPoint"`
	// These are numbers of items in the snapshot that belong to the restore.
	Configs     int `json:"configs"`
	ACLs        int `json:"acls"`
	Quotas      int `json:"quotas"`
	Credentials int `json:"credentials"`
	Offsets     int `json:"committedOffsets"`
	// Lowered has the committed offsets that are beyond the end of their restored partition.
	Lowered  []extension.LoweredOffset `json:"loweredOffsets"`
	Warnings []string                  `json:"warnings"`
	// Failed has the items that Run could not restore, which did not stop the others.
	Failed []error `json:"-"`

	client   *kgo.Client
	bucket   tier.Bucket
	o        Options
	owner    bool             // the cluster already has the bucket's incarnation from an earlier restore
	snapshot *tier.Snapshot   // the part that is restored; never nil
	earlier  []*tier.Snapshot // those of the clusters from which that of snapshot was restored, newest first
	offsets  []tier.CommittedOffset
	points   tier.RecoveryPoints
}

// RestoredTopic is one topic of a Restore.
type RestoredTopic struct {
	Topic string `json:"topic"`
	// ID is the topic's ID in the old cluster. A topic without remote records gets a new one.
	ID kafka.UUID `json:"topicId"`
	// Tiered is set if the leaders continue at the end of the remote log, and Downloaded if they copy it to their disks.
	Tiered            bool  `json:"tiered"`
	Downloaded        bool  `json:"downloaded"`
	Exists            bool  `json:"exists"`
	ReplicationFactor int16 `json:"replicationFactor"`
	// Partitions is indexed by partition.
	Partitions []RestoredPartition `json:"partitions"`
	// Inherited has the retention settings that the topic inherited from the old brokers and now gets as its own,
	// because the new cluster's defaults would delete more.
	Inherited map[string]string `json:"inherited,omitempty"`

	defaults    tier.Retention // of the old brokers
	configs     map[string]string
	leaderEpoch int32      // the first one after the restore
	source      kafka.UUID // the ID under which the store has the records
	backedUp    bool
	created     int // the number of partitions that an earlier run has created
}

// HasRecords reports whether the store has the topic's records. Otherwise it is created empty.
func (t *RestoredTopic) HasRecords() bool { return t.Tiered || t.Downloaded }

// newTopic returns the topic of a definition, to be created empty.
func (r *Restore) newTopic(d tier.TopicDefinition) *RestoredTopic {
	t := &RestoredTopic{
		Topic: d.Name, ID: d.ID, source: d.ID, configs: map[string]string{}, defaults: d.Defaults,
		ReplicationFactor: cmp.Or(max(r.o.ReplicationFactor, 0), d.ReplicationFactor),
	}
	maps.Copy(t.configs, d.Configs)
	for p := range d.Partitions {
		t.Partitions = append(t.Partitions, RestoredPartition{Partition: p, RecoveryPoint: -1, lastEpoch: -1})
	}
	return t
}

// download makes the leaders of t copy the records of d to their disks. A topic that was tiered no longer is.
func (t *RestoredTopic) download(d tier.TopicDefinition) {
	t.Downloaded, t.backedUp = true, d.BackedUp
	if d.Tiered() {
		delete(t.configs, "remote.storage.enable")
		t.configs["cleanup.policy"] = cmp.Or(t.configs["cleanup.policy"], "delete") // a tiered topic is never compacted
	}
}

// RestoredPartition is the range of offsets [Start, End) that the store has of a partition.
type RestoredPartition struct {
	Partition int32 `json:"partition"`
	Start     int64 `json:"startOffset"`
	End       int64 `json:"endOffset"`
	Bytes     int64 `json:"bytes"`
	// RecoveryPoint is as in Restore.
	RecoveryPoint int64 `json:"recoveryPoint"`
	// Partial has the transactions of which only the records below End are restored.
	Partial []tier.OpenTransaction `json:"partialTransactions,omitempty"`
	// Damage describes the missing or corrupt object that prevents the partition's restore, if there is one.
	Damage string `json:"damage,omitempty"`
	// Unreadable describes a missing or corrupt object that consumers will meet, although the partition is restored.
	Unreadable string `json:"unreadable,omitempty"`

	ownerEpoch, lastEpoch int32 // of the manifest, and of the record before End or -1
	compacted             bool
	blocksDownload        bool // Unreadable is about an object that the manifest needs
}

// Plan reads the store and checks that the cluster can be restored from it. It changes neither. The cluster must
// have the bucket's cluster ID.
func Plan(ctx context.Context, client *kgo.Client, bucket tier.Bucket, o Options) (*Restore, error) {
	r := &Restore{
		ClusterID: bucket.ClusterID, Topics: []*RestoredTopic{}, Warnings: []string{}, client: client, bucket: bucket,
		o: o,
	}
	status, err := r.checkBrokers(ctx)
	if err != nil {
		return nil, err
	}
	if o.As != "" {
		return r, r.planCopy(ctx, status)
	}
	current := int64(0)
	for _, b := range status.Brokers {
		current = max(current, b.Incarnation)
	}
	definitions, err := StoredTopics(ctx, bucket)
	if err != nil {
		return nil, err
	}
	if err := r.chooseIncarnation(ctx, current); err != nil {
		return nil, err
	}
	existing, err := kadm.NewClient(client).ListTopicsWithInternal(ctx)
	if err != nil {
		return nil, admin.WrapError("list topics", err)
	}
	// The cluster's own topics, such as those that clients created since the loss, are no candidates.
	if definitions = slices.DeleteFunc(definitions, func(d tier.TopicDefinition) bool {
		return !r.owner && d.Incarnation <= current && kafka.UUID(existing[d.Name].ID) == d.ID
	}); len(definitions) == 0 {
		return nil, errNotLost
	}
	if err := r.chooseSnapshot(ctx, definitions, existing); err != nil {
		return nil, err
	}
	for _, d := range definitions {
		if d.FromSnapshot {
			r.Warnings = append(r.Warnings, fmt.Sprintf("the definition of topic %s is missing or corrupt, so it gets "+
				"the settings in a cluster snapshot", d.Name))
		}
	}
	if err := r.omitMissingTopics(ctx, definitions); err != nil {
		return nil, err
	}
	if err := r.chooseTopics(definitions, existing); err != nil {
		return nil, err
	}
	if err := r.readManifests(ctx); err != nil {
		return nil, err
	}
	if err := r.readOffsets(ctx); err != nil {
		return nil, err
	}
	if err := r.validate(ctx); err != nil {
		return nil, err
	}
	if err := r.checkCoordinators(ctx, existing, status.Brokers); err != nil {
		return nil, err
	}
	r.setRecoveryPoint()
	r.warnIfBackupStops(status)
	r.warnIfNotBackedUp()
	return r, r.keepRetention(ctx)
}

// chooseIncarnation sets Incarnation and owner, given the cluster's current incarnation.
func (r *Restore) chooseIncarnation(ctx context.Context, current int64) error {
	stored, err := r.bucket.Incarnation(ctx)
	if err != nil {
		return err
	}
	if r.o.Rehearse {
		// Every snapshot is a candidate, and a topic that exists is from an earlier run.
		r.Incarnation, r.owner = stored+1, true
		return nil
	}
	if current > stored {
		return fmt.Errorf("the cluster has incarnation %d, but the store only %d: check the "+
			"store's URL", current, stored)
	}
	steps, err := r.bucket.RestoredSteps(ctx)
	r.Incarnation = stored
	r.owner = current == stored && current > 0 && !slices.Contains(steps, stepResolved)
	if !r.owner {
		r.Incarnation++
	}
	return err
}

// setRecoveryPoint sets the recovery points of the partitions, and the earliest of all.
func (r *Restore) setRecoveryPoint() {
	r.RecoveryPoint, r.OthersRecoveryPoint = -1, -1
	note := func(point int64, part string) {
		if point < 0 {
			r.Unknown++
		} else if r.OthersRecoveryPoint < 0 || point < r.OthersRecoveryPoint {
			r.OthersRecoveryPoint = point
		}
		if r.Oldest == "" || point < r.RecoveryPoint {
			r.RecoveryPoint, r.Oldest = point, part
		}
	}
	for _, t := range r.Topics {
		for i := 0; t.backedUp && i < len(t.Partitions); i++ {
			p := &t.Partitions[i]
			reached, reported := r.points.Partitions[kafka.TopicIDPartition{TopicID: t.source, Partition: p.Partition}]
			// The manifest may be an old copy, or a running cluster may have gone on since it was read.
			if reported && reached.End <= p.End {
				p.RecoveryPoint = max(p.RecoveryPoint, reached.At)
			}
			note(p.RecoveryPoint, kafka.TopicPartition{Topic: t.Topic, Partition: p.Partition}.String())
		}
	}
	if r.Oldest != "" && r.o.As == "" {
		note(cmp.Or(r.points.Snapshot, -1), "the settings and committed offsets")
	}
}

// warnIfBackupStops warns if the interval was in the old brokers' files, and is not in those of the new ones.
func (r *Restore) warnIfBackupStops(status admin.TierStatus) {
	name := config.RemoteLogBackupIntervalMs.Name()
	wasOn := slices.ContainsFunc(r.Topics, func(t *RestoredTopic) bool { return t.backedUp })
	isOn := slices.ContainsFunc(status.Brokers, func(b admin.TierBroker) bool { return b.BackupIntervalMs > 0 })
	isRestored := slices.ContainsFunc(r.snapshot.Configs, func(c tier.ResourceConfig) bool { return c.Values[name] != "" })
	if wasOn && !isOn && !isRestored && !r.o.Rehearse {
		r.Warnings = append(r.Warnings, "this cluster is not backed up; turn that on with `stele config set "+
			"--all-brokers "+name+"=300000`")
	}
}

func olderFirst(a, b tier.TopicDefinition) int {
	return cmp.Or(cmp.Compare(a.Incarnation, b.Incarnation), cmp.Compare(a.MetadataOffset, b.MetadataOffset))
}

func errNoRecords(topic string) error {
	return fmt.Errorf("the store has no records of a topic %s; `stele backup verify` lists the topics that it has", topic)
}

// StoredTopics returns the definitions of the topics that are tiered or backed up, oldest first. It fails if there are
// none.
func StoredTopics(ctx context.Context, bucket tier.Bucket) ([]tier.TopicDefinition, error) {
	all, err := bucket.Topics(ctx)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(t tier.TopicDefinition) bool { return !t.HasRecords() })
	slices.SortFunc(all, olderFirst)
	if len(all) > 0 {
		return all, nil
	}
	hint := "check the store's URL"
	ids, _ := tier.ClusterIDs(ctx, bucket.Store)
	if ids = slices.DeleteFunc(ids, func(id string) bool { return id == bucket.ClusterID }); len(ids) > 0 {
		hint = "it has objects of cluster " + strings.Join(ids, ", ") + "; a restored cluster needs the same cluster.id"
	}
	return nil, fmt.Errorf("the store has no backup and no tiered topic of cluster %s: %s", bucket.ClusterID, hint)
}

// checkBrokers checks that all brokers can use the store as the restore needs.
func (r *Restore) checkBrokers(ctx context.Context) (admin.TierStatus, error) {
	status, err := admin.DescribeTier(ctx, r.client)
	if err = cmp.Or(err, errors.Join(status.Missing...)); err != nil {
		return status, err
	}
	if status.ClusterID != r.ClusterID {
		return status, fmt.Errorf("the cluster has the ID %s: format its nodes with cluster.id=%s", status.ClusterID,
			r.ClusterID)
	}
	for _, b := range status.Brokers {
		switch {
		case !b.Enabled:
			return status, fmt.Errorf("broker %d needs remote.log.storage.system.enable=true", b.Broker)
		case r.o.Rehearse && !b.ReadOnly:
			return status, fmt.Errorf("broker %d could write to the store; a rehearsal needs "+
				"remote.log.storage.read.only=true on every broker", b.Broker)
		case b.ReadOnly && !r.o.Rehearse && r.o.As == "":
			return status, fmt.Errorf("broker %d has remote.log.storage.read.only=true; pass --rehearse, or remove "+
				"the setting to take over from the old cluster", b.Broker)
		case b.Error != "":
			r.Warnings = append(r.Warnings, fmt.Sprintf("broker %d: %s", b.Broker, b.Error))
		}
	}
	return status, nil
}

// continueDespite records a missing or corrupt object as a failure, which does not stop the rest of the restore. It
// returns any other error.
func (r *Restore) continueDespite(err error) error {
	if errors.Is(err, tier.ErrNotFound) || errors.Is(err, tier.ErrCorrupt) {
		r.Failed = append(r.Failed, err)
		return nil
	}
	return err
}

// chooseSnapshot selects the newest snapshot of a cluster that had one of the topics to restore. That excludes the
// snapshots that this cluster has written since the loss.
func (r *Restore) chooseSnapshot(
	ctx context.Context, definitions []tier.TopicDefinition, existing kadm.TopicDetails,
) error {
	all, err := r.bucket.Snapshots(ctx)
	if err = r.continueDespite(err); err != nil {
		return err
	}
	wanted := map[kafka.UUID]bool{}
	for _, d := range definitions {
		// A topic that exists without the leader epoch of a restore was created in this cluster.
		t := existing[d.Name]
		wanted[d.ID] = kafka.UUID(t.ID) != d.ID || t.Partitions[0].LeaderEpoch >= epochStep
	}
	var names, earlier []string
	for _, s := range all {
		suitable := s.Incarnation < r.Incarnation &&
			slices.ContainsFunc(s.Topics, func(t tier.TopicDefinition) bool { return wanted[t.ID] })
		if names = append(names, s.Name); r.snapshot == nil &&
			(s.Name == r.o.Snapshot || (r.o.Snapshot == "" && suitable)) {
			r.snapshot, r.Snapshot, r.SnapshotTime = s, s.Name, s.Time
		} else if r.o.Snapshot == "" && suitable && s.Incarnation < r.snapshot.Incarnation {
			r.earlier = append(r.earlier, s)
			earlier = append(earlier, fmt.Sprintf("%s (topics: %d, ACLs: %d)", s.Name, len(s.Topics), len(s.ACLs)))
		}
	}
	if earlier != nil {
		r.Warnings = append(r.Warnings, fmt.Sprintf("snapshot %s is of a cluster that was itself restored; if that "+
			"restore was partial or interrupted, get the original ACLs and settings with --snapshot and one of: %s",
			r.Snapshot, strings.Join(earlier, ", ")))
	}
	switch {
	case r.snapshot == nil && r.o.Snapshot != "":
		return fmt.Errorf("the store has no snapshot %s; it has [%s]", r.o.Snapshot, strings.Join(names, ", "))
	case r.snapshot == nil:
		r.snapshot = &tier.Snapshot{}
		r.Warnings = append(r.Warnings,
			"no cluster snapshot has these topics, so only their records and settings are restored")
	case len(r.o.Topics) > 0:
		r.snapshot = &tier.Snapshot{Name: r.snapshot.Name, Incarnation: r.snapshot.Incarnation,
			Topics: r.snapshot.Topics, OffsetParts: r.snapshot.OffsetParts, ShareParts: r.snapshot.ShareParts}
	case r.o.WithoutACLs:
		r.snapshot.ACLs = nil
	}
	if err := r.omitRestored(ctx); err != nil {
		return err
	}
	if r.Snapshot != "" {
		// They are read before what they describe, which a running cluster keeps advancing.
		r.points, err = r.bucket.RecoveryPoints(ctx, r.snapshot)
		if err != nil {
			return err
		}
	}
	for _, c := range r.snapshot.Configs {
		r.Configs += len(c.Values)
	}
	r.ACLs, r.Quotas, r.Credentials = len(r.snapshot.ACLs), len(r.snapshot.Quotas), len(r.snapshot.Credentials)
	return nil
}

// chooseTopics merges the snapshot's topics with those that have records, whose definitions are more recent. Of several topics
// with one name, the one in the snapshot wins unless a later incarnation has replaced it.
func (r *Restore) chooseTopics(definitions []tier.TopicDefinition, existing kadm.TopicDetails) error {
	byName := map[string]*RestoredTopic{}
	saved := map[kafka.UUID]bool{}
	for i, d := range slices.Concat(r.snapshot.Topics, definitions) {
		saved[d.ID] = saved[d.ID] || i < len(r.snapshot.Topics)
		old := byName[d.Name]
		if old != nil && old.HasRecords() && saved[old.ID] && d.Incarnation <= r.snapshot.Incarnation {
			continue
		}
		if old != nil && old.ID == d.ID {
			d.Partitions = max(d.Partitions, int32(len(old.Partitions)))
			d.ReplicationFactor = old.ReplicationFactor // a definition is not updated by reassignments
		}
		t := r.newTopic(d)
		switch hasRecords := i >= len(r.snapshot.Topics); {
		case hasRecords && d.Tiered() && !r.o.Rehearse:
			t.Tiered, t.backedUp = true, d.BackedUp
		case hasRecords:
			// A rehearsal cannot continue a remote log, which the running cluster still extends and expires.
			t.download(d)
		}
		byName[d.Name] = t
	}
	names := r.o.Topics
	if len(names) == 0 {
		names = slices.Collect(maps.Keys(byName))
	}
	var errs []error
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		t := byName[name]
		if t == nil || (!t.HasRecords() && len(r.o.Topics) > 0) {
			errs = append(errs, errNoRecords(name))
			continue
		}
		detail, exists := existing[name]
		switch same := kafka.UUID(detail.ID) == t.ID; {
		case same && !r.owner:
			return errNotLost
		case exists && !same && t.HasRecords():
			errs = append(errs,
				fmt.Errorf("another topic named %s exists, perhaps created by a client; delete it first", name))
		}
		t.Exists, t.created = exists, len(detail.Partitions)
		r.Topics = append(r.Topics, t)
	}
	return errors.Join(errs...)
}

// readManifests sets the partitions' offsets and the topics' first leader epochs.
func (r *Restore) readManifests(ctx context.Context) error {
	readers, ctx := errgroup.WithContext(ctx)
	readers.SetLimit(storeRequests)
	stored := slices.DeleteFunc(slices.Clone(r.Topics), func(t *RestoredTopic) bool { return !t.HasRecords() })
	var done atomic.Int64
	total := 0
	for _, t := range stored {
		total += len(t.Partitions)
	}
	for _, t := range stored {
		for i := range t.Partitions {
			readers.Go(func() error {
				defer func() { r.o.Progress("reading manifests", int(done.Add(1)), total) }()
				p := &t.Partitions[i]
				err := r.readManifest(ctx, t, p)
				p.Damage = ""
				if errors.Is(err, tier.ErrNotFound) || errors.Is(err, tier.ErrCorrupt) {
					p.Damage, err = err.Error(), nil
				}
				return err
			})
		}
	}
	if err := readers.Wait(); err != nil {
		return err
	}
	for _, t := range stored {
		for _, p := range t.Partitions {
			t.leaderEpoch = max(t.leaderEpoch, (p.ownerEpoch/epochStep+2)*epochStep)
		}
	}
	return nil
}

func (r *Restore) readManifest(ctx context.Context, t *RestoredTopic, p *RestoredPartition) error {
	id := kafka.TopicIDPartition{TopicID: t.source, Partition: p.Partition}
	m, _, err := r.bucket.Manifest(ctx, id)
	if errors.Is(err, tier.ErrNotFound) || errors.Is(err, tier.ErrCorrupt) {
		var unusedErr error
		p.ownerEpoch, unusedErr = r.bucket.CheckUnused(ctx, id, 0)
		if errors.Is(err, tier.ErrNotFound) && unusedErr == nil {
			// The leader starts at offset 0, as it must if the old cluster was lost before it wrote the manifest.
			p.Unreadable = err.Error() + "; any records that the partition had are missing too"
			return nil
		}
		if errors.Is(err, tier.ErrNotFound) || (unusedErr != nil && !errors.Is(unusedErr, tier.ErrNotFound)) {
			return unusedErr
		}
	}
	if err != nil {
		return err
	}
	claimsManifest := t.Downloaded && r.o.As == "" && !r.o.Rehearse
	switch err := r.bucket.CheckObjects(ctx, id, m); {
	case errors.Is(err, tier.ErrOutdated) && claimsManifest:
		// The leader adds the later objects before it downloads them.
	case errors.Is(err, tier.ErrCorrupt):
		p.Unreadable = err.Error() + "; " + tier.RepairAdvice(t.Topic, p.Partition)
		p.blocksDownload = !errors.Is(err, tier.ErrOutdated)
	case err != nil:
		return err
	}
	p.Start, p.End, p.Bytes, p.ownerEpoch, p.lastEpoch = m.LogStart, m.End(), m.Size(), m.Owner.LeaderEpoch, -1
	p.RecoveryPoint, p.compacted = cmp.Or(m.CompleteAt, -1), m.Compacted
	// The leaders of a copy never claim the manifest, whose owner may well be of this cluster.
	claimedByRestore := r.o.As == "" && m.Owner.Incarnation == r.Incarnation
	if claimedByRestore {
		// The time may be that of the restored cluster's own backup, which says nothing about what the old one has lost.
		p.RecoveryPoint = -1
	}
	for _, e := range m.Epochs {
		if claimedByRestore && e.Epoch >= p.ownerEpoch/epochStep*epochStep {
			p.End = e.StartOffset // later records were written after the restore
			break
		}
		p.lastEpoch = e.Epoch
	}
	if r.o.UntilMs > 0 {
		return nil // the partition ends elsewhere, and the transactions that are open there are aborted
	}
	p.Partial, err = r.bucket.OpenTransactions(ctx, id, m, p.End)
	return err
}

// Damaged returns an error for each partition that cannot be restored completely. If its end is damaged, it is created,
// but has no leader and no committed offsets.
func (r *Restore) Damaged() (errs []error) {
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			switch {
			case p.Damage != "":
				errs = append(errs, fmt.Errorf("%s-%d cannot be restored: %s; %s, then run the restore again", t.Topic,
					p.Partition, p.Damage, tier.RepairAdvice(t.Topic, p.Partition)))
			case t.Downloaded && p.blocksDownload:
				errs = append(errs, fmt.Errorf("%s-%d cannot be restored: %s, then run the restore again", t.Topic,
					p.Partition, p.Unreadable))
			case p.Unreadable != "":
				errs = append(errs, fmt.Errorf("%s-%d is incomplete: %s", t.Topic, p.Partition, p.Unreadable))
			}
		}
	}
	return errs
}

// readOffsets loads the committed offsets of the restored partitions.
func (r *Restore) readOffsets(ctx context.Context) (err error) {
	if r.Snapshot != "" {
		r.offsets, err = r.bucket.CommittedOffsets(ctx, r.snapshot)
		if err = r.continueDespite(err); err != nil {
			return err
		}
	}
	if err := r.addEarlierOffsets(ctx); err != nil {
		return err
	}
	offsets, lowered := r.restoredOffsets()
	r.Offsets, r.Lowered = len(offsets), lowered
	return nil
}

// restoredOffsets returns the offsets to commit. One beyond the end of its partition is lowered to that end: otherwise
// the group would be out of range, or later skip the new records that reuse those offsets.
func (r *Restore) restoredOffsets() (offsets []tier.CommittedOffset, lowered []extension.LoweredOffset) {
	topics := map[string]*RestoredTopic{}
	for _, t := range r.Topics {
		topics[t.Topic] = t
	}
	lowered = []extension.LoweredOffset{}
	for _, o := range r.offsets {
		t := topics[o.Topic]
		if t == nil || o.Offset < 0 || (o.TopicID != kafka.ZeroUUID && o.TopicID != t.ID) ||
			o.Partition < 0 || int(o.Partition) >= len(t.Partitions) || t.Partitions[o.Partition].Damage != "" {
			continue
		}
		if p := t.Partitions[o.Partition]; o.Offset > p.End {
			lowered = append(lowered,
				extension.LoweredOffset{Group: o.Group, Topic: o.Topic, Partition: o.Partition, From: o.Offset, To: p.End})
			o.Offset, o.LeaderEpoch = p.End, p.lastEpoch
		} else if o.Offset == p.End {
			o.LeaderEpoch = min(o.LeaderEpoch, p.lastEpoch) // a later epoch had no uploaded record
		}
		offsets = append(offsets, o)
	}
	return offsets, lowered
}

// validate checks permissions, the number of brokers and the authorizer, before Run fences the old cluster.
func (r *Restore) validate(ctx context.Context) error {
	result, err := call.Restore.Send(ctx, r.client, extension.Restore{}) // changes nothing
	if errors.Is(err, kerr.ClusterAuthorizationFailed) {
		return admin.WrapError("restore", err, "a restore requires ALTER on the cluster; use a super user")
	}
	if err != nil {
		return admin.WrapError("restore", err)
	}
	if result.ProducerIDsIssued && !r.owner && r.o.As == "" {
		r.Warnings = append(r.Warnings, "producers have already connected to this cluster, and their IDs may collide "+
			"with restored ones; restart them before they write to a restored topic")
	}
	for _, t := range r.Topics {
		if t.Exists {
			continue
		}
		if minISR, _ := strconv.Atoi(t.configs["min.insync.replicas"]); minISR > int(t.ReplicationFactor) {
			r.Warnings = append(r.Warnings, fmt.Sprintf("topic %s has min.insync.replicas=%d but only %s", t.Topic,
				minISR, humanize.Plural(int(t.ReplicationFactor), "replica")))
		}
		// The other configs may be valid only with the cluster-wide defaults, which are not restored yet.
		check := *t
		check.configs, check.Partitions = nil, t.Partitions[:min(len(t.Partitions), partitionBatch)]
		if t.Tiered {
			check.configs = map[string]string{"remote.storage.enable": "true", "cleanup.policy": "delete"}
		}
		if err := r.createTopic(ctx, &check, true); errors.Is(err, kerr.InvalidReplicationFactor) {
			return fmt.Errorf("%w; start more brokers, or pass --replication-factor", err)
		} else if err != nil {
			return err
		}
	}
	if r.ACLs > 0 {
		return r.checkAuthorizer(ctx)
	}
	return nil
}
