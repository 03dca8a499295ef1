package extension

import (
	"fmt"
	"hash/fnv"
	"strings"
	"time"
)

// Incident is one problem that the cluster has found in itself, from its first sign to its end.
type Incident struct {
	// ID never changes. See IncidentID.
	ID string `json:"id"`
	// Severity is the worst that the incident has had: "warning" or "critical".
	Severity string `json:"severity"`
	// Started is the first check that has found the problem. Ended is the first check that has not, or zero while the
	// incident is open. Both are by the clock of the broker that was watching.
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended,omitzero"`
	// Cause and Consequences are what doctor reported when the incident was opened, or last got worse.
	Cause        IncidentFinding   `json:"cause"`
	Consequences []IncidentFinding `json:"consequences,omitempty"`
	// Acknowledged is set while an operator accepts the problem.
	Acknowledged bool `json:"acknowledged,omitempty"`
	// Keys recognize the cause in later checks; see rules.Finding.Keys.
	Keys []uint64 `json:"keys,omitempty"`
}

// IncidentID returns the ID of a new incident, such as "broker-down.5f3a9c01".
func IncidentID(check string, key uint64, started time.Time) string {
	hash := fnv.New32a()
	fmt.Fprintln(hash, key, started.UnixMilli())
	return fmt.Sprintf("%s.%08x", check, hash.Sum32())
}

// FirstCheck returns the check with which the incident was opened. Unlike Cause.Check, it never changes.
func (i Incident) FirstCheck() string {
	check, _, _ := strings.Cut(i.ID, ".")
	return check
}

// IsOpen reports whether the incident has not ended.
func (i Incident) IsOpen() bool { return i.Ended.IsZero() }

// IncidentFinding is the stored form of a finding of doctor. Its texts can contain names chosen by clients.
type IncidentFinding struct {
	Check    string   `json:"check"`
	Summary  string   `json:"summary"`
	Evidence []string `json:"evidence,omitempty"`
	Advice   string   `json:"advice,omitempty"`
	Fix      string   `json:"fix,omitempty"`
	Nodes    []int32  `json:"nodes,omitempty"`
	Topics   []string `json:"topics,omitempty"`
	Groups   []string `json:"groups,omitempty"`
	// CrashLoop is set if the consumer of a stopped group keeps starting and failing.
	CrashLoop bool `json:"crashLoop,omitempty"`
	// Application is the declared application that the finding is about, and Notify the list `notify` of its entry.
	Application string   `json:"application,omitempty"`
	Notify      []string `json:"notify,omitempty"`
	// Declaration says which line in cluster.yaml replaces the guess behind the finding.
	Declaration string `json:"declaration,omitempty"`
}

// IncidentQuery selects the incidents that were open at some time from Since to Until. A zero Until means now. With a
// zero Since, it selects only the incidents that are still open.
type IncidentQuery struct {
	Since time.Time `json:"since,omitzero"`
	Until time.Time `json:"until,omitzero"`
}

// WatchStatus is what one broker knows about the checks that the cluster runs on itself. Every broker has a copy.
type WatchStatus struct {
	// IntervalMs is doctor.interval.ms. It is 0 if this broker takes no part in the watching.
	IntervalMs int64 `json:"intervalMs"`
	LatestCheck
	// KnownSince is the time before which incidents are unknown, because they were dropped or the cluster is newer.
	KnownSince time.Time `json:"knownSince,omitzero"`
	// Incidents has the selected incidents, oldest first. Hidden counts those that the caller may not see.
	Incidents []Incident `json:"incidents"`
	Hidden    int        `json:"hidden,omitempty"`
}

// LatestCheck describes the latest check that the cluster has run on itself.
type LatestCheck struct {
	// Watcher is the broker that has made the check, at CheckedAt. CheckedAt is zero before the first check.
	Watcher   int32     `json:"watcher"`
	CheckedAt time.Time `json:"checkedAt,omitzero"`
	// ReachedControllerAt is the latest check in which the active controller has responded.
	ReachedControllerAt time.Time `json:"reachedControllerAt,omitzero"`
	// Incomplete says what could not be checked. IncompleteChecks counts the successive checks in which no outage explained that.
	Incomplete       string           `json:"incomplete,omitempty"`
	IncompleteChecks int              `json:"incompleteChecks,omitempty"`
	Receivers        []ReceiverStatus `json:"receivers"`
	// SilentSince has, by application, the time in Unix ms since which the checks have seen no write of it. It is replaced as a
	// whole, and never modified.
	SilentSince map[string]int64 `json:"silentSince,omitempty"`
}

// ReachedController reports whether the active controller has responded in the latest check.
func (c LatestCheck) ReachedController() bool { return c.ReachedControllerAt.Equal(c.CheckedAt) }

// ReceiverStatus describes the deliveries to one receiver of notifications. It never contains the receiver's URL.
type ReceiverStatus struct {
	// Name is "webhook", "slack", "alertmanager", "mail" or "heartbeat". A name and a dot may precede that.
	Name         string    `json:"name"`
	CriticalOnly bool      `json:"criticalOnly,omitempty"`
	LastSuccess  time.Time `json:"lastSuccess,omitzero"`
	// Failures counts the attempts that have failed since the last success. Error is the reason of the latest.
	Failures int    `json:"failures,omitempty"`
	Error    string `json:"error,omitempty"`
}

// WatcherClientID is the client ID with which a broker runs doctor. Together with CLUSTER_ACTION, it allows that
// broker to describe everything.
const WatcherClientID = "stele-watcher"

// WatchState is what the brokers copy from each other, and keep in FileWatchState.
type WatchState struct {
	LatestCheck
	// KnownSince is the time of the cluster's first check. The incidents that ended before DroppedBefore are no longer kept.
	KnownSince    time.Time         `json:"knownSince,omitzero"`
	DroppedBefore time.Time         `json:"droppedBefore,omitzero"`
	Incidents     []TrackedIncident `json:"incidents,omitempty"` // oldest first
}

// CompleteSince returns the time from which the state has every incident.
func (s WatchState) CompleteSince() time.Time {
	if s.DroppedBefore.After(s.KnownSince) {
		return s.DroppedBefore
	}
	return s.KnownSince
}

// TrackedIncident is an incident, with what another broker needs to continue it.
type TrackedIncident struct {
	Incident
	// Version grows with every change. Of two copies, the higher version wins.
	Version int `json:"version"`
	// Relapses counts the incidents with this cause that came directly before this incident.
	Relapses int `json:"relapses,omitempty"`
	// Message numbers the latest message about the incident, from 1. Delivered has, by receiver, the number of the latest
	// message that the receiver has accepted. That is 0 if the first message is still owed. A receiver for which the
	// incident was never meant has no entry.
	Message   int            `json:"message"`
	Delivered map[string]int `json:"delivered,omitempty"`
	// Told has the facts that the messages have reported so far; see rules.Problem.Facts. ToldAt is the time of the latest message.
	Told   []string  `json:"told,omitempty"`
	ToldAt time.Time `json:"toldAt,omitzero"`
}

// WatchExchange is the request and the response with which two brokers compare their WatchState.
type WatchExchange struct {
	Sender int32 `json:"sender"`
	// Watching is the sender if it runs the checks, or else the broker that has recently told the sender so, or else -1.
	Watching int32 `json:"watching"`
	// Digest is a hash of the sender's incidents. State has the incidents only if the digests are known to differ.
	Digest uint64     `json:"digest"`
	State  WatchState `json:"state"`
}

// NotificationTest asks for a test message to one receiver, or to all if Receiver is empty. URL, unless it is empty, is
// tried instead of the receiver's stored URL.
type NotificationTest struct {
	Receiver string `json:"receiver,omitempty"`
	URL      string `json:"url,omitempty"`
}

// NotificationResult is the outcome of a test message. Error is empty if the receiver has accepted the message.
type NotificationResult struct {
	Broker   int32  `json:"broker"`
	Receiver string `json:"receiver"`
	Error    string `json:"error,omitempty"`
}
