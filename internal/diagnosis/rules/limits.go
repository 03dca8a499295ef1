package rules

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

const (
	// nearlyFull is the fraction of a limit from which it is reported.
	nearlyFull = 0.8
	// mainUser is the fraction of the use from which the largest user is named as the cause. Below it, the use is spread
	// over many, and removing the largest would not help.
	mainUser = 0.5
	// connectionUnit is the unit of all limits on connections.
	connectionUnit = "connection"
)

// limitHelp explains one limit to an operator.
type limitHelp struct {
	effect string   // what happens when it is full
	errors []string // what clients get then, as the brokers record it
	free   string   // how to use less of it
	raise  string   // how to get more of it; empty for a setting that can be changed while the broker runs

	highest int64 // value that the setting accepts; 0 stands for math.MaxInt32

	// shared is set for a limit that owners share by the rule of package fair. Its largest user is rejected before it is
	// full.
	shared bool
}

// orPurge names only the preview. A user or host usually also has groups that are needed, and are just not running.
const orPurge = "; `stele clients purge --dry-run` with --user or --host lists the names that one user or host has, " +
	"and --match then removes only those that you select"

// aboveShare explains why a client can be rejected before a limit on connections is full.
const aboveShare = ", and those of a single principal already at seven eighths of it"

func connectionsHelp(effect, raise string) limitHelp {
	return limitHelp{
		effect: effect, errors: []string{activity.ConnectionLimit}, raise: raise,
		free: "check whether an application leaks connections, as one does that creates a client for each request",
	}
}

func metadataHelp(what, free string) limitHelp {
	return limitHelp{
		effect: "the largest user's " + what + " are rejected (POLICY_VIOLATION)",
		errors: []string{"POLICY_VIOLATION"}, free: free, shared: true,
	}
}

var groupSizeHelp = limitHelp{
	effect: "further members are rejected (GROUP_MAX_SIZE_REACHED)", errors: []string{"GROUP_MAX_SIZE_REACHED"},
	free: "stop the consumers that the group does not need",
}

// limitHelps has the limits that reject something when they are full, by extension.LimitUsage.Name.
var limitHelps = map[string]limitHelp{
	"max.connections":                    connectionsHelp("new connections are closed", ""),
	"listener.name.NAME.max.connections": connectionsHelp("new connections to that listener are closed", ""),
	"max.connections.per.ip":             connectionsHelp("that host's new connections are closed", ""),
	"max.connections.per.ip.overrides": connectionsHelp("that host's new connections are closed",
		"raise that host's entry in max.connections.per.ip.overrides with `stele config set`"),
	"sockets": connectionsHelp("new connections are closed"+aboveShare,
		"raise the node's limit on open files (ulimit -n) and its memory, of which it needs 64 KiB for each "+
			"connection, and restart it"),
	"connections-at-low-memory": connectionsHelp(
		"the node is short of memory, so the largest user's least used connections are closed",
		"give the node more memory and restart it"),
	"controller-connections": {
		effect: "new connections to the controller are closed, also those of other nodes",
		errors: []string{activity.ConnectionLimit},
		free:   "keep clients away from the controller listener",
		raise:  "raise max.connections or max.connections.per.ip in the node's configuration file and restart it",
	},
	"group.coordinator.max.bytes": {
		effect: "the largest user's new groups are rejected; existing groups keep working",
		errors: []string{"GROUP_MAX_SIZE_REACHED", "INVALID_COMMIT_OFFSET_SIZE"},
		free: "delete unused groups with `stele group delete`, and fix applications that take a new group id at each " +
			"start" + orPurge,
		shared: true,
	},
	"existing-group-memory": {
		effect: "the largest user's existing groups get no new members, and no offsets for new partitions",
		errors: []string{"GROUP_MAX_SIZE_REACHED", "INVALID_COMMIT_OFFSET_SIZE"},
		free:   "look for a group that keeps gaining members in `stele group list`",
		raise:  "raise group.coordinator.max.bytes with `stele config set`", shared: true,
	},
	"schema-registry": {
		effect: "the largest user's new schemas are rejected",
		free:   "find the subjects that no record needs with `stele schema list`, and remove them with `stele schema delete --permanent`",
		raise:  "run another schema registry beside the cluster, because this limit is fixed", shared: true,
	},
	"group.max.size":          groupSizeHelp,
	"group.consumer.max.size": groupSizeHelp,
	"group.share.max.size": {
		effect: groupSizeHelp.effect, errors: groupSizeHelp.errors, free: groupSizeHelp.free, highest: 1000,
	},
	"group.streams.max.size": groupSizeHelp,
	"transaction.coordinator.max.bytes": {
		effect: "the largest user's new transactional ids are rejected (POLICY_VIOLATION)",
		errors: []string{"POLICY_VIOLATION"},
		free: "lower transactional.id.expiration.ms, or make the application take fewer ids (`stele txn list` shows " +
			"them), in Apache Flink with a longer checkpoint interval" + orPurge,
		shared: true,
	},
	"open-transaction-memory": {
		effect: "the largest user's transactions wait until some of its others have ended",
		free:   "fix the application that leaves transactions open (`stele txn list --state ongoing` shows them)",
		raise:  "raise transaction.coordinator.max.bytes with `stele config set`", shared: true,
	},
	"share-state-memory": {
		effect: "the largest user's share groups cannot start on more partitions",
		free:   "delete unused share groups with `stele group delete`" + orPurge,
		raise:  "raise group.coordinator.max.bytes with `stele config set`", shared: true,
	},
	"share-session-memory": {
		effect: "the largest user's share consumers cannot add partitions",
		errors: []string{"SHARE_SESSION_LIMIT_REACHED"}, free: "stop the share consumers that are not needed",
		raise: "raise group.coordinator.max.bytes with `stele config set`", shared: true,
	},
	"group.share.max.share.sessions": {
		effect: "new share consumers are rejected", errors: []string{"SHARE_SESSION_LIMIT_REACHED"},
		free: "stop the share consumers that are not needed",
	},
	"producer.id.max.count": {
		effect: "the topics with the most active producers reject new ones",
		errors: []string{"THROTTLING_QUOTA_EXCEEDED"},
		free:   "fix applications that create a producer for each record or request", shared: true,
	},
	"log.max.small.segments": {
		effect: "the topics with the most segments get a new one only after 1 MiB, which delays their retention, " +
			"compaction and uploads",
		free: "raise segment.ms and segment.index.bytes of those topics, or shorten their retention", shared: true,
	},
	"controller.topics.max.bytes": metadataHelp("new topics and partitions",
		"delete unused topics, and check auto.create.topics.enable"),
	"controller.settings.max.bytes": metadataHelp("new topic and group settings",
		"delete the settings, ACLs, quotas and users that are no longer used"+orPurge),
	"controller.tokens.max.bytes": metadataHelp("new delegation tokens",
		"expire unused tokens with `stele token expire`"),
}

// helpFor returns the explanation of a limit.
func helpFor(name string) limitHelp {
	if strings.HasPrefix(name, "listener.name.") {
		name = "listener.name.NAME.max.connections"
	}
	if help, known := limitHelps[name]; known {
		return help
	}
	// The broker is newer than this command.
	return limitHelp{
		effect: "requests that need more are rejected", free: "use less of it",
		raise: "see the page on resource limits in the documentation of the broker's version",
	}
}

// brokerUsage is the usage of a limit on one broker.
type brokerUsage struct {
	broker int32
	extension.LimitUsage
}

// checkLimits reports each limit that is nearly full once, with all brokers on which it is.
func (s *Snapshot) checkLimits() (found []Finding) {
	byName := map[string][]brokerUsage{}
	for _, b := range s.brokersWithStatus() {
		for _, l := range b.Status.Limits {
			if l.WhenFull == extension.Rejects && l.Fraction() >= nearlyFull {
				byName[l.Name] = append(byName[l.Name], brokerUsage{b.Broker.Broker, l})
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		f := limitFinding(byName[name])
		// A stranger that uses up the connections of its own host keeps no application out.
		hasApplications := func(u brokerUsage) bool { return s.isEstablishedHost(u.LargestUser) }
		f.Quiet = name == "max.connections.per.ip" && !slices.ContainsFunc(byName[name], hasApplications)
		if first := byName[name][0]; first.Unit == connectionUnit {
			f.Evidence = append(f.Evidence, s.connectionHolders(first.broker)...)
		}
		found = append(found, f)
	}
	if growing, ok := s.checkGrowth(); ok && byName[growing.Name] == nil {
		found = append(found, growing.finding())
	}
	return found
}

// limitFinding describes one limit on the given brokers. The summary and the advice are about the fullest of them.
func limitFinding(usages []brokerUsage) Finding {
	fullest := slices.MaxFunc(usages, func(a, b brokerUsage) int { return cmp.Compare(a.Fraction(), b.Fraction()) })
	help := helpFor(fullest.Name)
	f := Finding{Check: LimitReached, Severity: Warning}
	for _, u := range usages {
		f.Nodes = append(f.Nodes, u.broker)
		f.Evidence = append(f.Evidence, u.describe())
	}
	if fullest.Used >= fullest.Limit || (help.shared && fullest.shareUsedUp()) {
		f.Severity, f.limit = Critical, fullest.Name
		f.Summary = fmt.Sprintf("broker %d has reached the limit %s", fullest.broker, fullest.Name)
		f.Evidence = slices.Insert(f.Evidence, 0, help.effect)
	} else {
		f.Summary = fmt.Sprintf("broker %d is at %d%% of the limit %s", fullest.broker, int(100*fullest.Fraction()),
			fullest.Name)
		f.Evidence = slices.Insert(f.Evidence, 0, "at the limit, "+help.effect)
	}
	if fullest.hasMainUser() {
		f.Summary += fmt.Sprintf(": %s %s has %s", fullest.UserKind, fullest.LargestUser,
			fullest.amount(fullest.LargestUse))
		if fullest.UserKind == extension.GroupUser {
			f.Groups = []string{fullest.LargestUser}
		}
	}
	f.Advice, f.Fix = fullest.remedy(help, usages)
	// Without the name, accepting one limit of a broker would also hide the next one that fills up.
	f.subject = fmt.Sprintln(f.Severity, fullest.Name, f.Nodes)
	f.object = fullest.Name
	return f
}

// rejectedByLimit holds if clients get only the errors with which a broker rejects them at the limit of the cause.
func rejectedByLimit(cause, effect *Finding) bool {
	return allSymptoms(effect, func(y *Symptom) bool {
		// Connections above a rate quota have the same error.
		isAboveRate := y.Cause == activity.ConnectionRate
		return !isAboveRate && slices.Contains(helpFor(cause.limit).errors, y.Error) && overlap(cause.Nodes, y.brokers)
	})
}

func (u brokerUsage) hasMainUser() bool {
	return u.LargestUser != "" && float64(u.LargestUse) >= mainUser*float64(u.Used)
}

// amount formats n in the limit's unit.
func (u brokerUsage) amount(n int64) string {
	if u.Unit == extension.UnitBytes {
		return humanize.Bytes(n)
	}
	return humanize.Plural(int(n), u.Unit)
}

func (u brokerUsage) describe() string {
	line := fmt.Sprintf("broker %d: %s in use, and the limit is %s", u.broker, u.amount(u.Used), u.amount(u.Limit))
	if u.LargestUser != "" {
		line += fmt.Sprintf("; the largest user is %s %s, with %s", u.UserKind, u.LargestUser, u.amount(u.LargestUse))
	}
	return line
}

// remedy returns the advice, and the command that raises the limit if there is one. u is the fullest of usages.
func (u brokerUsage) remedy(help limitHelp, usages []brokerUsage) (advice, fix string) {
	advice = help.free
	if u.UserKind == extension.HostUser && u.hasMainUser() {
		advice = fmt.Sprintf("on %s, %s", u.LargestUser, advice)
	}
	if help.raise != "" {
		return advice + "; if this use is expected, " + help.raise, ""
	}
	if help.shared && u.Unit == extension.UnitBytes {
		return advice + raiseMemoryAdvice, raiseMemory(u.Name, 2*max(u.Used, u.Limit))
	}
	var commands []string
	for _, one := range usages {
		// Twice the use is below the threshold of this check, also if the limit was lowered under the use.
		raised := min(2*max(one.Used, one.Limit), cmp.Or(help.highest, math.MaxInt32))
		if raised > one.Limit {
			// A value for one broker takes precedence over all others, so this works wherever the present one was set.
			setting := humanize.ShellQuote(config.ReadableSetting(one.Name, raised))
			commands = append(commands, fmt.Sprintf("stele config set --broker %d %s", one.broker, setting))
		}
	}
	if len(commands) == 0 {
		return advice + "; the setting cannot be raised any further", ""
	}
	advice += "; if this use is expected, or to gain time, this command raises the limit"
	return advice, strings.Join(commands, " && ")
}

// IsShortOfConnections reports whether a limit on the connections of any broker is nearly full.
func (s *Snapshot) IsShortOfConnections() bool {
	isNearlyFull := func(l extension.LimitUsage) bool { return l.Unit == connectionUnit && l.Fraction() >= nearlyFull }
	return slices.ContainsFunc(s.brokersWithStatus(), func(b admin.Probe) bool { return slices.ContainsFunc(b.Status.Limits, isNearlyFull) })
}
