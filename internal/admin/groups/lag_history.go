package groups

import (
	"cmp"
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// DescribeLagHistory returns the lag that the brokers have sampled of a group. It asks all of them, because each has the
// time in which it was the coordinator. missing is why the samples of a broker are absent.
func DescribeLagHistory(ctx context.Context, client *kgo.Client, group string) (all extension.LagHistory, missing error) {
	histories, err := admin.CallBrokers(ctx, client, "read the lag history of", call.LagHistory, group)
	if err != nil {
		return all, err
	}
	if failed := len(histories.Missing); failed > 0 {
		missing = histories.Missing[failed-1]
	}
	for _, part := range histories.Values {
		all.Points = append(all.Points, part.Points...)
		all.Denied = all.Denied || part.Denied
	}
	slices.SortFunc(all.Points, func(a, b extension.LagPoint) int { return cmp.Compare(a.Time, b.Time) })
	return all, missing
}
