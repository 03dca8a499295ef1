package brokers_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/protocol/extension"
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
