package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// DescribeLagHistory returns the lag that the brokers have sampled of a group. It asks all of them, because each has the
// time in which it was the coordinator. missing is why the samples of a broker are absent.
func DescribeLagHistory(ctx context.Context, client *kgo.Client, group string) (all extension.LagHistory, missing error) {
	cluster, histories, errs, err := callBrokers(ctx, client, call.LagHistory, group)
	if err != nil {
		return all, err
	}
	for i, b := range cluster.Brokers {
		if errs[i] != nil {
			missing = describeTimeout(WrapError(fmt.Sprint("read the lag history of broker ", b.NodeID), errs[i]))
		}
		all.Points = append(all.Points, histories[i].Points...)
		all.Denied = all.Denied || histories[i].Denied
	}
	slices.SortFunc(all.Points, func(a, b extension.LagPoint) int { return cmp.Compare(a.Time, b.Time) })
	return all, missing
}
