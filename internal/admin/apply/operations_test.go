package apply_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/apply"
	"github.com/stelelog/stele/internal/admin/desired"
	"github.com/stelelog/stele/internal/admin/redrive"
	"github.com/stelelog/stele/internal/admin/search"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// plan compares a file with the cluster, and deletes all that it may.
func plan(ctx context.Context, client *kgo.Client, text string) (desired.Plan, error) {
	file, err := desired.Parse([]byte(text))
	if err != nil {
		return desired.Plan{}, err
	}
	cluster, err := apply.Read(ctx, client)
	if err != nil {
		return desired.Plan{}, err
	}
	planned := desired.Compare(file, cluster, desired.Options{Prune: true, DeleteRecords: true})
	return planned, harness.Expect(len(planned.Problems) == 0, "the plan has the problems %v", planned.Problems)
}

// run does what `stele apply --prune --delete-records` does: it plans again after an error that may pass.
func run(ctx context.Context, client *kgo.Client, text string) (err error) {
	for range admin.Attempts(ctx, time.Minute) {
		err = attempt(ctx, client, text)
		if err == nil || !apply.MayPass(err) {
			break
		}
	}
	return err
}

func attempt(ctx context.Context, client *kgo.Client, text string) error {
	planned, err := plan(ctx, client, text)
	if err != nil {
		return err
	}
	executor := apply.Executor{
		Client: client, Changes: planned.Changes, Mechanisms: []kadm.ScramMechanism{kadm.ScramSha256},
		Password: func(string) (string, error) { return "secret", nil },
		DeleteTopics: func(ctx context.Context, names []string) error {
			_, err := topics.Delete(ctx, client, names...)
			return err
		},
	}
	if _, err := executor.Validate(ctx); err != nil {
		return err
	}
	return executor.Execute(ctx, func([]desired.Change) {})
}

func expectNoDrift(c *virtual.Trio, text string) error {
	planned, err := plan(c.T.Context(), c.Client, text)
	drift := slices.Concat(planned.Changes, planned.Kept)
	return errors.Join(err, harness.Expect(len(drift) == 0, "want no drift, got %v", drift))
}

// Each run also deletes the topic, the application and the quota of the run before.
func TestTheClusterMatchesAFileOnceItIsApplied(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		text := strings.ReplaceAll(`
topics:
  NAME: {partitions: 2, settings: {retention.ms: 5000}}
applications:
  NAME: {reads: [NAME], groups: [NAME]}
quotas:
  - {user: NAME, limits: {producer_byte_rate: 1000}}
`, "NAME", name)
		return virtual.Operation{
			Run:   func(ctx context.Context, client *kgo.Client) error { return run(ctx, client, text) },
			Check: func() error { return expectNoDrift(c, text) },
		}
	})
}

func TestPruningBetweenTwoRedrivesSendsNoRecordTwice(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const text = "topics: {orders: {}, orders-dlt: {}}"
		c := virtual.NewTrio(t)
		c.CreateTopic("orders", 0)
		c.CreateTopic("orders-dlt", 1)
		for range 2 {
			options := redrive.Options{Search: search.Options{Now: time.Now()}}
			planned, err := redrive.Plan(t.Context(), c.Client, redrive.Request{Topic: "orders-dlt", To: "orders"}, options)
			c.Must(err)
			_, err = planned.Run(t.Context())
			c.Must(err)
			c.Must(run(t.Context(), c.Client, text))
		}
		c.Must(c.ExpectValues("orders", "0@0 1@0 2@0"))
		c.Must(expectNoDrift(c, text))
	})
}
