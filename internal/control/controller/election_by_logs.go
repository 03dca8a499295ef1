package controller

import (
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/metadata"
)

// This file elects a leader when no member of the ISR or the ELR can lead (KIP-966's unclean recovery). Brokers report
// the logs of leaderless partitions in their heartbeats. The reports are soft state: they are dropped when the broker
// is fenced or registers again, and a new active controller has them again after one round of heartbeats.

// uncleanRetry is the delay before an unclean election that waits for reports is tried again.
const uncleanRetry = time.Second

// ReportLogs stores the log reports of a heartbeat. Call it before Heartbeat, which runs the elections, and also with
// no reports: a broker that never calls it is known not to report. Reports with a stale broker epoch or leader epoch
// are ignored.
func (c *Controller) ReportLogs(id int32, epoch int64, reports []election.Report) {
	if b, ok := c.img.Broker(id); !ok || b.Epoch != epoch {
		return
	}
	k := c.contact(id)
	if k.logs == nil {
		// A map that is empty but not nil shows that this broker reports; see reportedLog.
		k.logs = map[kafka.TopicIDPartition]election.Report{}
	}
	stale := func(_ kafka.TopicIDPartition, r election.Report) bool {
		_, p := leaderless(c.img, r)
		return p == nil || !slices.Contains(p.Replicas, id)
	}
	// A broker with many reports sends them in several heartbeats. Scan the stored ones only once per round.
	if lastOfRound := len(reports) < election.MaxReports; lastOfRound {
		maps.DeleteFunc(k.logs, stale)
	}
	k.reported = nil
	for _, r := range reports {
		// The other states are the controller's own conclusions, which a broker must not claim.
		reportable := r.State >= election.HasLog && r.State <= election.Unreadable
		if reportable && !stale(r.Partition, r) {
			k.logs[r.Partition] = r
			k.reported = append(k.reported, r)
		}
	}
}

// leaderless returns the partition of a report, or nil unless it is still without a leader in the report's epoch.
func leaderless(img *metadata.Image, r election.Report) (*metadata.Topic, *metadata.Partition) {
	topic, ok := img.TopicByID(r.Partition.TopicID)
	if !ok {
		return nil, nil
	}
	p, ok := topic.Partition(r.Partition.Partition)
	// In a later epoch there has been a leader in between, so the log may have changed since the report.
	if !ok || p.Leader != metadata.NoLeader || p.LeaderEpoch != r.LeaderEpoch {
		return nil, nil
	}
	return topic, p
}

// electReported runs elections for the partitions of a broker's latest reports. It returns all replicas of those that
// remain leaderless.
func (o *op) electReported(k *contact) (waiting []election.Report) {
	for _, r := range k.reported {
		topic, p := leaderless(o.img, r)
		if p == nil {
			continue // this heartbeat has caused an election already, for example by unfencing the broker
		}
		b := o.change(topic, p)
		if rec := b.build(); rec != nil {
			o.add(rec)
			continue
		}
		// Tell the broker what the election is waiting for, so that it can show the operator.
		for _, l := range b.candidates() {
			waiting = append(waiting, election.Report{Partition: r.Partition, LeaderEpoch: r.LeaderEpoch, Log: l})
		}
	}
	k.reported = nil
	return waiting
}

// candidates returns what is known about each replica, in replica order.
func (b *partitionChange) candidates() []election.Log {
	logs := make([]election.Log, len(b.replicas))
	for i, id := range b.replicas {
		l := b.reportedLog(id)
		l.Broker = id
		l.Required = slices.Contains(b.p.ISR, id) || slices.Contains(b.targetELR, id) ||
			slices.Contains(b.targetLast, id)
		logs[i] = l
	}
	return logs
}

// reportedLog returns what the broker id has reported about its replica, or why there is no report.
func (b *partitionChange) reportedLog(id int32) election.Log {
	if _, registered := b.o.img.Broker(id); !registered {
		// An operator has unregistered the broker, so elections must not wait for it.
		return election.Log{State: election.NoLog}
	}
	k := b.o.c.contacts[id]
	if k == nil {
		// This controller has not heard from the broker.
		return election.Log{State: election.NotReported}
	}
	// A report from an earlier leader epoch describes a log that may have grown or been truncated since.
	if r, ok := k.logs[b.key()]; ok && r.LeaderEpoch == b.p.LeaderEpoch {
		return r.Log
	}
	if sentHeartbeat := k.offset >= 0; sentHeartbeat && k.logs == nil {
		// Its heartbeats have no reports, not even empty ones, so it is an Apache Kafka broker.
		return election.Log{State: election.CannotReport}
	}
	return election.Log{State: election.NotReported}
}

// chooseByLogs selects a leader when the ISR and the ELR have none. clean is false if the election may lose data.
func (b *partitionChange) chooseByLogs() (leader int32, clean bool) {
	// Replicas that can lead come first, so that they win ties.
	var live, others []election.Log
	for _, l := range b.candidates() {
		if b.mayLead(l.Broker) {
			live = append(live, l)
		} else {
			others = append(others, l)
		}
	}
	logs := slices.Concat(live, others)
	if b.elr && len(b.isr) == 0 {
		// With a member left in the ISR, that member is known to be complete, and a clean election must wait for it.
		choose := b.chooseLastKnown
		if b.p.Undeleting() {
			choose = b.chooseUndeleted
		}
		if leader, clean = choose(logs); leader != metadata.NoLeader {
			return leader, clean
		}
	}
	mayHaveRecords := func(l election.Log) bool { return l.State != election.NoLog }
	switch {
	case b.how < electUnclean:
	// Losing records is not allowed, so the partition stays offline.
	case b.how == electUnclean && slices.ContainsFunc(logs, b.reportsSoon):
		// A short wait may find a longer log. Try again soon, because the periodic task's own interval can be minutes.
		if next := b.o.now.Add(uncleanRetry); next.Before(b.o.c.schedules.unclean) {
			b.o.c.schedules.unclean = next
		}
	case len(live) > 0:
		// Losing records is allowed, and there is no reason to wait for more reports.
		return chooseUnclean(live), false
	case b.how == electRequested && !slices.ContainsFunc(logs, mayHaveRecords):
		// Every log is known to be gone, and an operator has asked for a leader anyway.
		for _, id := range b.replicas {
			if broker, ok := b.o.img.Broker(id); ok && broker.Active() {
				b.dirs[id] = kafka.DirUnassigned // the broker creates an empty log
				return id, false
			}
		}
	}
	return metadata.NoLeader, true
}

// chooseLastKnown selects the most complete replica once every required one has reported, or synced logs make that
// unnecessary. If all required replicas have lost their logs, an operator must decide, because an empty log directory
// may be a volume that failed to mount.
func (b *partitionChange) chooseLastKnown(logs []election.Log) (leader int32, clean bool) {
	if len(logs) == 1 && logs[0].Required && b.mayLead(logs[0].Broker) {
		// No other replica can have more. Kafka counts this as unclean, which on a single node would raise an alert
		// for every partition after every crash.
		return logs[0].Broker, !b.onlyOldCopies(logs)
	}
	required := map[election.State]bool{}
	// A required replica that can lead but not report is a candidate only if no eligible replica may still return.
	kafkaBroker := metadata.NoLeader
	for _, l := range logs {
		required[l.State] = required[l.State] || l.Required
		if l.Required && l.State == election.CannotReport && len(b.targetELR) == 0 && b.mayLead(l.Broker) {
			if slices.Index(b.targetLast, l.Broker) == 0 {
				return l.Broker, false // the last known leader, as in Kafka's own rule
			}
			kafkaBroker = l.Broker
		}
	}
	best, lost, _ := election.MostComplete(logs)
	damagedMayHaveMore := func(l election.Log) bool { return l.State == election.Unreadable && l.Awaited(best) }
	switch {
	case required[election.NotReported] && !b.provenBySyncs(best, logs):
		// That replica may be the only one that has kept all committed records.
		return metadata.NoLeader, true
	case required[election.CannotReport] && len(b.targetELR) > 0:
		// The logs cannot all be compared, but an eligible replica needs no comparison. Wait for it to return.
		return metadata.NoLeader, true
	case slices.ContainsFunc(logs, damagedMayHaveMore):
		// A required log that cannot be read now may have committed records that best lacks.
		return metadata.NoLeader, true
	case !required[election.HasLog]:
		// No required replica has shown a log. The result is NoLeader unless one may have a log that it cannot report.
		return kafkaBroker, false
	case !b.mayLead(best.Broker):
		// The most complete replica has reported, but is still fenced. Any other would truncate it.
		return metadata.NoLeader, true
	case slices.ContainsFunc(logs, func(l election.Log) bool { return b.mayYetReport(l, best, logs) }):
		// A replica that was out of sync may have records that all required ones lost in their crash.
		return metadata.NoLeader, true
	}
	// The partition is still recovering if its last election was unclean, or if a quorum recovery found no replica that
	// was in sync. Replicas with more records then have yet to truncate them.
	recovering := b.p.RecoveryState == metadata.Recovering
	provenComplete := !lost && !required[election.CannotReport] && !recovering && !b.onlyOldCopies(logs)
	return best.Broker, provenComplete
}

// mayYetReport reports whether an election of best should wait for a replica that is not required. All required ones
// have crashed, so it may have committed records that they lost. It is awaited while its broker is running, and for one
// session timeout after best has returned, because the nodes of a cluster never start at quite the same time. If best is
// known to lack committed records, the replica may have their last copy, and only an unclean election ends the wait.
func (b *partitionChange) mayYetReport(l, best election.Log, logs []election.Log) bool {
	c, now := b.o.c, b.o.now
	// If best registered with an earlier controller, the wait counts from this one's activation.
	returned := c.activated
	if k := c.contacts[best.Broker]; k != nil && k.registered.After(returned) {
		returned = k.registered
	}
	running := b.mayLead(l.Broker) || c.sessionValid(now, l.Broker) || c.startedRecently(now, l.Broker)
	expected := running || now.Sub(returned) < c.sessionTimeout()
	return l.State == election.NotReported && (expected || best.LacksCommitted(logs))
}

// startedRecently reports whether a broker has registered within the last session timeout.
func (c *Controller) startedRecently(now time.Time, id int32) bool {
	k := c.contacts[id]
	return k != nil && now.Sub(k.registered) < c.sessionTimeout()
}

// onlyOldCopies reports whether every required log was put back from an old copy of its disk, so that none shows what
// was committed. It is false for a tiered partition: its leader finds the missing records in the remote log, and an
// unclean election would allow it to replace them instead.
func (b *partitionChange) onlyOldCopies(logs []election.Log) bool {
	if topic, ok := b.o.img.TopicByID(b.topic); ok && b.o.img.Tiered(topic.Name) {
		return false
	}
	return !slices.ContainsFunc(logs, func(l election.Log) bool {
		k := b.o.c.contacts[l.Broker]
		rolledBack := k != nil && k.rolledBack
		return l.Required && l.State != election.NoLog && !rolledBack
	})
}

// reportsSoon reports whether unclean.leader.election.enable should wait for a replica. The wait is bounded by the
// session timeout, both for a broker that has stopped and for one that is starting.
func (b *partitionChange) reportsSoon(l election.Log) bool {
	if b.mayLead(l.Broker) {
		return l.State == election.NotReported
	}
	// A broker that has just registered is fenced until it has recovered its logs and caught up with the metadata.
	mayHaveLog := l.State == election.NotReported || l.State == election.HasLog
	return mayHaveLog && b.o.c.startedRecently(b.o.now, l.Broker)
}

// chooseUnclean selects among replicas that can lead. One without a report is preferred only if it was in sync and the
// best reported one was not, or if that one is empty.
func chooseUnclean(live []election.Log) int32 {
	best, _, found := election.MostComplete(live)
	for _, l := range live {
		if l.Required && l.Unknown() && !best.Required {
			// It was in sync, so its log is probably longer than that of a replica that was not.
			return l.Broker
		}
	}
	if unknown := slices.IndexFunc(live, election.Log.Unknown); unknown >= 0 && best.EndOffset == 0 {
		// The best reported log is empty or missing, so an unknown one cannot be worse.
		return live[unknown].Broker
	}
	if !found {
		return live[0].Broker // every live replica has reported that it has no log
	}
	return best.Broker
}

// departure records the ISRs from which the controller last removed a broker.
type departure struct {
	at time.Time
	// silence is how long another broker must have been out of contact by then to count as stopped too.
	silence    time.Duration
	partitions map[kafka.TopicIDPartition]bool
}

// stoppedWith returns the replicas that were removed from the ISR when its last member had already stopped. They have
// every committed record too. When all brokers stop at once, the controller still removes them one by one, and the ELR
// covers only the last min.insync.replicas of them.
func (b *partitionChange) stoppedWith(last int32) (ids []int32) {
	for _, id := range b.replicas {
		if d := b.o.c.departures[id]; d.partitions[b.key()] && b.o.c.stoppedBy(last, d.at, d.silence) {
			ids = append(ids, id)
		}
	}
	return ids
}

// stoppedBy reports whether a broker was out of contact at t and has been since. A leader that cannot reach the
// controller does not learn of a smaller ISR, so it commits nothing without the former members. A follower that is cut
// off only from the controller can acknowledge records until it is fenced. A former member then loses the comparison,
// unless all others have lost their logs.
func (c *Controller) stoppedBy(id int32, t time.Time, silence time.Duration) bool {
	k := c.contacts[id]
	if k == nil || k.offset < 0 {
		return true // it has sent no heartbeat since it registered, or since this controller became active
	}
	closedConnection := !k.lost.IsZero() && !k.lost.After(t)
	return closedConnection || t.Sub(k.last) >= silence
}
