package redrive_test

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/redrive"
	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

func TestARedriveSendsEachRecordOnce(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		deadLetters := name + "-dlt"
		c.CreateTopic(name, 0)
		c.CreateTopic(deadLetters, 2)
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				options := redrive.Options{Search: search.Options{Now: time.Now()}}
				planned, err := redrive.Plan(ctx, client, redrive.Request{Topic: deadLetters, To: name}, options)
				if err != nil {
					return err
				}
				report, err := planned.Run(ctx)
				return cmp.Or(err, harness.Expect(report.Finished, "the redrive is not finished: %v", report.Problems()))
			},
			Check: func() error { return c.ExpectValues(name, "0@0 0@1 1@0 1@1 2@0 2@1") },
		}
	})
}
