package admin

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// How long the other bootstrap servers may take once a server has responded with current or with outdated metadata.
const graceAfterCurrent, graceAfterOutdated = 100 * time.Millisecond, time.Second

// ErrOutdated means that a bootstrap server responds, but that another server has more current metadata.
var ErrOutdated = errors.New("the broker has lost the cluster, so its metadata may be outdated")

// TryServers calls request for all addresses at once, for at most QueryTimeout. For each address it returns nil if a
// command should use that server, and otherwise why not.
//
// A broker that is cut off still responds to an operator, but with the leaders, topics and users from before the cut. Such
// a broker gets ErrOutdated, unless no better server responds.
func TryServers(addrs []string, request func(context.Context, string) (*kmsg.MetadataResponse, error)) []error {
	ctx, cancel := context.WithTimeout(context.Background(), QueryTimeout)
	defer cancel()
	results := make([]error, len(addrs))
	var all sync.WaitGroup
	for i, addr := range addrs {
		all.Go(func() {
			resp, err := request(ctx, addr)
			if err != nil {
				results[i] = err
				return
			}
			grace := graceAfterCurrent
			if _, isOutdated := extension.TagOutdatedMetadata.Lookup(&resp.UnknownTags); isOutdated {
				results[i], grace = ErrOutdated, graceAfterOutdated
			}
			time.AfterFunc(grace, cancel)
		})
	}
	all.Wait()
	if slices.Contains(results, nil) {
		return results
	}
	// The other nodes may be down, and then the operator needs the survivors.
	for i, err := range results {
		if errors.Is(err, ErrOutdated) {
			results[i] = nil
		}
	}
	return results
}
