package restore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

// ErrNotLost is the error for a restore of the whole cluster into the cluster that has the topics already.
var ErrNotLost = errors.New("this cluster has not lost its metadata, or has been restored already; to take its topics " +
	"back to an earlier time, pass --replace and --until")

// Options select what to restore. With only Progress set, an empty cluster becomes what the lost cluster was at its latest
// restore point, and takes over the store. With Topics or Replace, a running cluster gets copies with new topic IDs.
type Options struct {
	// Point is the ID or the name of a restore point. Otherwise UntilMs, if it is positive, selects the last complete point
	// up to that time (Unix ms, by the brokers' clocks).
	Point   string
	UntilMs int64

	// Topics are restored with the offsets that groups had in them. If it is empty, all topics and groups are restored.
	Topics []string
	// TopicID, unless it is zero, selects among the topics that have had the only name in Topics.
	TopicID kafka.UUID
	// Groups also get back their offsets in the topics that are not restored. With a new name, they are the only groups
	// that get offsets, and only in the copies.
	Groups []string
	// As is a new name for the only topic in Topics. Without a point, a time or groups, that copy has every record that the
	// store has now. Suffix is appended to the name of each topic.
	As, Suffix string
	// Ranges, unless it is nil, has the only offsets to restore, from whichever restore points have them. It needs a new name,
	// and excludes a point, a time and groups.
	Ranges map[kafka.TopicPartition]extension.OffsetRange
	// Replace allows a copy to take the place of the topic that has its name, which becomes a deleted topic.
	Replace bool
	// WithoutUndo replaces topics without taking a restore point first.
	WithoutUndo bool
	// Rehearse restores into a cluster with remote.log.storage.read.only=true, and changes nothing in the store.
	Rehearse bool

	// ReplicationFactor replaces that of every topic if it is positive.
	ReplicationFactor int16
	// WithoutACLs and WithoutUsers omit the ACLs and the SCRAM credentials.
	WithoutACLs, WithoutUsers bool
	// WithRevokedACLs restores the ACLs exactly as they were at the point, although a later point shows that some were revoked.
	WithRevokedACLs bool
	// WithoutRecords has topics to treat as if they had not been backed up.
	WithoutRecords []string
	// AcceptLoss allows a restore although Restore.Losses is not empty.
	AcceptLoss bool

	// Progress is called as each step advances, possibly concurrently. It must not be nil.
	Progress func(step string, done, total int)
	// Waiting, unless it is nil, repeatedly learns why the restore cannot go on yet.
	Waiting admin.Progress
}

// Copies reports whether the restore is in a running cluster, where the topics get new IDs.
func (o Options) Copies() bool { return !o.Rehearse && (len(o.Topics) > 0 || o.Replace) }

// TakesOver reports whether the restore locks the old cluster out of the store.
func (o Options) TakesOver() bool { return !o.Rehearse && !o.Copies() }

// Renames reports whether the topics get new names.
func (o Options) Renames() bool { return o.As != "" || o.Suffix != "" }

// Restore is a planned restore and, after Run, its result.
type Restore struct {
	ClusterID string `json:"clusterId"`
	// Incarnation is that of the cluster. Run raises it if the cluster takes over the store.
	Incarnation int64 `json:"incarnation"`
	// Point has no ID if the restore uses no restore point. Each partition then ends with its last upload.
	Point tier.PointInfo `json:"point"`
	// Exact is set if every partition with records, and the offsets of every restored group, are as at Point.
	Exact  bool             `json:"exact"`
	Topics []*RestoredTopic `json:"topics"`
	// Groups has the groups whose offsets the restore sets, sorted. Offsets is the number of those offsets.
	Groups  []string `json:"groups"`
	Offsets int      `json:"committedOffsets"`
	// Doubts has, by group, the reasons why its application may get a wrong result.
	Doubts map[string][]string `json:"doubts"`
	// Lowered has the committed offsets that are beyond the end of their restored partition.
	Lowered []extension.LoweredOffset `json:"loweredOffsets"`
	// Losses describes what the point needs and the store lacks for good.
	Losses []string `json:"losses"`
	// Access is what the restore grants, on the word of whoever can write to the store.
	Access Access `json:"access"`
	// These are the numbers of restored items.
	Configs     int `json:"configs"`
	ACLs        int `json:"acls"`
	Quotas      int `json:"quotas"`
	Credentials int `json:"credentials"`
	// UndoPoint is the ID of the restore point that Run took before it replaced topics.
	UndoPoint string   `json:"undoPoint,omitempty"`
	Warnings  []string `json:"warnings"`
	// StateAdvice is set by Run if applications must discard their local state.
	StateAdvice string `json:"stateAdvice,omitempty"`
	// FirstPasswordsReplaced is set by Run. It has the users whose password is no longer that of initial.scram.credentials.
	FirstPasswordsReplaced []string `json:"firstPasswordsReplaced,omitempty"`
	// Failed has the settings, quotas and events that Run could not restore, which did not stop the rest.
	Failed []error `json:"-"`

	client *kgo.Client
	bucket tier.Bucket
	o      Options

	// The cluster before the restore:
	status            backup.TierStatus
	existing          kadm.TopicDetails
	unfinished        map[string]extension.UnfinishedTopic
	producerIDsIssued bool
	declared          extension.Applications
	hasFirstRelease   bool // a broker runs 0.1.0; it is set only with Options.Replace

	// The store:
	points          []tier.PointInfo            // oldest first
	stored, deleted []tier.TopicDefinition      // the topics with records, oldest first
	point           *tier.Point                 // empty if the restore uses none
	lacks           set[kafka.TopicIDPartition] // point.Lacks
	coordinators    *coordinators

	// resumed is set if an earlier run has created a topic, and so has completed all steps before that.
	resumed  bool
	settings tier.Snapshot // the settings, ACLs, quotas and credentials to restore
	// outdatedFirstUsers replace the cluster's credentials that have one of firstKeys; see tier.Snapshot.FirstCredentials.
	outdatedFirstUsers []credential
	firstKeys          [][]byte
	revoked            []extension.RevokedPassword // by the old cluster
	leftOut            []tier.TopicDefinition      // the store's topics that a cluster which takes it over will not have
	offsets            map[string][]offset         // to set, by group
}

// Plan reads the store and checks that the cluster can be restored from it. It changes neither. The cluster must
// have the bucket's cluster ID. Damage in the store is no error here; see Restore.Damaged.
func Plan(ctx context.Context, client *kgo.Client, bucket tier.Bucket, o Options) (*Restore, error) {
	// Later steps add to the results of earlier ones, so after a broker has crashed the plan begins again.
	return admin.RetryQuery(ctx, client, func() (*Restore, error) { return planOnce(ctx, client, bucket, o) })
}

func planOnce(ctx context.Context, client *kgo.Client, bucket tier.Bucket, o Options) (*Restore, error) {
	r := &Restore{
		ClusterID: bucket.ClusterID, Topics: []*RestoredTopic{}, Groups: []string{}, Doubts: map[string][]string{},
		Lowered: []extension.LoweredOffset{}, Losses: []string{}, Warnings: []string{},
		client: client, bucket: bucket, o: o,
	}
	err := runSteps(ctx,
		r.describeCluster,
		ofStore(r.listStore),
		ofStore(r.choosePoint),
		r.checkLost,
		r.chooseTopics,
		ofStore(r.readManifests),
		r.checkNotEmptied,
		ofStore(r.planGaps),
		ofStore(r.replayCoordinators),
		r.planGroups,
		r.planSettings,
		r.keepRetention,
		r.checkReleases,
		r.checkTopics,
		r.checkCoordinators,
		ofStore(r.checkMayTakeOver), // last, because it may wait
	)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// ofStore returns a step that reads only the store. The store's client has retried already, and its network errors would
// look like those of a broker. The plan would then read the whole store again.
func ofStore(step func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		if err := step(ctx); err != nil {
			return admin.Permanent{Err: err}
		}
		return nil
	}
}

// runSteps runs the steps in order, up to the first that fails.
func runSteps(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// retry repeats a request of Run while a broker fails over. The request must be safe to repeat.
func (r *Restore) retry(ctx context.Context, request func() error) error {
	retrier := admin.Retrier{Client: r.client, Timeout: leaderWait}
	return retrier.Do(ctx, request)
}

// send makes one of the controller's changes for a restore. Each of them is safe to repeat.
func (r *Restore) send(ctx context.Context, change extension.Restore) error {
	return r.retry(ctx, func() error {
		_, err := call.Restore.Send(ctx, r.client, change)
		return err
	})
}

func (r *Restore) warn(format string, args ...any) {
	if warning := fmt.Sprintf(format, args...); !slices.Contains(r.Warnings, warning) {
		r.Warnings = append(r.Warnings, warning)
	}
}

func (r *Restore) noteLoss(format string, args ...any) {
	if loss := fmt.Sprintf(format, args...); !slices.Contains(r.Losses, loss) {
		r.Losses = append(r.Losses, loss)
	}
}

// MayBeWrong returns why the result of the restore may not be what the cluster had at the point, or nil.
func (r *Restore) MayBeWrong() error {
	// Such a copy is meant to have whatever the store has, and no instant was promised.
	isOfNoInstant := r.o.Renames() && r.Point.ID == ""
	switch {
	case len(r.Doubts) > 0:
		return fmt.Errorf("the results of these groups may be wrong: %s", someNames(slices.Sorted(maps.Keys(r.Doubts))))
	case len(r.Losses) > 0:
		return errors.New(r.Losses[0])
	case !r.Exact && !isOfNoInstant:
		return errors.New("its result is not the state of one instant")
	}
	return nil
}

// Damaged returns an error for each partition that cannot be restored, and for each loss that was not accepted. While
// there is any, Run changes nothing.
func (r *Restore) Damaged() (errs []error) {
	for _, t := range r.Topics {
		for _, p := range t.Partitions {
			if p.Damage != "" {
				errs = append(errs, fmt.Errorf("%s-%d cannot be restored: %s", t.Source, p.Partition, p.Damage))
			}
		}
	}
	if r.o.AcceptLoss {
		return errs
	}
	for _, loss := range r.Losses {
		errs = append(errs, fmt.Errorf("%s; --accept-loss restores the rest", loss))
	}
	return errs
}
