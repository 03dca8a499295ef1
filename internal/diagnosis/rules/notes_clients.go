package rules

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// clientNotes describes what clients do that can lose, repeat or expose records, although each of their requests succeeds.
func (s *Snapshot) clientNotes() []string {
	flows := s.flows()
	return slices.Concat(duplicatingProducers(flows), readersOfAbortedRecords(flows), s.abandonedGroups(), s.strandedNotes())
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
					"transactions: it also gets the records of any that are aborted", clientName(c.Client), flow.Topic))
			}
		}
	}
	return notes
}

// generatedPart matches the characters of a counter, a timestamp or a UUID in a group id.
var generatedPart = regexp.MustCompile(`[0-9a-fA-F]+`)

// abandonedGroups describes the clients that take a new group id at each start.
func (s *Snapshot) abandonedGroups() (notes []string) {
	const minAbandoned = 2
	hasMembers := map[string]bool{}
	for _, g := range s.Groups {
		hasMembers[g.Group] = g.State != "Empty"
	}
	joined, latest := map[string][]string{}, map[string]string{}
	for _, e := range s.Recent {
		if e.Kind == events.MemberJoined && e.Group != "" {
			joined[e.Actor], latest[e.Actor] = distinct(joined[e.Actor], []string{e.Group}), e.Group
		}
	}
	for _, client := range slices.Sorted(maps.Keys(joined)) {
		// The applications on one host often share their library's default client id, so only the group ids tell them apart:
		// job-17 and job-18 are of one application, but ledger and shop are not.
		pattern := generatedPart.ReplaceAllString(latest[client], "*")
		abandoned := slices.DeleteFunc(joined[client], func(group string) bool {
			isOfOtherApplication := generatedPart.ReplaceAllString(group, "*") != pattern
			return hasMembers[group] || group == latest[client] || isOfOtherApplication
		})
		if len(abandoned) >= minAbandoned {
			notes = append(notes, fmt.Sprintf("%s may be using a new group.id at each start: it has left %s behind, and joined %s last; "+
				"each new group starts at auto.offset.reset, and so can skip or repeat records", client, listOf(abandoned), latest[client]))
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
			notes = append(notes, fmt.Sprintf("the process of broker %d was paused for up to %s at a time in the last minutes",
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
