package rules

import (
	"cmp"
	"slices"
)

// A scope says when a rule applies.
type scope int

const (
	everyCheck scope = iota
	canStop          // only with Options.CanStop
	inSync           // with Options.InSync, and in a general check
	general          // only in a general check
	// layout is like general, but only if no earlier rule has a finding, and no replicas are being rearranged. An outage
	// skews the load, and changes what a repair should do.
	layout
)

// table has all rules on a cluster. causations says which of their findings explain each other.
var table = []struct {
	scope scope
	find  func(*Snapshot) []Finding
}{
	{everyCheck, (*Snapshot).checkController},
	{canStop, (*Snapshot).checkStop},
	{inSync, (*Snapshot).checkBrokers},
	{inSync, (*Snapshot).checkVoters},
	{inSync, (*Snapshot).checkPartitions},
	{everyCheck, (*Snapshot).checkBrokerCount},
	{general, (*Snapshot).checkInterruptions},
	{general, (*Snapshot).checkPauses},
	{general, (*Snapshot).checkLinks},
	{general, (*Snapshot).checkThrottles},
	{general, (*Snapshot).checkNetworks},
	{general, (*Snapshot).checkSlowFollowers},
	{general, (*Snapshot).checkSlowRequests},
	{general, (*Snapshot).checkDemotions},
	{layout, (*Snapshot).checkPlacement},
	{general, (*Snapshot).checkDisks},
	{general, (*Snapshot).checkCertificates},
	{general, (*Snapshot).checkTransactions},
	{general, (*Snapshot).checkUploads},
	{general, (*Snapshot).checkGroups},
	{general, (*Snapshot).checkApplications},
	{general, (*Snapshot).checkStreams},
	{general, (*Snapshot).checkApplicationsWaiting},
	{general, (*Snapshot).checkSecondWriter},
	{general, (*Snapshot).checkRemoteLogs},
	{general, (*Snapshot).checkDiscarded},
	{general, (*Snapshot).checkLost},
	{general, (*Snapshot).checkRetentionPause},
	{general, (*Snapshot).checkInternalRetention},
	{general, (*Snapshot).checkJournals},
	{general, (*Snapshot).checkLogStarts},
	{general, (*Snapshot).checkMovedLogs},
	{general, (*Snapshot).checkUncleanElections},
	{general, (*Snapshot).checkCompaction},
	{general, (*Snapshot).checkCleaners},
	{general, (*Snapshot).checkClients},
	{general, (*Snapshot).checkStranded},
	{general, (*Snapshot).checkLoopbackListeners},
	{general, (*Snapshot).checkLimits},
	{general, (*Snapshot).checkService},
	{general, (*Snapshot).checkBlockedMoves},
	{general, (*Snapshot).checkRoomToCompact},
	{general, (*Snapshot).checkFutureHolds},
	{general, (*Snapshot).checkClocks},
	{general, (*Snapshot).checkRetentionWaits},
	{general, (*Snapshot).checkBackup},
	{general, (*Snapshot).checkStoreSettings},
	{general, (*Snapshot).checkRestore},
	{general, (*Snapshot).checkMirrors},
	{general, (*Snapshot).checkWatcher},
}

// Diagnose applies the rules. It does not change the snapshot.
func (s *Snapshot) Diagnose() Report {
	var found []Finding
	skipsLayout := false
	applies := map[scope]bool{
		everyCheck: true, canStop: s.Options.CanStop != nil, inSync: s.Options.CanStop == nil, general: !s.Options.IsGate(),
	}
	for _, rule := range table {
		hasOutage := slices.ContainsFunc(found, func(f Finding) bool { return !f.Quiet })
		applies[layout] = applies[general] && !hasOutage && !s.isRearranging()
		if applies[rule.scope] {
			found = append(found, rule.find(s)...)
		} else if rule.scope == layout {
			skipsLayout = true
		}
	}
	for i := range found {
		found[i].URL = ExplanationURL(found[i].Check)
		s.nameApplication(&found[i])
		if found[i].Quiet {
			found[i].Severity = Warning
		}
	}
	order := Checks()
	slices.SortStableFunc(found, func(a, b Finding) int {
		return cmp.Or(a.Severity.Compare(b.Severity), cmp.Compare(slices.Index(order, a.Check), slices.Index(order, b.Check)))
	})
	identify(found)
	stillOpen := s.linkIncidents(found)
	s.findCauses(found)
	found, accepted := s.setAside(found)
	if len(accepted) > 0 {
		s.findCauses(found) // the cause of a critical finding may be gone from the list
	}
	for i := range found {
		found[i].bound()
	}
	notes := append(s.notes(), asNotes(MirrorState, s.mirrorNotes())...)
	report := Report{
		ClusterID: s.ClusterID, Findings: found, Unchecked: append([]Unchecked{}, s.Unchecked...), Acknowledged: accepted,
		ClusterName: s.Declared.ClusterName, Applications: s.applicationsWith(found),
		Notes: notes, Backup: s.backup(), StillOpen: stillOpen, skipsLayout: skipsLayout,
	}
	s.addRisks(&report)
	for i := range report.Risks {
		report.Risks[i].URL = RisksURL
	}
	return report
}
