package rules

import (
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/access"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// consumerAPIs are the requests that a consumer cannot work without. A denial of another one, such as DescribeGroups or
// Produce, says nothing about the consumers of a group.
var consumerAPIs = []string{
	"FindCoordinator", "JoinGroup", "SyncGroup", "Heartbeat", "OffsetFetch", "OffsetCommit", "TxnOffsetCommit",
	"AddOffsetsToTxn", "ConsumerGroupHeartbeat", "ShareGroupHeartbeat", "StreamsGroupHeartbeat",
	"Metadata", "ListOffsets", "Fetch", "ShareFetch", "ShareAcknowledge",
}

// A denial is the last time that a principal was denied READ on a group or topic, or the DESCRIBE that READ implies.
type denial struct {
	*events.Event
	events.DenialInfo
}

// openDenials returns the denials of consumers' requests that no later event shows to be resolved, oldest first.
func (h *History) openDenials() (open []denial) {
	for _, e := range h.access {
		if e.Time.Before(h.since) {
			continue
		}
		switch e.Reason {
		case events.NoAllowACL, events.DenyACL:
			d := denial{e, events.Decode[events.DenialInfo](e)}
			isReading := (d.Operation == "READ" || d.Operation == "DESCRIBE") && slices.Contains(consumerAPIs, d.API)
			if isReading && (e.Group != "" || e.Topic != "") {
				open = append(slices.DeleteFunc(open, func(o denial) bool {
					return o.Principal == d.Principal && o.ResourceType == d.ResourceType && o.Resource == d.Resource
				}), d)
			}
		case events.ACLCreated, events.ACLDeleted:
			open = slices.DeleteFunc(open, func(d denial) bool { return d.resolvedBy(e) })
		}
	}
	return open
}

// resolvedBy reports whether a change of an ACL may have ended the denial. If it has not, the client is denied again.
func (d denial) resolvedBy(change *events.Event) bool {
	info := events.Decode[events.AccessInfo](change)
	if change.Reason == events.ACLDeleted {
		return info.ACL == d.ACL
	}
	forPrincipal := info.Grantee == d.Principal || info.Grantee == "User:*"
	forResource := info.Resource == d.Resource || info.Resource == "*" || info.Prefixed
	return d.Reason == events.NoAllowACL && forPrincipal && info.ResourceType == d.ResourceType && forResource
}

// Denials reports what ACLs deny the consumers of a group: the group itself, and topics that the same clients asked for.
func (h *History) Denials(g *Group) []Finding {
	clients := map[string]bool{}
	for _, m := range g.Members {
		clients[events.Client(m.ClientID, m.Host)] = true
	}
	for _, e := range h.byGroup[g.Name] {
		if e.Kind == events.MemberJoined || e.Kind == events.Denied {
			clients[e.Actor] = true
		}
	}
	open := slices.DeleteFunc(h.openDenials(), func(d denial) bool {
		if d.Group == "" {
			return !clients[d.Actor] || g.readsDespite(d)
		}
		joinedLater := lastEvent(h.byGroup[g.Name], func(e *events.Event) bool {
			return e.Kind == events.MemberJoined && e.Actor == d.Actor && e.Time.After(d.Time)
		})
		return d.Group != g.Name || joinedLater != nil
	})
	if len(open) == 0 {
		return nil
	}
	problem, d := h.describeDenials(open), open[len(open)-1]
	problem.Summary = fmt.Sprintf("a consumer of group %s is denied access: %s may not read %s %s", g.Name, d.Principal,
		strings.ToLower(d.ResourceType), d.Resource)
	if d.Group != "" {
		problem.Advice += "; a consumer needs READ on its group and on each of its topics"
	}
	return g.warnings(problem)
}

// readsDespite reports whether a group is consuming other topics than the one that was denied. Default client IDs are
// shared, so the denial is then more likely that of another application on the same host.
func (g *Group) readsDespite(d denial) bool {
	isItsTopic := slices.ContainsFunc(g.Positions, func(p Position) bool { return p.Topic == d.Topic })
	return !isItsTopic && len(g.owners()) > 0
}

// LastTopicDenial returns the newest denial of a topic to any consumer, or false if there is none. Some clients do not
// join their group until they may describe their topics, so this can be why a group does not exist.
func (h *History) LastTopicDenial() (Finding, bool) {
	for _, d := range slices.Backward(h.openDenials()) {
		if d.Topic != "" && h.now.Sub(d.Time) < RecentTime {
			return h.describeDenials([]denial{d}), true
		}
	}
	return Finding{}, false
}

// describeDenials returns a problem without its summary.
func (h *History) describeDenials(open []denial) Finding {
	const maxCommands = 3
	problem := Finding{Check: GroupDenied, Time: open[len(open)-1].Time, Advice: "if it should have access, grant it"}
	var commands []string
	for _, d := range slices.Backward(open) {
		why, command := "no ACL allows it", access.GrantCommand(d.Principal, "READ", d.ResourceType, d.Resource)
		if d.Reason == events.DenyACL {
			why, command = "the ACL "+d.ACL+" denies it", ""
			problem.Advice = "if it should have access, remove the DENY with stele acl remove: it wins over any ALLOW"
		}
		problem.Evidence = append(problem.Evidence, fmt.Sprintf("%s (%s) was denied %s on %s %s at %s, in %s: %s", d.Actor,
			d.Principal, d.Operation, strings.ToLower(d.ResourceType), d.Resource, humanize.Time(&d.Time), d.API, why))
		if command != "" && isOrdinaryAccess(d.Principal, "READ", d.ResourceType, d.Resource) && len(commands) < maxCommands {
			commands = append(commands, command)
		}
	}
	problem.Fix = strings.Join(commands, " && ")
	last := open[len(open)-1]
	if a := h.Applications.OfPrincipal(last.Principal); a != nil && last.Reason != events.DenyACL {
		adviseEntry(&problem, a, []activity.Denial{{Operation: "READ", ResourceType: last.ResourceType, Resource: last.Resource}})
	}
	return problem
}
