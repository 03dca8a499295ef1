package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
)

// Delete deletes a group that has no members, with its offsets. It fails if there is no such group.
func Delete(ctx context.Context, client *kgo.Client, group string) error {
	what := "delete group " + group
	before, err := admin.RetryQuery(ctx, client, func() (Membership, error) { return DescribeMembership(ctx, client, what, group) })
	// If the description is denied, the deletion says which permission is missing.
	if err != nil && !admin.IsDenied(err) {
		return err
	}
	err = admin.Retry(ctx, client, func() error {
		results, err := kadm.NewClient(client).DeleteGroups(ctx, group)
		return cmp.Or(results[group].Err, err)
	})
	// The request is repeated if its response is lost.
	if errors.Is(err, kerr.GroupIDNotFound) && before.exists() {
		return nil
	}
	return admin.WrapError(what, err)
}

// DeleteOffsets deletes a group's offsets in all partitions of the topics. A share group must have no members, and a
// consumer group none that subscribes to the topics.
func DeleteOffsets(ctx context.Context, client *kgo.Client, group string, topics []string) error {
	what, adm := "delete offsets of group "+group, kadm.NewClient(client)
	isShare, err := admin.RetryQuery(ctx, client, func() (bool, error) {
		m := Membership{Group: group}
		return m.describeShare(ctx, adm)
	})
	if err != nil {
		return admin.WrapError(what, err)
	}
	if isShare {
		return admin.Retry(ctx, client, func() error {
			results, err := adm.DeleteShareGroupOffsets(ctx, group, topics...)
			errs := []error{admin.WrapError(what, err)}
			for _, topic := range topics {
				errs = append(errs, admin.WrapError(what+" in topic "+topic, results[topic]))
			}
			return errors.Join(errs...)
		})
	}
	committed, err := admin.RetryQuery(ctx, client, func() (kadm.OffsetResponses, error) { return adm.FetchOffsets(ctx, group) })
	if err != nil {
		return admin.WrapError(what, err)
	}
	partitions := kadm.TopicsSet{}
	for _, topic := range topics {
		if len(committed[topic]) == 0 {
			return fmt.Errorf("%s: it has none in topic %s", what, topic)
		}
		partitions.Add(topic, slices.Collect(maps.Keys(committed[topic]))...)
	}
	return admin.WrapError(what, deleteCommits(ctx, client, group, partitions))
}

// deleteCommits deletes offsets that a consumer group is known to have.
func deleteCommits(ctx context.Context, client *kgo.Client, group string, partitions kadm.TopicsSet) error {
	err := admin.Retry(ctx, client, func() error {
		results, err := kadm.NewClient(client).DeleteOffsets(ctx, group, partitions)
		results.EachError(func(_ string, _ int32, failure error) { err = cmp.Or(err, failure) })
		return err
	})
	// A group goes with its last offset, so a request that is repeated after a lost response no longer finds the group.
	if errors.Is(err, kerr.GroupIDNotFound) {
		return nil
	}
	return err
}
