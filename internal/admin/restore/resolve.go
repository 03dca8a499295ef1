package restore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/applications"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

// ResolveOptions configure PlanResolution.
type ResolveOptions struct {
	// KeepLocal lets each leader replace the remote records that it does not have. Otherwise a leader whose log is a
	// prefix of the remote log continues at its end, and one with other records stays in conflict.
	KeepLocal bool
	// Topics limits KeepLocal to these topics, unless it is empty.
	Topics []string
	// Progress is called after each manifest, possibly concurrently. It must not be nil.
	Progress func(done, total int)
	// Waiting, unless it is nil, learns why Run cannot go on yet.
	Waiting admin.Progress
}

// Resolution is a planned decision of the conflicts between a cluster and its remote store.
type Resolution struct {
	// SecondWriter describes the other cluster that uses the store. Fenced is set if that keeps this one from writing.
	SecondWriter string `json:"secondWriter,omitempty"`
	Fenced       bool   `json:"fenced"`
	// Partitions has those whose remote log may have records that their leader lacks.
	Partitions []ResolvedPartition `json:"partitions"`
	// Incarnation is that of the cluster after Run.
	Incarnation int64 `json:"incarnation,omitempty"`
	// StateAdvice is set if applications must discard their local state.
	StateAdvice string `json:"stateAdvice,omitempty"`

	client *kgo.Client
	bucket tier.Bucket
	o      ResolveOptions
	status backup.TierStatus
}

// ResolvedPartition is a partition whose leader has the offsets below LocalEnd, and the store those below RemoteEnd.
type ResolvedPartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	LocalEnd  int64  `json:"localEndOffset"`
	RemoteEnd int64  `json:"remoteEndOffset"`
	// DiffersFrom is an offset at which a replica has found other records than its own in the store, or -1. A locked-out
	// cluster has not compared them.
	DiffersFrom int64 `json:"differsFrom"`
	// GapEnd is the lowest offset of a new record, if Run discards remote records beyond LocalEnd (P20). Otherwise it is 0.
	GapEnd int64 `json:"gapEnd,omitempty"`

	id kafka.TopicIDPartition
}

// Needed reports whether there is anything to resolve.
func (r *Resolution) Needed() bool { return r.SecondWriter != "" || len(r.Partitions) > 0 }

// PlanResolution asks the brokers for their conflicts and reads the manifests concerned. It changes nothing.
func PlanResolution(ctx context.Context, client *kgo.Client, bucket tier.Bucket, o ResolveOptions) (*Resolution, error) {
	r := &Resolution{Partitions: []ResolvedPartition{}, client: client, bucket: bucket, o: o}
	status, err := backup.DescribeTier(ctx, client)
	if err = cmp.Or(err, errors.Join(status.Missing...)); err != nil {
		return nil, err
	}
	if status.ClusterID != bucket.ClusterID {
		return nil, fmt.Errorf("the cluster has the ID %s, not %s", status.ClusterID, bucket.ClusterID)
	}
	for _, b := range status.Brokers {
		r.SecondWriter, r.Fenced = cmp.Or(r.SecondWriter, b.SecondWriter), r.Fenced || b.Fenced
	}
	r.status = status
	topics, err := kadm.NewClient(client).ListTopicsWithInternal(ctx, o.Topics...)
	if err = cmp.Or(err, topics.Error()); err != nil {
		return nil, admin.WrapError("list topics", err)
	}
	conflicts := map[kafka.TopicPartition]int64{}
	for _, p := range status.Problems {
		if p.Conflict {
			conflicts[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}] = p.From
		}
	}
	for _, p := range status.Partitions {
		from, conflicting := conflicts[kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition}]
		if !conflicting {
			from = -1
		}
		// The other cluster may have written to any partition before this one noticed it.
		if topic, selected := topics[p.Topic]; selected && (conflicting || r.Fenced) {
			r.Partitions = append(r.Partitions, ResolvedPartition{
				Topic: p.Topic, Partition: p.Partition, LocalEnd: p.HighWatermark, DiffersFrom: from,
				id: kafka.TopicIDPartition{TopicID: kafka.UUID(topic.ID), Partition: p.Partition},
			})
		}
	}
	slices.SortFunc(r.Partitions, func(a, b ResolvedPartition) int {
		return cmp.Or(strings.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	err = r.eachPartition(ctx, func(ctx context.Context, p *ResolvedPartition) error {
		m, _, err := bucket.Manifest(ctx, p.id)
		if errors.Is(err, tier.ErrNotFound) || errors.Is(err, tier.ErrCorrupt) {
			p.RemoteEnd = -1
			return nil
		} else if err == nil {
			p.RemoteEnd = m.End()
		}
		return err
	})
	if err != nil || !o.KeepLocal {
		return r, err
	}
	return r, r.planGaps(ctx)
}

// planGaps sets GapEnd. An application may have read the remote records, and would skip new records at their offsets.
func (r *Resolution) planGaps(ctx context.Context) error {
	points, err := r.bucket.Points(ctx)
	if err != nil {
		return err
	}
	sampled, err := samplePoints(ctx, r.bucket, points)
	if err != nil {
		return err
	}
	mirrors, err := mirror.Describe(ctx, r.client, extension.MirrorQuery{})
	if err != nil {
		return err
	}
	isMirror := set[string]{} // a mirror copies its records again, at their old offsets
	for _, t := range mirrors.Topics {
		isMirror[t.Topic] = t.Promotion == nil
	}
	var names []string
	for i, p := range r.Partitions {
		if p.RemoteEnd > p.LocalEnd && !kafka.OwnedByCluster(p.Topic) && !isMirror[p.Topic] {
			names = append(names, p.Topic)
			periods := growth(sampled, kafka.TopicPartition{Topic: p.Topic, Partition: p.Partition})
			r.Partitions[i].GapEnd = p.RemoteEnd + extension.EstimateGap(periods, unknownPeriod(points, false))
		}
	}
	// The preview has the advice too, because a second run no longer sees the gaps that an interrupted run has left.
	r.StateAdvice = applications.StateAdvice(ctx, r.client, names)
	return nil
}

// leaveGaps makes the leaders skip the offsets of the discarded records. It must follow the decisions in the manifests, or the
// leader of a tiered partition would begin its new epoch at the remote end. It must precede the new store epoch, with which the
// leaders discard the records, so that a second run still finds them.
func (r *Resolution) leaveGaps(ctx context.Context) error {
	var gaps []extension.PartitionGap
	for _, p := range r.Partitions {
		if p.GapEnd > 0 {
			gaps = append(gaps, extension.PartitionGap{TopicID: p.id.TopicID, Partition: p.Partition, End: p.GapEnd})
		}
	}
	for batch := range slices.Chunk(gaps, partitionBatch) {
		if err := topics.ChangeState(ctx, r.client, "skip the discarded offsets", extension.StateChange{Gaps: batch}); err != nil {
			return err
		}
	}
	return nil
}

func (r *Resolution) eachPartition(ctx context.Context, f func(context.Context, *ResolvedPartition) error) error {
	workers, ctx := errgroup.WithContext(ctx)
	workers.SetLimit(storeRequests)
	var done atomic.Int64
	for i := range r.Partitions {
		workers.Go(func() error {
			defer func() { r.o.Progress(int(done.Add(1)), len(r.Partitions)) }()
			return f(ctx, &r.Partitions[i])
		})
	}
	return workers.Wait()
}

// Run gives the store to this cluster in a new store epoch, which locks out every other writer for good. The brokers then
// apply the decision in the background. If Run is interrupted, the cluster stays locked out, and it can be planned again.
func (r *Resolution) Run(ctx context.Context) (err error) {
	// A client that may not finish the resolution must not start it. An empty change only checks the permission.
	if err := topics.ChangeState(ctx, r.client, "assign the store to the cluster", extension.StateChange{}); err != nil {
		return err
	}
	const advice = "if this is a test cluster, give it a store of its own, or set remote.log.storage.read.only=true on its nodes"
	if err := checkOwnerStopped(ctx, r.status, r.bucket, r.o.Waiting, advice); err != nil {
		return err
	}
	r.Incarnation, err = r.bucket.RaiseIncarnation(ctx)
	if err != nil {
		return fmt.Errorf("lock out the other writers: %w", err)
	}
	err = r.eachPartition(ctx, func(ctx context.Context, p *ResolvedPartition) error {
		// A coordinator cannot continue a remote log, so its conflict would never end, and no restore point would be complete.
		if r.o.KeepLocal || kafka.OwnedByCluster(p.Topic) {
			return r.bucket.KeepLocal(ctx, p.id, r.Incarnation)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := r.leaveGaps(ctx); err != nil {
		return err
	}
	change := extension.StateChange{Incarnation: &r.Incarnation}
	if r.Fenced {
		// The cluster may have been rolled back, so that its settings are older than the records in the store.
		change.RetentionPausedUntil = endOfPause()
	}
	return topics.ChangeState(ctx, r.client, "assign the store to the cluster", change)
}
