package skip_test

import (
	"context"
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/skip"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

func TestASkipMovesTheGroupAndCopiesTheRecordOnce(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		copies := name + "-skipped"
		c.CreateTopic(name, 3)
		c.CreateTopic(copies, 0)
		c.Commit(name, name, 1)
		request := skip.Request{Group: name, Where: admin.Selection{Topic: name, Partitions: []int32{2}}, Offset: 1, CopyTo: copies}
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				plan, err := skip.Prepare(ctx, client, request)
				if err != nil {
					return err
				}
				_, err = plan.Execute(ctx, client, 0, func(string) {})
				return err
			},
			Check: func() error {
				offsets := c.Committed(name, name)
				return errors.Join(c.ExpectValues(copies, "2@1"),
					harness.Expect(offsets == [3]int64{1, 1, 2}, "want the offsets [1 1 2], got %v", offsets))
			},
		}
	})
}
