package api

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// watchedIDsDivisor divides group.coordinator.max.bytes into the bytes of group IDs that all brokers together list for
	// the watcher. With 512 MiB of memory that is 8 MiB, or 200,000 IDs of 40 bytes.
	watchedIDsDivisor = 16
	// leastWatchedIDBytes keeps ordinary groups watched if group.coordinator.max.bytes is set very low.
	leastWatchedIDBytes = 256 << 10
)

// limitWatchedGroups bounds a list of groups for the broker that watches the cluster. If groups are left out, the response
// has the error MESSAGE_TOO_LARGE beside the remaining groups.
//
// The watcher holds several copies of each group ID, outside every memory budget. Without a bound, a tenant with 2,000 IDs
// of 30 kB would add over 250 MB to that broker. The longest IDs are left out first, which keeps the most groups watched.
func (a *brokerAPI) limitWatchedGroups(resp *kmsg.ListGroupsResponse) {
	brokers := max(1, a.image().Brokers().Len())
	bytesOfAllBrokers := a.Groups.MemoryLimit() / watchedIDsDivisor
	bytesLeft := max(leastWatchedIDBytes, bytesOfAllBrokers/int64(brokers))

	slices.SortStableFunc(resp.Groups, func(x, y kmsg.ListGroupsResponseGroup) int {
		return cmp.Compare(len(x.Group), len(y.Group))
	})
	for i, g := range resp.Groups {
		bytesLeft -= int64(len(g.Group))
		if bytesLeft < 0 {
			resp.Groups = resp.Groups[:i]
			resp.ErrorCode = kerr.MessageTooLarge.Code
			return
		}
	}
}
