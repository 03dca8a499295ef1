package groups

import (
	"iter"

	"github.com/stelelog/stele/internal/admin"
)

// maxGroupIDBytes limits the group IDs in one request. An ID can have 32 kB, and a broker rejects a request of a megabyte
// for the memory that it may need. A tenant's 64 long IDs would otherwise hide all groups of their coordinator.
const maxGroupIDBytes = 128 << 10

// Batches splits groups into batches that each fit one request, and that have at most maxGroups groups.
func Batches[G any](groups []G, maxGroups int, idOf func(G) string) iter.Seq[[]G] {
	return func(yield func([]G) bool) {
		first, idBytes := 0, 0
		for i, group := range groups {
			idBytes += len(idOf(group))
			isFull := i+1-first >= maxGroups || idBytes >= maxGroupIDBytes
			if !isFull && i+1 < len(groups) {
				continue
			}
			if !yield(groups[first : i+1]) {
				return
			}
			first, idBytes = i+1, 0
		}
	}
}

// groupIDBatches is Batches for group IDs.
func groupIDBatches(ids []string) iter.Seq[[]string] {
	return Batches(ids, admin.BatchSize, func(id string) string { return id })
}
