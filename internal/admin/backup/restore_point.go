package backup

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/protocol/call"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// CreateRestorePoint takes a restore point with a name, and returns its ID once it is complete and in the store. It needs
// ALTER on the cluster. It fails at once if backup is off, or the name is invalid or belongs to another point. Otherwise it
// keeps trying until ctx is done, and then says what has prevented the point. progress, unless it is nil, learns that after
// each request.
func CreateRestorePoint(ctx context.Context, client *kgo.Client, name string, progress admin.Progress) (id string, err error) {
	what := "create restore point " + name
	// Without this check, a wrong address or password would be retried until ctx is done.
	if _, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client)); err != nil {
		return "", admin.WrapError(what, err)
	}
	request := extension.CreatePoint{Name: name, Token: rand.Text()}
	var obstacle, cause string
	skipped := 0
	for range admin.Attempts(ctx, admin.NoTimeout) {
		created, err := requestRestorePoint(ctx, client, request, skipped)
		// A broker of release 0.1.0 does not stand in for another, and the first broker may have recovered meanwhile.
		cannotStandIn := skipped > 0 && (err != nil || strings.HasSuffix(created.Obstacle, "does not take the restore points"))
		if created.StoreFails || cannotStandIn {
			skipped++
		}
		code, hasCode := errors.AsType[*kerr.Error](err)
		rejected := (hasCode && !code.Retriable) || errors.Is(err, call.ErrNeedsStele)
		switch {
		case rejected:
			return "", admin.WrapError(what, err)
		case created.ID != "":
			return created.ID, nil
		case err == nil:
			obstacle = created.Obstacle
		case ctx.Err() == nil:
			obstacle = err.Error() // the broker may have failed, and then another broker takes over
		}
		cause = cmp.Or(obstacle, "the brokers are still uploading")
		if progress != nil {
			progress("waiting for a restore point, because " + cause)
		}
	}
	return "", fmt.Errorf("%s: it is not complete yet, because %s; see `stele doctor` and `stele backup list` (%w)",
		what, cause, ctx.Err())
}

// requestRestorePoint sends the request to the unfenced broker with the lowest ID, which takes the points. It first skips
// so many brokers that cannot use the store, and begins again after the highest ID.
func requestRestorePoint(
	ctx context.Context, client *kgo.Client, request extension.CreatePoint, skipped int,
) (extension.CreatedPoint, error) {
	cluster, err := admin.RequestCluster(ctx, admin.ViaBootstrap(client))
	if err != nil {
		return extension.CreatedPoint{}, err
	}
	if len(cluster.Brokers) == 0 {
		return extension.CreatedPoint{}, kerr.BrokerNotAvailable
	}
	slices.SortFunc(cluster.Brokers, func(a, b kmsg.DescribeClusterResponseBroker) int {
		return cmp.Compare(a.NodeID, b.NodeID)
	})
	taker := cluster.Brokers[skipped%len(cluster.Brokers)]
	return call.CreatePoint.Send(ctx, client.Broker(int(taker.NodeID)), request)
}
