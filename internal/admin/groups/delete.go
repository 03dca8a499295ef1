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

// Delete deletes groups that have no members, with their offsets. It returns the error of each group that was not deleted,
// such as a group that does not exist. A coordinator that is unavailable delays none of the other coordinators' groups.
func Delete(ctx context.Context, client *kgo.Client, names ...string) (failed map[string]error) {
	// Without the list, a group whose deletion is repeated after a lost response is only reported as unknown.
	listed, _, _ := admin.RetryPartial(ctx, func() (listed []ListedGroup, missing, err error) { return List(ctx, client, nil) })
	existed := map[string]bool{}
	for _, g := range listed {
		existed[g.Group] = true
	}
	failed = map[string]error{}
	send := func(pending []string) error {
		results, err := kadm.NewClient(client).DeleteGroups(ctx, pending...)
		for _, group := range pending {
			result, isAnswered := results[group]
			if !isAnswered {
				result.Err = cmp.Or(err, errors.New("the response omits the group"))
			}
			isRepeated := errors.Is(result.Err, kerr.GroupIDNotFound) && existed[group]
			if result.Err == nil || isRepeated {
				delete(failed, group)
			} else {
				failed[group] = admin.WrapError("delete group "+group, result.Err)
			}
		}
		return nil
	}
	_ = admin.RetryEach(ctx, client, names, send, func(group string) error { return failed[group] }) // send never fails
	return failed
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
