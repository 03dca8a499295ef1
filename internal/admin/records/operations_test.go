package records_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/records"
	"github.com/stelelog/stele/test/harness"
	"github.com/stelelog/stele/test/harness/virtual"
)

func TestAReadPassesEachRecordOnceAcrossAFailover(t *testing.T) {
	virtual.Sweep(t, nil, func(c *virtual.Trio, name string) virtual.Operation {
		c.CreateTopic(name, 2)
		var values []string
		return virtual.Operation{
			Run: func(ctx context.Context, client *kgo.Client) error {
				topic, err := admin.DescribeTopicState(ctx, client, name)
				if err != nil {
					return err
				}
				var ranges []records.ScanRange
				for _, p := range topic.Partitions {
					ranges = append(ranges, records.ScanRange{PartitionState: p, To: 2})
				}
				collect := func(record *records.ScannedRecord) error {
					values = append(values, string(record.Value))
					return nil
				}
				return records.ReadRanges(ctx, admin.NewRetrier(client), collect, ranges...)
			},
			Check: func() error {
				slices.Sort(values)
				const want = "0@0 0@1 1@0 1@1 2@0 2@1"
				return harness.Expect(strings.Join(values, " ") == want, "want the values %s, got %v", want, values)
			},
		}
	})
}
