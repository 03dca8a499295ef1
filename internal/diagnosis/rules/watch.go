package rules

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// This file has what package watch must know about single checks, and the rules on the watching itself.

var (
	// brokerOutages are the forms that one outage of a node takes in turn: a hung broker is first unresponsive, then down,
	// and then isolated while it starts.
	brokerOutages = []string{
		BrokerCrashing, BrokerSlow, BrokerUnstable, BrokerDown, BrokerUnresponsive, BrokerIsolated, BrokerDemoted, VoterDown,
	}
	// groupOutages is the same for a group: after a kill it is stalled, and once the session has timed out it is stopped.
	groupOutages = append([]string{GroupStopped}, groupFaults...)
	// groupLosses are the forms that the loss of a group's unread records takes in turn.
	groupLosses  = []string{RetentionRisk, RetentionWaiting, RecordsExpired, RecordsSkipped}
	layoutChecks = []string{WeakInternalTopic, Skew, MinISRTooHigh, SingleRack, TopicLeaderSkew, NoSpareSpace}
	// clusterWideChecks name nodes, hosts or topics that change while the problem stays. For example, an unreachable remote
	// store affects whichever topics have something to upload.
	clusterWideChecks = []string{NoController, Skew, TopicLeaderSkew, ClientsStranded, UploadLag, ApplicationsWaiting}
	// plannedWorkChecks appear while nodes are added or removed, a topic is restored, or a mirror makes its first copy.
	plannedWorkChecks = []string{NoVote, RemovalUnfinished, RestoreUnfinished, MirrorLagging, MirrorPointImpaired}
)

// maxKeys bounds the size of an incident.
const maxKeys = 500

// Keys returns a hash for each object that the finding is about. Findings of two runs that share a key are the same
// problem, even if their severities or IDs differ. A finding with an additional key has spread.
func (f *Finding) Keys() (keys []uint64) {
	if f.keys != nil {
		return f.keys[:min(len(f.keys), maxKeys)]
	}
	family := f.Check
	for _, same := range [][]string{brokerOutages, partitionFaults, groupOutages, groupLosses, {DiskFilling, DiskFull}} {
		if slices.Contains(same, f.Check) {
			family = same[0]
		}
	}
	objects := f.objects()
	if len(objects) == 0 {
		objects = []string{"the cluster"}
	}
	for _, object := range objects {
		hash := fnv.New64a()
		fmt.Fprintln(hash, family, object)
		keys = append(keys, hash.Sum64())
	}
	keys = distinct(keys)
	return keys[:min(len(keys), maxKeys)]
}

func (f *Finding) objects() (names []string) {
	var nodes []string
	for _, id := range f.Nodes {
		nodes = append(nodes, fmt.Sprint(id))
	}
	switch {
	case f.Check == ClientsStranded && f.Quiet:
		return []string{"strangers"} // or a port scanner could keep the incident of an application open
	case slices.Contains(clusterWideChecks, f.Check):
		return nil
	case slices.Contains(slices.Concat(brokerFaults, partitionFaults, []string{RequestsSlow}), f.Check):
		return nodes
	case f.object != "":
		return []string{f.object}
	case f.symptoms != nil:
		for _, y := range f.symptoms {
			names = append(names, fmt.Sprintln(y.Error, y.Principal, y.what()))
		}
		return names
	case f.Groups != nil:
		return f.Groups
	case f.Partitions != nil:
		return f.Topics()
	case f.subject != "":
		return []string{f.subject}
	}
	return nodes
}

// Topics returns the topics of the finding's partitions and of its failing requests, sorted.
func (f *Finding) Topics() (topics []string) {
	for _, p := range f.Partitions {
		topics = append(topics, p.Topic)
	}
	for _, y := range f.symptoms {
		if y.Topic != "" {
			topics = append(topics, y.Topic)
		}
	}
	return distinct(topics)
}

// CanWait reports whether a finding is normal in the middle of planned work, such as growing a cluster or moving to
// another one, and does no harm for the next minutes.
func (f *Finding) CanWait() bool {
	isPlanned := slices.Contains(layoutChecks, f.Check) || slices.Contains(plannedWorkChecks, f.Check)
	return isPlanned && f.Severity != Critical
}

// HasWaited reports whether the finding's rule has itself let about a minute pass, in which a restart would have ended.
func (f *Finding) HasWaited() bool {
	return f.Check == GroupStopped || f.Check == GroupStalled || IsExpectation(f.Check)
}

// LostRecords is among the Facts of a problem that has lost records.
const LostRecords = "lost records"

// Facts returns what a message about the problem tells: what is wrong with the objects at its cause, and which expectations
// are broken. A fact that no earlier message has had is news, as when a broker that was slow is now down.
func (p Problem) Facts() (facts []string) {
	for _, f := range append([]Finding{p.Finding}, p.Consequences...) {
		isLoss := slices.Contains([]string{RecordsExpired, RecordsSkipped, RecordsLost, UncleanElection}, f.Check)
		switch {
		case isLoss && f.Severity == Critical:
			facts = append(facts, LostRecords)
		case IsExpectation(f.Check):
			facts = append(facts, f.Check+" "+f.Application)
		case f.Check == BrokerDemoted: // a broker stays demoted for some minutes after its recovery
		case overlap(f.Keys(), p.Keys()):
			facts = append(facts, f.Check)
		}
	}
	return distinct(facts)
}

// IsOutage reports whether a check is about the availability of nodes or partitions.
func IsOutage(check string) bool {
	return check == NoController || slices.Contains(brokerOutages, check) || slices.Contains(partitionFaults, check)
}

// WouldShow reports whether r, the diagnosis of this snapshot, would have an earlier finding if its problem still
// existed. For example, nothing is known about the full disk of a broker that is down.
func (s *Snapshot) WouldShow(r Report, earlier extension.IncidentFinding) bool {
	isSilent := func(id int32) bool { return s.broker(id) != nil && s.broker(id).Failure != nil }
	switch {
	case s.Quorum == nil:
		return false // the metadata may be out of date
	case IsOutage(earlier.Check):
		return true
	case slices.Contains(layoutChecks, earlier.Check):
		return !r.skipsLayout
	}
	isUnlisted := func(group string) bool {
		return !slices.ContainsFunc(s.Groups, func(g groups.GroupLag) bool { return g.Group == group })
	}
	mayHideFinding := func(u Unchecked) bool {
		// Any tenant can cause this gap. If it kept all incidents open, a problem that returns would send no message.
		if u.Subject == OmittedGroups {
			return slices.ContainsFunc(earlier.Groups, isUnlisted)
		}
		return !u.Unsupported
	}
	return !slices.ContainsFunc(r.Unchecked, mayHideFinding) && !slices.ContainsFunc(earlier.Nodes, isSilent)
}

// Incomplete describes the parts that the brokers support but that were not checked, or returns "".
func (r Report) Incomplete() string {
	var parts []string
	for _, u := range r.Unchecked {
		if !u.Unsupported {
			parts = append(parts, u.Subject+": "+u.Reason)
		}
	}
	return strings.Join(parts, "; ")
}

const (
	// failuresToReport keeps one lost request to a receiver from being a finding.
	failuresToReport = 2
	// incompleteChecksToReport is 5 minutes with the default doctor.interval.ms.
	incompleteChecksToReport = 15
)

// openIncident returns the first open incident that matches, or nil.
func (s *Snapshot) openIncident(matches func(extension.Incident) bool) *extension.Incident {
	if s.Watch == nil {
		return nil
	}
	at := slices.IndexFunc(s.Watch.Incidents, matches)
	if at < 0 {
		return nil
	}
	return &s.Watch.Incidents[at]
}

func (s *Snapshot) checkWatcher() []Finding {
	if s.Watch == nil {
		return nil
	}
	return checkLatest(s.Watch.LatestCheck)
}

// FailedCheck returns the findings of a broker whose check has failed with err, so that it knows nothing about the cluster.
func FailedCheck(broker int32, err error, latest extension.LatestCheck) []Finding {
	f := Finding{
		ID: WatchFailed, Check: WatchFailed, Severity: Critical, Fix: "stele doctor",
		Summary:  "the cluster cannot check itself, so clients may be failing and nobody would be told",
		Evidence: []string{fmt.Sprintf("the check of broker %d has failed: %v", broker, err)},
		Advice:   "check that the brokers accept connections on the listener of inter.broker.listener.name, and read their logs",
	}
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		f.Summary = "the certificates of the nodes have expired or are not valid yet, so nobody can connect"
		f.Advice, f.Fix = "check the clocks; then renew the certificates, as with `stele init renew`, and install them on each node", ""
	}
	latest.IncompleteChecks = 0 // the first finding says more
	return append([]Finding{f}, checkLatest(latest)...)
}

// checkLatest reports what could keep a problem from reaching a person.
func checkLatest(latest extension.LatestCheck) (found []Finding) {
	for _, r := range latest.Receivers {
		if r.Failures < failuresToReport {
			continue
		}
		found = append(found, Finding{
			Check: NotificationsFailing, Severity: Warning, subject: r.Name,
			Summary: fmt.Sprintf("notifications do not reach the receiver %s", r.Name),
			Evidence: []string{
				fmt.Sprintf("the last %d attempts have failed, the latest from broker %d: %s", r.Failures, latest.Watcher, r.Error),
			},
			Advice: fmt.Sprintf("check that the receiver runs and that the brokers can reach it, or correct its URL with "+
				"`stele notify add %s`; this command tries again", r.Name),
			Fix: "stele notify test " + r.Name,
		})
	}
	if latest.IncompleteChecks >= incompleteChecksToReport {
		found = append(found, Finding{
			Check: WatchIncomplete, Severity: Warning,
			Summary: "the cluster cannot check all of itself, so a problem may go unreported",
			Evidence: []string{fmt.Sprintf("the last %s of broker %d did not cover %s",
				humanize.Plural(latest.IncompleteChecks, "check"), latest.Watcher, latest.Incomplete)},
			Advice: "unless the evidence names a remedy, check whether the brokers are overloaded, and whether they reach " +
				"each other on the listener of inter.broker.listener.name",
		})
	}
	return found
}

// linkIncidents gives the findings their incidents, and returns the open incidents that match no finding.
func (s *Snapshot) linkIncidents(found []Finding) (others []extension.Incident) {
	if s.Watch == nil || len(s.Watch.Incidents) == 0 {
		return nil
	}
	isLinked := map[string]bool{}
	for i := range found {
		f := &found[i]
		keys := f.Keys()
		for _, incident := range s.Watch.Incidents {
			if overlap(keys, incident.Keys) {
				isLinked[incident.ID] = true
				f.Incident = cmp.Or(f.Incident, incident.ID)
				f.Since = cmp.Or(f.Since, incident.Started)
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(s.Watch.Incidents), func(i extension.Incident) bool { return isLinked[i.ID] })
}
