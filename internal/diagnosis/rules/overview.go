package rules

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// StaleMark returns the suffix for a state that may be out of date, or "". Only an active controller fences brokers and
// changes leaders and ISRs, so without one the metadata does not show what has failed since.
func StaleMark(view brokers.Cluster) string {
	if view.LacksController() {
		return " (last known)"
	}
	return ""
}

// CheckOverview returns what an overview of a cluster shows to be wrong. An overview has no probes and no symptoms, so
// the findings have no causes and no advice.
func CheckOverview(view brokers.Cluster) (found []Finding) {
	add := func(check string, severity Severity, summary string, nodes ...int32) {
		found = append(found, Finding{Check: check, Severity: severity, Summary: summary, Nodes: nodes})
	}
	if view.LacksController() {
		add(NoController, Critical, "no active controller was found")
	}
	var fenced []int32
	for _, b := range view.Brokers {
		if b.Fenced {
			fenced = append(fenced, b.Broker)
		} else if b.Demotion.InForce() {
			add(BrokerDemoted, Warning, fmt.Sprintf("broker %d is demoted (%s)", b.Broker, b.Demotion.Cause), b.Broker)
		}
		switch b.Mode {
		case extension.Maintenance:
			add(OutOfService, Info, fmt.Sprintf("broker %d is in maintenance", b.Broker), b.Broker)
		case extension.Draining:
			add(OutOfService, Info, fmt.Sprintf("broker %d is draining", b.Broker), b.Broker)
		}
	}
	if len(fenced) > 0 {
		add(BrokerDown, Warning, admin.NameBrokers(fenced)+humanize.Agree(len(fenced), " is", " are")+" down or cut off (fenced)", fenced...)
	}
	if n := view.Leaderless; n > 0 {
		add(Leaderless, Critical, count(n, "partition", "has", "have")+" no leader"+StaleMark(view))
	}
	if n := view.UnderISR; n > 0 {
		add(UnderReplicated, Warning, count(n, "partition", "is", "are")+" missing a copy"+StaleMark(view))
	}
	return append(found, CountDiskProblems(view.LogDirs)...)
}

// CountDiskProblems has a finding each for the log directories that are offline, short of space, and filling up.
func CountDiskProblems(dirs []brokers.LogDir) (found []Finding) {
	add := func(check string, severity Severity, state string, applies func(brokers.LogDir) bool) {
		others := slices.DeleteFunc(slices.Clone(dirs), applies)
		if n := len(dirs) - len(others); n > 0 {
			summary := fmt.Sprint(n, humanize.Agree(n, " log directory is ", " log directories are "), state)
			found = append(found, Finding{Check: check, Severity: severity, Summary: summary})
		}
	}
	add(DiskOffline, Critical, "offline", func(dir brokers.LogDir) bool { return dir.State == "offline" })
	add(DiskFull, Warning, "running out of space", func(dir brokers.LogDir) bool { return isFull(dir) || level(dir) == levelSoft })
	// This is a forecast, which an almost empty volume can have too.
	add(DiskFilling, Warning, "expected to fill up if the recent growth continues", brokers.LogDir.IsExpectedToFill)
	return found
}
