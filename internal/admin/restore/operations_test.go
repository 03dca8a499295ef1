package restore_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

var backupSettings = []string{
	"remote.log.storage.system.enable=true", "remote.log.storage.url=file:///bucket", "remote.log.backup.interval.ms=300000",
}

// backUp creates a topic and a group with the name, and then a restore point with the name.
func backUp(c *virtual.Trio, name string) {
	c.CreateTopic(name, 2)
	c.Commit(name, name, 1)
	_, err := backup.CreateRestorePoint(c.T.Context(), c.Client, name, nil)
	c.Must(err)
}

// restoring returns the operation that brings back what backUp has created.
func restoring(c *virtual.Trio, name string, options restore.Options) virtual.Operation {
	bucket := tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(1).ClusterID()}
	options.Point, options.Progress = name, func(string, int, int) {}
	return virtual.Operation{
		Run: func(ctx context.Context, client *kgo.Client) error {
			planned, err := restore.Plan(ctx, client, bucket, options)
			if err != nil {
				return err
			}
			if err := planned.Run(ctx); err != nil {
				return err
			}
			return errors.Join(errors.Join(planned.Failed...), harness.Expect(planned.Exact, "the restore is not exact: %v", planned.Doubts))
		},
		Check: func() error {
			offsets := c.Committed(name, name)
			return errors.Join(c.ExpectValues(name, "0@0 0@1 1@0 1@1 2@0 2@1"),
				harness.Expect(offsets == [3]int64{1, 1, 1}, "want the group at offset 1 in each partition, got %v", offsets))
		},
	}
}

func TestARestoreOfTheWholeClusterGoesOnWhenABrokerCrashes(t *testing.T) {
	const name = "orders"
	var backedUp *virtual.Trio
	virtual.Sweep(t, backupSettings, func(c *virtual.Trio, _ string) virtual.Operation {
		if c != backedUp {
			backUp(c, name)
			backedUp = c
		}
		c.LoseAllDisks()
		return restoring(c, name, restore.Options{})
	})
}

func TestARestoreThatReplacesATopicGoesOnWhenABrokerCrashes(t *testing.T) {
	const name = "orders"
	var backedUp *virtual.Trio
	virtual.Sweep(t, backupSettings, func(c *virtual.Trio, _ string) virtual.Operation {
		if c != backedUp {
			backUp(c, name)
			backedUp = c
		}
		c.Client.PurgeTopicsFromClient(name) // the previous run has replaced the topic
		c.Must(c.Client.ProduceSync(c.T.Context(), &kgo.Record{Topic: name, Value: []byte("later")}).FirstErr())
		c.Commit(name, name, 2)
		return restoring(c, name, restore.Options{Topics: []string{name}, Replace: true})
	})
}

func TestARestoredTopicKeepsItsRetentionIfAnEarlierRestoreHasLeftAGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := virtual.NewTrio(t, backupSettings...)
		backUp(c, "orders")
		replace := restore.Options{Topics: []string{"orders"}, Replace: true}
		c.Must(restoring(c, "orders", replace).Run(t.Context(), c.Client))
		_, err := backup.CreateRestorePoint(t.Context(), c.Client, "with-gap", nil)
		c.Must(err)
		replace.Point, replace.Progress = "with-gap", func(string, int, int) {}
		bucket := tier.Bucket{Store: tier.NewDirectory(c.Bucket, "/"), ClusterID: c.Node(1).ClusterID()}
		planned, err := restore.Plan(t.Context(), c.Client, bucket, replace)
		c.Must(err)
		if lifted := planned.Topics[0].Lifted; len(lifted) > 0 {
			t.Errorf("the restore would remove the limits %v, want none for records that are seconds old", lifted)
		}
	})
}
