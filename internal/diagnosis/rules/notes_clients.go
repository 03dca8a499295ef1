package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// clientNotes describes what clients do that can lose, repeat or expose records, although each of their requests succeeds.
func (s *Snapshot) clientNotes() []string {
	flows := s.flows()
	return slices.Concat(duplicatingProducers(flows), readersOfAbortedRecords(flows), s.strandedNotes())
}

// minReconnects in a minute are more than the restarts of a deployment cause.
const minReconnects = 4

func duplicatingProducers(flows []activity.Flow) (notes []string) {
	for _, flow := range flows {
		for _, c := range flow.Clients {
			if c.Recent.UnsequencedBatches > 0 && c.Connects >= minReconnects {
				notes = append(notes, fmt.Sprintf("%s has connected %d times in a minute, and writes to %s without idempotence: "+
					"if it retries after timeouts, its records can be stored twice; set enable.idempotence=true",
					clientName(c.Client), c.Connects, flow.Topic))
			}
		}
	}
	return notes
}

// isMirrorLink reports whether a client belongs to another Stele cluster that mirrors this one. A link must copy
// aborted records too, and only asks for metadata while it has nothing to copy. Its owner can change neither.
func isMirrorLink(c activity.Client) bool {
	return strings.HasPrefix(c.ID, "stele-mirror-")
}

func readersOfAbortedRecords(flows []activity.Flow) (notes []string) {
	isTransactional := map[string]bool{}
	for _, flow := range flows {
		for _, c := range flow.Clients {
			isTransactional[flow.Topic] = isTransactional[flow.Topic] || c.Recent.TransactionalBatches > 0
		}
	}
	for _, flow := range flows {
		for _, c := range flow.Clients {
			if c.Recent.UncommittedBytes > 0 && isTransactional[flow.Topic] && !isMirrorLink(c.Client) {
				notes = append(notes, fmt.Sprintf("%s reads %s with isolation.level=read_uncommitted, although it is written in "+
					"transactions: it also gets the records of any that are aborted; to avoid that, set "+
					"isolation.level=read_committed", clientName(c.Client), flow.Topic))
			}
		}
	}
	return notes
}

// longPause is the length from which one pause of a broker delays its clients noticeably.
const longPause = 2 * time.Second

// longestPause returns the longest time for which a broker's process did not run lately, or 0 if none was long.
func (s *Snapshot) longestPause(id int32) time.Duration {
	b := s.broker(id)
	if b == nil || b.Status == nil || b.Status.Clients == nil || b.Status.Clients.LongestPauseMs < longPause.Milliseconds() {
		return 0
	}
	return time.Duration(b.Status.Clients.LongestPauseMs) * time.Millisecond
}

func (s *Snapshot) pauseNotes() (notes []string) {
	for _, b := range s.Brokers {
		if pause := s.longestPause(b.Broker.Broker); pause > 0 {
			notes = append(notes, fmt.Sprintf("the process of broker %d was paused for up to %s at a time in the last minutes; if that "+
				"repeats, check its machine for swapping or a CPU limit",
				b.Broker.Broker,
				humanize.Duration(pause)))
		}
	}
	return notes
}

// connectionHolders names the clients with the most connections to a broker, if they are known.
func (s *Snapshot) connectionHolders(broker int32) (lines []string) {
	const shown = 2
	// The broker lists the clients with the most connections first.
	for _, c := range s.Connections[broker][:min(len(s.Connections[broker]), shown)] {
		who := "client " + c.ID
		if c.Principal == "" {
			who = "a client that has sent no request"
		}
		lines = append(lines, fmt.Sprintf("%s at %s has %s to broker %d", who, cmp.Or(c.Host, "an unknown host"),
			humanize.Plural(c.Count, "connection"), broker))
	}
	return lines
}
