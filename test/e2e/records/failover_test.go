package records

import (
	"fmt"
	"sync"
	"testing"
)

// A killed broker stays in the metadata for a while, as the leader of some partitions and the coordinator of some groups.
func TestCommandsOutlastABrokerThatWasJustKilled(t *testing.T) {
	s := start(t, 3, "offsets.topic.num.partitions=3", "offsets.topic.replication.factor=3",
		"transaction.state.log.replication.factor=3")
	s.stele(0, "topic create orders trimmed altered lowered --partitions 3 --replication-factor 3")
	s.fill("orders", 3, 2)
	s.fill("trimmed", 3, 2)
	commands := []string{
		"topic trim trimmed --all --yes", "topic alter altered --config retention.ms=1000 --yes",
		"topic alter lowered --replication-factor 2 --yes",
	}
	for i := range 3 { // one group for each coordinator
		reset := fmt.Sprintf("group reset-offsets g%d --topic orders --to 1 --yes", i)
		s.stele(0, reset)
		commands = append(commands, reset, fmt.Sprintf("group skip g%d --topic orders:0 --dry-run", i))
	}
	s.nodes[2].Kill()
	// Parallel subtests would wait for their turn, and could start after the failover.
	var all sync.WaitGroup
	for _, command := range commands {
		all.Go(func() {
			t.Run(command, func(t *testing.T) { (&site{T: t, nodes: s.nodes}).stele(0, command) })
		})
	}
	all.Wait()
	s.stele(0, "find trimmed", "Found 0 records")
}
