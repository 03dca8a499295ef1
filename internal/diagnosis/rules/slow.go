package rules

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/activity"
)

// The rules in this file find the brokers that delay clients although they are running.

// checkPauses reports brokers whose process has not run for a third of the recent time, and still does not.
func (s *Snapshot) checkPauses() (found []Finding) {
	const observedMs = activity.HealthSeconds * 1000
	for _, b := range s.brokersWithClients() {
		health, id := b.Status.Clients, b.Broker.Broker
		if health.PausedMs < observedMs/3 || health.RecentlyPausedMs < observedMs/9 {
			continue
		}
		found = append(found, Finding{
			Check: BrokerSlow, Severity: Critical, Nodes: []int32{id},
			Summary: fmt.Sprintf("broker %d is slow: its process is paused or gets too little CPU time", id),
			Evidence: []string{fmt.Sprintf("it could not run for at least %s of the last %d seconds", age(health.PausedMs),
				activity.HealthSeconds)},
			Advice: fmt.Sprintf("on %s, look for a CPU limit of its container, other busy processes, swapping, or a "+
				"stopped process; if it is simply overloaded, this command shows by whom", b.Host),
			Fix: "stele clients --sort requests",
		})
	}
	return found
}

// checkInterruptions reports brokers that keep crashing, or are fenced as often.
func (s *Snapshot) checkInterruptions() (found []Finding) {
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		if crashes := s.interruptions(id, true); len(crashes) >= extension.CrashLoopCount {
			found = append(found, Finding{
				Check: BrokerCrashing, Severity: Critical, Nodes: []int32{id},
				Summary:  fmt.Sprintf("broker %d keeps crashing", id),
				Evidence: []string{"it has started without a preceding clean shutdown " + howOften(crashes)},
				Advice: fmt.Sprintf("find the cause on %s: the end of its log before each start, the kernel's log for "+
					"the OOM killer (out of memory), or a failing liveness probe; move no leaders to it until then", b.Host),
			})
		}
		if fencings := s.interruptions(id, false); len(fencings) >= extension.CrashLoopCount {
			f := Finding{
				Check: BrokerUnstable, Severity: Warning, Nodes: []int32{id},
				Summary:  fmt.Sprintf("broker %d keeps losing contact with the cluster, although its process does not end", id),
				Evidence: []string{"the cluster has stopped using it, and taken it back, " + howOften(fencings)},
				Advice:   fmt.Sprintf("check %s for pauses of the process or the machine, and its network", b.Host),
				Fix:      "stele events --kind broker --since 15m",
			}
			if pause := s.longestPause(id); pause > 0 {
				f.Summary = fmt.Sprintf("broker %d keeps losing contact with the cluster: its process was paused for up to %s", id,
					humanize.Duration(pause))
				f.Advice = fmt.Sprintf("on %s, look for swapping, a CPU limit, or a virtual machine that stalls", b.Host)
			}
			found = append(found, f)
		}
	}
	return found
}

// interruptions returns the crashes or the fencings of a broker, oldest first. A broker that has started from a snapshot
// of the metadata knows only the later ones, so the longest list counts.
func (s *Snapshot) interruptions(id int32, crashed bool) (most []extension.Interruption) {
	for _, b := range s.brokersWithStatus() {
		known := slices.DeleteFunc(slices.Clone(b.Status.Interruptions), func(in extension.Interruption) bool {
			return in.Broker != id || in.Crashed != crashed
		})
		if len(known) > len(most) {
			most = known
		}
	}
	return most
}

func howOften(all []extension.Interruption) string {
	return fmt.Sprintf("%d times in the last %s, most recently %s ago", len(all), age(all[0].AgeMs), age(all[len(all)-1].AgeMs))
}

// stalledWrite is the time for which a follower may write one response to its disk before that counts as stalled. After a
// failover it syncs a file for each partition.
const stalledWrite = 10 * time.Second

// stalledWriteMs returns for how long a broker has been writing replicated records, or 0 if that is not too long.
func stalledWriteMs(status *extension.NodeStatus) (longest int64) {
	for _, link := range status.Links {
		if link.WritingMs >= stalledWrite.Milliseconds() {
			longest = max(longest, link.WritingMs)
		}
	}
	return longest
}

// SlowFollowersOf returns the followers for which the slow writes to a broker are waiting.
func (s *Snapshot) SlowFollowersOf(b admin.Probe) (followers []int32) {
	waiting := s.Symptoms(func(broker int32, y *activity.Symptom) bool {
		return broker == b.Broker.Broker && y.Phase == activity.Replication.String()
	})
	// A broker that is cut off believes that it still leads, and waits for followers that have moved on to its successor.
	isCutOff := b.Fenced || isolated(b.Status)
	if len(waiting) == 0 || isCutOff {
		return nil
	}
	counts := b.Status.Clients.SlowFollowers
	most := slices.Max(append(slices.Collect(maps.Values(counts)), 0))
	for _, follower := range slices.Sorted(maps.Keys(counts)) {
		// Every follower is behind for a moment after each write, so the count is compared with that of the others.
		if counts[follower] >= activity.HealthSeconds/4 && 2*counts[follower] > most {
			followers = append(followers, follower)
		}
	}
	return followers
}

// checkSlowRequests reports slow requests, with one finding for each broker and phase.
func (s *Snapshot) checkSlowRequests() (found []Finding) {
	for _, b := range s.brokersWithStatus() {
		id := b.Broker.Broker
		for phase := range activity.NumPhases {
			slow := s.Symptoms(func(broker int32, y *activity.Symptom) bool {
				return broker == id && y.Error == activity.Slow && y.Phase == phase.String() && !s.isOfStranger(y)
			})
			if phase == activity.Disk && len(b.Status.SickDirectories) > 0 {
				found = append(found, sickDisk(id, b.Status.SickDirectories, slow))
			} else if phase == activity.Disk {
				found = append(found, slowDisk(id, slow, stalledWriteMs(b.Status), s.SlowWrites[id])...)
			} else if len(slow) > 0 {
				found = append(found, slowRequests(id, phase, slow))
			}
		}
	}
	return found
}

// stalledRequest is the delay from which slow requests are critical: clients then begin to time out.
const stalledRequest = 10 * time.Second

// slowFinding returns a finding with the evidence of slow requests on one broker.
func slowFinding(check string, broker int32, slow []*Symptom) (f Finding, slowest time.Duration) {
	f = findingOf(check, slow)
	f.Severity, f.Nodes, f.subject = Warning, []int32{broker}, ""
	for _, y := range slow {
		took := time.Duration(y.SlowestMs) * time.Millisecond
		slowest = max(slowest, took)
		f.Evidence = append(f.Evidence, fmt.Sprintf("%s: %s requests%s spend up to %s %s, %s", y.who(), y.API,
			resources([]*Symptom{y}), humanize.Latency(took), activityIn(y.Phase), y.when()))
	}
	if slowest >= stalledRequest {
		f.Severity = Critical
	}
	return f, slowest
}

// slowDisk reports a broker whose requests wait for the disk, or whose replication has been writing for stalledMs.
// slowWrite is its entry in Snapshot.SlowWrites.
func slowDisk(broker int32, slow []*Symptom, stalledMs int64, slowWrite time.Duration) []Finding {
	if len(slow) == 0 && stalledMs == 0 && slowWrite == 0 {
		return nil
	}
	f, slowest := slowFinding(DiskSlow, broker, slow)
	f.Summary = fmt.Sprintf("broker %d is slow to write or read records: requests wait up to %s for its disk", broker,
		humanize.Latency(slowest))
	if len(slow) == 0 {
		f.Summary = fmt.Sprintf("a disk of broker %d is slow to write replicated records", broker)
	}
	if slowWrite > 0 && stalledMs == 0 {
		f.Evidence = slices.Insert(f.Evidence, 0, "during this check, one write of replicated records took at least "+
			humanize.Latency(slowWrite))
	}
	if stalledMs > 0 {
		f.Severity = Critical
		f.Summary = fmt.Sprintf("a disk of broker %d has stalled", broker)
		f.Evidence = slices.Insert(f.Evidence, 0, "a write of replicated records has not finished after "+age(stalledMs))
	}
	f.Advice = "check the latency and the limits of its volumes, and what else uses them; flush.messages, recompression " +
		"and reads from the remote store also count as disk time; stopping the broker moves its leaders away"
	f.Fix = "stele clients --by broker --phases"
	return []Finding{f}
}

func slowRequests(broker int32, phase activity.Phase, slow []*Symptom) Finding {
	f, slowest := slowFinding(RequestsSlow, broker, slow)
	f.subject, f.Fix = fmt.Sprintln(broker, phase, f.Severity), "stele clients --by api --phases"
	switch phase {
	case activity.Queue:
		f.Advice = "if few clients are affected, check their network; otherwise raise the broker's queued.max.request.bytes"
	case activity.Replication:
		f.Advice = "the slow replica is unknown; check the network and the disks of the other brokers and the controllers"
	default:
		f.Advice = "the cause is unknown; check the broker's CPU usage, and who sends the most requests"
	}
	f.Summary = fmt.Sprintf("requests to broker %d are slow: they spend up to %s %s", broker, humanize.Latency(slowest),
		activityIn(phase.String()))
	return f
}

// checkSlowFollowers names the broker for which slow writes are waiting.
func (s *Snapshot) checkSlowFollowers() []Finding {
	f := Finding{Check: ReplicationSlow, Severity: Warning}
	var leaders []int32
	involved, pairs := map[int32]int{}, 0
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		for _, follower := range s.SlowFollowersOf(b) {
			if s.failed(follower) {
				continue // it is not slow but gone, which has a finding of its own
			}
			leaders, pairs = distinct(leaders, []int32{id}), pairs+1
			involved[id]++
			involved[follower]++
			f.Nodes = distinct(f.Nodes, []int32{follower})
			f.Evidence = append(f.Evidence, fmt.Sprintf("writes to broker %d were waiting for broker %d in %d of the last "+
				"%d seconds", id, follower, b.Status.Clients.SlowFollowers[follower], activity.HealthSeconds))
		}
	}
	if pairs == 0 {
		return nil
	}
	f.Summary = fmt.Sprintf("replication from %s to %s is slow", admin.NameBrokers(leaders), admin.NameBrokers(f.Nodes))
	f.Advice = "check the network between these brokers, and the disks and CPUs of the followers"
	// A leader with a slow network finds all its followers slow. The broker that is in every pair is the cause.
	// With only two brokers involved, both are, and neither can be singled out.
	for id, n := range involved {
		if n == pairs && len(involved) > 2 {
			f.Nodes = []int32{id}
			f.Summary = fmt.Sprintf("replication with broker %d is slow, which delays writes with acks=all", id)
			f.Advice = fmt.Sprintf("check the network, the disks and the CPUs of broker %d", id)
			if s.hasPoorNetwork(id) {
				f.Summary = fmt.Sprintf("the network of broker %d is slow or loses packets, which delays writes with acks=all", id)
				f.Advice = fmt.Sprintf("check the network interface, the cable or switch, and the bandwidth limits of broker %d", id)
			}
		}
	}
	f.leaders, f.Evidence = leaders, append(s.networkNotes(), f.Evidence...)
	return []Finding{f}
}
