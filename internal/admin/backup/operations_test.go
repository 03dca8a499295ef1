package backup_test

import (
	"context"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

func TestACreatedRestorePointIsCompleteAndInTheStore(t *testing.T) {
	settings := []string{
		"remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket", "remote.log.backup.interval.ms=300000",
	}
	virtual.Sweep(t, settings, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 2)
		topic, err := admin.DescribeTopicState(c.T.Context(), c.Client, name)
		c.Must(err)
		bucket := tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(1).ClusterID()}
		var id string
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				id, err = backup.CreateRestorePoint(ctx, client, name, nil)
				return err
			},
			Check: func() error {
				point, err := bucket.Point(c.T.Context(), id)
				if err != nil {
					return err
				}
				var records int64
				for _, position := range point.Positions[kafka.UUID(topic.ID)] {
					records += position.End
				}
				return harness.Expect(records == 6, "want a point with the 6 records of the topic, got %d", records)
			},
		}
	})
}
