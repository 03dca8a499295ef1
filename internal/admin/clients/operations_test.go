package clients_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/clients"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/test/harness/virtual"
)

// clientAddress owns what the clients of a virtual cluster create, because they do not log in.
const clientAddress = "10.0.0.0"

func TestAPurgeLeavesNoGroupOfItsOwnerAtAnyCoordinator(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 1)
		// Consecutive names belong to different partitions of __consumer_offsets.
		groups := []string{name + "-a", name + "-b", name + "-c"}
		for _, group := range groups {
			c.Commit(group, name, 1)
		}
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				_, err := clients.Purge(ctx, client, extension.Purge{Owner: clientAddress})
				return err
			},
			Check: func() error {
				for _, group := range groups {
					if offsets := c.Committed(group, name); offsets != [3]int64{-1, -1, -1} {
						return fmt.Errorf("want no offsets of %s, got %v", group, offsets)
					}
				}
				return nil
			},
		}
	})
}
