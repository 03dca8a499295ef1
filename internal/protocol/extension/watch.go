package extension

import "time"

// Incident is one problem that the cluster has found in itself, from its first sign to its end.
type Incident struct {
	// ID never changes. It is the ID of the first finding, followed by the start in Unix seconds.
	ID string `json:"id"`
	// Severity is the worst that the incident has had: "warning" or "critical".
	Severity string `json:"severity"`
	// Started is the first check that has found the problem. Ended is the first check that has not, or zero while the
	// incident is open. Both are by the clock of the broker that was watching.
	Started time.Time `json:"started"`
	Ended   time.Time `json:"ended,omitzero"`
	// Cause and Consequences are what doctor reported when the incident was opened, or when it became critical.
	Cause        IncidentFinding   `json:"cause"`
	Consequences []IncidentFinding `json:"consequences,omitempty"`
	// Acknowledged is set while an operator accepts the problem.
	Acknowledged bool `json:"acknowledged,omitempty"`
}

// IsOpen reports whether the incident has not ended.
func (i Incident) IsOpen() bool { return i.Ended.IsZero() }

// IncidentFinding is the stored form of a finding of doctor. Its texts can contain names chosen by clients.
type IncidentFinding struct {
	FindingIdentity
	Summary  string   `json:"summary"`
	Evidence []string `json:"evidence,omitempty"`
	Advice   string   `json:"advice,omitempty"`
	Fix      string   `json:"fix,omitempty"`
}

// FindingIdentity says what a finding is about, so that a later check can recognize the finding.
type FindingIdentity struct {
	ID     string   `json:"id"`
	Check  string   `json:"check"`
	Nodes  []int32  `json:"nodes,omitempty"`
	Topics []string `json:"topics,omitempty"`
	Groups []string `json:"groups,omitempty"`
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
	// Watcher is the broker that has made the latest check, at CheckedAt. CheckedAt is zero before the first check.
	Watcher   int32     `json:"watcher"`
	CheckedAt time.Time `json:"checkedAt,omitzero"`
	// KnownSince is the time before which incidents are unknown, because they were dropped or the cluster is newer.
	KnownSince time.Time `json:"knownSince,omitzero"`
	// Incidents has the selected incidents, oldest first. Hidden counts those that the caller may not see.
	Incidents []Incident       `json:"incidents"`
	Hidden    int              `json:"hidden,omitempty"`
	Receivers []ReceiverStatus `json:"receivers"`
}

// ReceiverStatus describes the deliveries to one receiver of notifications. It never contains the receiver's URL.
type ReceiverStatus struct {
	// Name is "webhook", "slack", "alertmanager", "mail" or "heartbeat".
	Name         string    `json:"name"`
	CriticalOnly bool      `json:"criticalOnly,omitempty"`
	LastSuccess  time.Time `json:"lastSuccess,omitzero"`
	// Failures counts the attempts that have failed since the last success. Error is the reason of the latest.
	Failures int    `json:"failures,omitempty"`
	Error    string `json:"error,omitempty"`
}
