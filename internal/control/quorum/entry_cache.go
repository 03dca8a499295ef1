package quorum

import pb "go.etcd.io/raft/v3/raftpb"

// entryCache keeps the last entries of the log in memory, because raft reads most entries again soon after it has
// stored them. The zero value is empty.
//
// Invariant: entries ends with the log's last entry, and bytes is the size of their data. That is at most recentBytes,
// unless there is only one entry.
type entryCache struct {
	entries []*pb.Entry
	bytes   int
}

// add appends the log's next entry, and evicts the oldest ones that no longer fit.
func (c *entryCache) add(e *pb.Entry) {
	c.entries = append(c.entries, e)
	c.bytes += len(e.GetData())
	for c.bytes > recentBytes && len(c.entries) > 1 {
		c.evictOldest()
	}
}

func (c *entryCache) evictOldest() {
	c.bytes -= len(c.entries[0].GetData())
	c.entries[0] = nil // the array would keep the entry alive
	c.entries = c.entries[1:]
}

// keepNewest evicts all but the last n entries, after the log start has moved.
func (c *entryCache) keepNewest(n int) {
	for len(c.entries) > n {
		c.evictOldest()
	}
}

// keepOldest removes all but the first n entries, after a truncation. There must be at least n.
func (c *entryCache) keepOldest(n int) {
	for _, e := range c.entries[n:] {
		c.bytes -= len(e.GetData())
	}
	clear(c.entries[n:])
	c.entries = c.entries[:n]
}
