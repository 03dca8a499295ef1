package reassign_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/reassign"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

func TestAChangeOfTheReplicationFactorFinishesOrCanBeRepeated(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 1)
		return virtual.Operation{
			// A move cannot finish while a broker that it needs is down, so the command stops following it.
			MayFail: true,
			Run: func(ctx context.Context, client *kgo.Client) error {
				ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
				defer cancel()
				reassigner := reassign.New(client, func(string) {})
				change, err := reassigner.PlanFactor(ctx, reassign.FactorGoal{Topic: name, Factor: 2})
				if err != nil {
					return err
				}
				return reassigner.ChangeFactor(ctx, change)
			},
			Check: func() error {
				c.Heal()
				topic, err := admin.DescribeTopicState(c.T.Context(), c.Client, name)
				hasOtherFactor := func(p admin.PartitionState) bool { return len(p.Replicas) != 2 }
				return errors.Join(err, c.ExpectValues(name, "0@0 1@0 2@0"),
					harness.Expect(!slices.ContainsFunc(topic.Partitions, hasOtherFactor), "want 2 replicas, got %+v", topic.Partitions))
			},
		}
	})
}
