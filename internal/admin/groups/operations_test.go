package groups_test

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// withGroup creates a topic with 5 records in each partition, and a group of the same name that has committed offset 2.
func withGroup(c *virtual.Trio, name string) {
	c.CreateTopic(name, 5)
	c.Commit(name, name, 2)
}

func expectOffsets(c *virtual.Trio, name string, want int64) error {
	got := c.Committed(name, name)
	return harness.Expect(got == [3]int64{want, want, want}, "want the offset %d in each partition, got %v", want, got)
}

func TestDescribeWaitsForAFailover(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		withGroup(c, name)
		var view groups.Group
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				view, err = groups.Describe(ctx, client, name)
				return err
			},
			Check: func() error {
				var lag int64
				for _, row := range view.Offsets {
					lag += row.Lag
				}
				return harness.Expect(view.State == "Empty" && len(view.Missing) == 0 && lag == 9,
					"want an empty group with a lag of 9, got %+v", view)
			},
		}
	})
}

// Each type of group has its own request, and a lost request must not count as "not of this type".
func TestAGroupWithAMemberIsNeverDescribedAsEmpty(t *testing.T) {
	virtual.Sweep(t, []string{"group.consumer.session.timeout.ms=60000"}, func(c *virtual.Trio, name string) virtual.Operation {
		withGroup(c, name)
		join := kmsg.NewPtrConsumerGroupHeartbeatRequest()
		join.Group, join.MemberID, join.RebalanceTimeoutMillis = name, "member", 60_000
		join.SubscribedTopicNames, join.Topics = []string{name}, []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		joined, err := join.RequestWith(c.T.Context(), c.Client)
		c.Must(err)
		c.Must(kerr.ErrorForCode(joined.ErrorCode))
		var view groups.Group
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				view, err = groups.Describe(ctx, client, name)
				return err
			},
			Check: func() error {
				return harness.Expect(len(view.Members) == 1, "want one member, got %d in the state %q", len(view.Members), view.State)
			},
		}
	})
}

func TestDeleteOffsetsWaitsForAFailover(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		withGroup(c, name)
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				return groups.DeleteOffsets(ctx, client, name, []string{name})
			},
			Check: func() error { return expectOffsets(c, name, -1) },
		}
	})
}

func TestDeleteWaitsForAFailover(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		withGroup(c, name)
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error { return groups.Delete(ctx, client, name)[name] },
			Check: func() error {
				again := groups.Delete(c.T.Context(), c.Client, name)[name]
				return errors.Join(expectOffsets(c, name, -1),
					harness.Expect(errors.Is(again, kerr.GroupIDNotFound), "want a second deletion to find no group, got %v", again))
			},
		}
	})
}

// A reset that began again after its commit would move the offsets twice.
func TestAShiftOfOffsetsIsAppliedOnce(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		withGroup(c, name)
		target := groups.ResetTarget{
			Topics: []admin.Selection{{Topic: name}}, To: admin.Position{Kind: admin.FromShift, Value: 1}, Execute: true,
		}
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, _, err := groups.ResetOffsets(ctx, client, name, target)
				return err
			},
			Check: func() error { return expectOffsets(c, name, 3) },
		}
	})
}

func TestTheListHasEveryGroupOrSaysThatSomeAreMissing(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 1)
		// Consecutive names belong to different partitions of __consumer_offsets.
		want := []string{name + "-a", name + "-b", name + "-c"}
		for _, group := range want {
			c.Commit(group, name, 1)
		}
		var listed []groups.ListedGroup
		var missing error
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				listed, missing, err = groups.List(ctx, client, nil)
				return err
			},
			Check: func() error {
				listed = slices.DeleteFunc(listed, func(g groups.ListedGroup) bool { return !slices.Contains(want, g.Group) })
				return harness.Expect(len(listed) == len(want) || missing != nil, "want the groups %v, got %v", want, listed)
			},
		}
	})
}
