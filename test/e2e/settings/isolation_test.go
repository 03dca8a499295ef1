package settings

import (
	"slices"
	"testing"
	"testing/synctest"
)

// A client's Fetch of this many partitions would be rejected with so little request memory.
func TestFollowersAreExemptFromTheRequestMemoryOfClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, "queued.max.request.bytes=100000", "min.insync.replicas=2")
		c.Must(c.startWithTopic(2))
		for _, topic := range []string{"a", "b", "c", "d", "e", "f"} {
			c.Must(c.create(topic, slices.Repeat([][]int32{{1, 2}}, 50)...))
		}
		c.Kill(2) // its next Fetch names all partitions
		c.Must(c.Start(2))
		advance(60)
		c.write(1, sized(100))
	})
}
