package brokers_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// An operator stops the node as soon as the command has succeeded.
func TestABrokerInMaintenanceLeadsNothing(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		resume := extension.BrokerChange{Action: extension.ResumeService, Brokers: []int32{2}}
		_, err := brokers.Change(c.T.Context(), c.Client, "resume", resume)
		c.Must(err)
		c.CreateTopic(name, 1)
		return virtual.Operation{
			// While another broker is down, it is right to reject the maintenance.
			MayFail: true,
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := brokers.StartMaintenance(ctx, client, []int32{2}, brokers.MaintenanceOptions{Wait: 10 * time.Second}, func(string) {})
				return err
			},
			Check: func() error {
				image := c.Node(c.ActiveController()).Quorum().Committed()
				topic, _ := image.Topic(name)
				for i := range topic.NumPartitions() {
					if p, _ := topic.Partition(int32(i)); p.Leader == 2 {
						return fmt.Errorf("want broker 2 to lead nothing, but it leads partition %d", i)
					}
				}
				return nil
			},
		}
	})
}

func TestAChangedFeatureLevelIsKnownToEveryBroker(t *testing.T) {
	const feature, upgrade, downgrade = "eligible.leader.replicas.version", 1, 2
	change := func(level int16, kind int8) *kmsg.UpdateFeaturesRequest {
		req := kmsg.NewPtrUpdateFeaturesRequest()
		req.FeatureUpdates = []kmsg.UpdateFeaturesRequestFeatureUpdate{{Feature: feature, MaxVersionLevel: level, UpgradeType: kind}}
		return req
	}
	virtual.Sweep(t, nil, func(c *virtual.Trio, _ string) virtual.Operation {
		c.Must(brokers.UpdateFeatures(c.T.Context(), c.Client, change(0, downgrade)))
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				return brokers.UpdateFeatures(ctx, client, change(1, upgrade))
			},
			Check: func() error {
				return c.OnEveryBroker(func(broker kmsg.Requestor) error {
					versions, err := admin.RequestVersions(c.T.Context(), broker)
					if err != nil {
						return err
					}
					isUpgraded := slices.ContainsFunc(versions.FinalizedFeatures, func(f kmsg.ApiVersionsResponseFinalizedFeature) bool {
						return f.Name == feature && f.MaxVersionLevel == 1
					})
					return harness.Expect(isUpgraded, "want %s at level 1, got %v", feature, versions.FinalizedFeatures)
				})
			},
		}
	})
}
