package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/coordinator/group"
	"github.com/stelelog/stele/internal/coordinator/share"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/network"
)

// concurrentCopies is how many groups of one CopyOffsets request wait for their replication at a time.
const concurrentCopies = 64

// allCopies is the size of brokerAPI.copyingOffsets. Whoever takes it all has waited for the calls in progress.
const allCopies = math.MaxInt32

// copyOffsets serves call.CopyOffsets.
func (a *brokerAPI) copyOffsets(r *network.Request, req extension.CopyOffsets) ([]extension.RejectedCopy, error) {
	r.ExemptFromQuotas()
	if err := a.copyingOffsets.Acquire(r.Context(), 1); err != nil {
		return nil, err
	}
	defer a.copyingOffsets.Release(1)
	if err := a.checkPointOfCopies(req); err != nil {
		return nil, err
	}
	ctx := r.DetachedContext()
	errs := make([]error, len(req.Groups))
	var copies errgroup.Group
	copies.SetLimit(concurrentCopies)
	for i, g := range req.Groups {
		copies.Go(func() error {
			errs[i] = a.copyGroup(ctx, req.Link, g)
			return nil
		})
	}
	_ = copies.Wait() // the errors are in errs
	var rejected []extension.RejectedCopy
	for i, err := range errs {
		if err == nil {
			continue
		}
		// A share coordinator whose metadata is behind does not know that the topic is a mirror.
		isNoMirrorYet := errors.Is(err, share.ErrInvalidRequest) || errors.Is(err, share.ErrUninitialized)
		rejected = append(rejected, extension.RejectedCopy{
			Group: req.Groups[i].Group, Error: err.Error(),
			Retriable: isNoMirrorYet || kerr.IsRetriable(kerr.ErrorForCode(errorCode(err))),
		})
	}
	return rejected, nil
}

func (a *brokerAPI) copyGroup(ctx context.Context, link string, g extension.GroupState) error {
	switch {
	case len(g.Group) > math.MaxInt16:
		return group.ErrInvalidGroupID
	case !g.Share:
		return a.Groups.MirrorOffsets(ctx, link, g)
	case !a.servesShareGroups():
		return fmt.Errorf("the feature share.version is off in this cluster: %w", kerr.UnsupportedVersion)
	}
	return a.copyShareGroup(ctx, link, g)
}

// copyShareGroup takes the three steps of every change of a share group's state; see share_state.go in package group.
func (a *brokerAPI) copyShareGroup(ctx context.Context, link string, g extension.GroupState) error {
	var partitions []kafka.TopicIDPartition
	for _, o := range g.Offsets {
		partitions = append(partitions, kafka.TopicIDPartition{TopicID: o.TopicID, Partition: o.Partition})
	}
	work, err := a.shareStep(ctx, g.Group, func(groups group.ShareGroups, now time.Time, to group.ReplyTo) group.Effects {
		return groups.BeginCopy(now, to, link, g.Group, partitions)
	})
	if err != nil {
		return err
	}
	reqs := shareRequests(share.Initialize, g.Group, work, group.RequestContext{Owner: metadata.MirrorOwner(link)})
	removesAny := false
	for i, o := range g.Offsets {
		removesAny = removesAny || o.Offset < 0
		reqs[i].StartOffset = o.Offset
		reqs[i].Copy = &share.Copy{Link: link}
		for _, d := range o.Deliveries {
			reqs[i].Copy.Ranges = append(reqs[i].Copy.Ranges,
				share.Range{First: d.First, Last: d.Last, State: share.DeliveryState(d.State), Count: d.Count})
		}
	}
	// A fenced partition keeps what a consumer or a person has done here.
	replies, err := a.initializeShares(ctx, group.ShareWorkTimeout, g.Group, reqs, share.ErrFencedStateEpoch)
	for _, reply := range replies {
		if !errors.Is(reply.Err, share.ErrFencedStateEpoch) {
			err = cmp.Or(err, reply.Err)
		}
	}
	if err != nil || !removesAny {
		return err
	}
	return a.deleteUnusedShareGroup(ctx, g.Group)
}

// deleteUnusedShareGroup deletes a share group that has neither members nor a start offset. Share groups never expire,
// so the copies of those that the source has deleted would stay for ever.
func (a *brokerAPI) deleteUnusedShareGroup(ctx context.Context, id string) error {
	partitions, err := a.sharePartitions(ctx, id)
	if err != nil {
		return err
	}
	reqs := shareRequests(share.Summarize, id, group.ShareWork{Partitions: partitions}, group.RequestContext{})
	for _, reply := range a.shareState(ctx, group.ShareWorkTimeout, reqs) {
		if reply.Err != nil || reply.StartOffset != share.Unset {
			return reply.Err
		}
	}
	err = a.deleteGroup(ctx, id)
	if errors.Is(err, group.ErrNonEmptyGroup) || errors.Is(err, group.ErrGroupIDNotFound) {
		return nil
	}
	return err
}

// groupsOfLink serves call.GroupsOfLink.
func (a *brokerAPI) groupsOfLink(r *network.Request, link string) (extension.LocalGroups, error) {
	r.ExemptFromQuotas()
	r.LeaveBuilders() // it waits for the share coordinators
	if _, isPromoting := a.image().PointOfPromotion(link); isPromoting {
		// The promotion corrects only what it finds in this list, so a copy from before it must not be stored afterwards.
		if err := a.copyingOffsets.Acquire(r.Context(), allCopies); err != nil {
			return extension.LocalGroups{}, err
		}
		defer a.copyingOffsets.Release(allCopies)
	}
	local, err := a.Groups.GroupsOfLink(r.Context(), link)
	if err != nil {
		return local, err
	}
	var reqs []share.Request
	var offsets []*extension.LocalOffset
	for _, g := range local.Groups {
		if !g.Share {
			continue
		}
		for i, o := range g.Offsets {
			key := share.Key{Group: g.Group, TopicID: o.TopicID, Partition: o.Partition}
			reqs = append(reqs, share.Request{Op: share.Summarize, Key: key})
			offsets = append(offsets, &g.Offsets[i])
		}
	}
	for i, reply := range a.shareState(r.Context(), heartbeatStateTimeout, reqs) {
		if reply.Err != nil {
			return local, reply.Err
		}
		offsets[i].Offset = reply.StartOffset
		offsets[i].Finished = max(reply.Complete, 0)
		offsets[i].Origin = reply.Origin(a.image().MirroredTopic(offsets[i].TopicID))
	}
	for i, g := range local.Groups {
		local.Groups[i].Offsets = slices.DeleteFunc(g.Offsets, func(o extension.LocalOffset) bool { return o.Offset < 0 })
	}
	return local, nil
}
