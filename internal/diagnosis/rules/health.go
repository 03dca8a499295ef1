package rules

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The rules in this file report what the cluster has found out by itself; see docs/design/health.md.

// checkDemotions reports the running brokers from which the controller keeps leadership away.
func (s *Snapshot) checkDemotions() (found []Finding) {
	for _, b := range s.Brokers {
		if b.Fenced || !b.Demotion.InForce() {
			continue
		}
		id := b.Broker.Broker
		f := Finding{
			Check: BrokerDemoted, Severity: Warning, Nodes: []int32{id}, Fix: "stele events --kind broker --since 1h",
			Summary: fmt.Sprintf("broker %d is demoted, because %s; other brokers serve its clients where they can", id,
				b.Demotion.Cause.Description()),
			Evidence: []string{"it leads again once it has been healthy for " + humanize.Duration(b.Demotion.HealthyPeriod())},
		}
		switch b.Demotion.Cause {
		case extension.CauseDiskStalled:
			f.Advice = "look for errors of its volumes in the kernel's log on " + b.Host
		case extension.CauseUnreachable:
			f.Advice = "check the firewall and the routes between it and the other brokers, and the advertised address and the " +
				"credentials of its inter-broker listener"
		default:
			f.Advice = "look for the cause in its log on " + b.Host
		}
		f.Advice += "; once the cause is removed, wait, or restart the broker to end the demotion at once"
		found = append(found, f)
	}
	return found
}

// sickDisk returns the finding about a broker whose watchdog has found sick directories. slow has the requests that
// wait for its disks.
func sickDisk(broker int32, sick []extension.SickDirectory, slow []*Symptom) Finding {
	f, _ := slowFinding(DiskSlow, broker, slow)
	f.Severity = Critical
	f.Summary = fmt.Sprintf("a disk of broker %d is very slow", broker)
	if slices.ContainsFunc(sick, func(dir extension.SickDirectory) bool { return dir.Stalled }) {
		f.Summary = fmt.Sprintf("a disk of broker %d has stalled", broker)
	}
	for _, dir := range sick {
		f.Evidence = slices.Insert(f.Evidence, 0, fmt.Sprintf("%s, as the broker noticed %s ago", dir.Problem(), age(dir.ForMs)))
	}
	f.Advice = "check the volume, its limits and the kernel's log; partitions without another in-sync replica wait for " +
		"this disk, and so do all if the disks of most brokers are affected"
	f.Fix = "stele events --kind disk --since 1h"
	return f
}
