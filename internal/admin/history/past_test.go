package history_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

// expectCreation returns an error unless the creation of a topic is among the events, or the reader was told of a gap.
func expectCreation(topic string, recorded []*events.Event, gaps []string) error {
	isCreation := func(e *events.Event) bool { return e.Reason == events.TopicCreated && e.Topic == topic }
	return harness.Expect(slices.ContainsFunc(recorded, isCreation) || len(gaps) > 0,
		"want the creation of %s or a gap, got %d other events", topic, len(recorded))
}

func TestThePastHasEveryChangeOrSaysWhatIsMissing(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		period := nodehistory.Period{Since: time.Now()}
		c.CreateTopic(name, 0)
		var past history.Past
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				past, err = history.ReadPast(ctx, client, period)
				return err
			},
			Check: func() error {
				if len(past.Missing) == 0 && len(past.Nodes) < len(c.IDs) {
					return fmt.Errorf("want the history of all nodes or a gap, got that of %d", len(past.Nodes))
				}
				return expectCreation(name, past.AllEvents(), past.Missing)
			},
		}
	})
}

func TestTheEventsHaveEveryChangeOrAGap(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 0)
		var recorded []*events.Event
		var gaps []string
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) (err error) {
				recorded, gaps, err = history.NewEventReader(client).Next(ctx)
				return err
			},
			Check: func() error { return expectCreation(name, recorded, gaps) },
		}
	})
}
