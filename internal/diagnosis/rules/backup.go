package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The rules in this file concern the backup, and restores from it.

// backup returns the state of the backup, or nil if it is off or was not read.
func (s *Snapshot) backup() *backup.Backup {
	var status backup.TierStatus
	for _, id := range slices.Sorted(maps.Keys(s.Tier)) {
		if b := s.Tier[id].Broker; b != nil {
			status.Brokers = append(status.Brokers, backup.TierBroker{Broker: id, TierBroker: *b})
		}
		status.Partitions = append(status.Partitions, s.Tier[id].Partitions...)
	}
	return status.Backup()
}

// backupDelay is a reason why a backup is overdue.
type backupDelay struct{ cause, advice, fix string }

var (
	delayedByConflict = &backupDelay{
		"the store has another writer, other records or damaged objects",
		"nothing is uploaded until that is settled; check that no other cluster writes to the same store; this command names the " +
			"partitions",
		"stele backup status",
	}
	delayedByErrors = &backupDelay{
		"uploads fail", "this command shows the error; the backup catches up by itself once that is fixed",
		"stele backup status",
	}
	delayedByObstacle = &backupDelay{
		"no complete restore point can be taken",
		"get the brokers working again: a complete point needs the controller, a leader for every backed-up partition, and " +
			"brokers that respond to each other quickly; this command shows the incomplete points, which protect the other partitions",
		"stele backup list",
	}
	delayedByRateLimit = &backupDelay{
		"the uploads have reached their speed limit",
		"raise remote.log.manager.copy.max.bytes.per.second above the rate at which producers write to one broker, or lengthen the interval",
		"stele backup status",
	}
	delayedByFirstBackup = &backupDelay{
		"the first backup is still in progress",
		"it uploads all existing records; this command shows how much is left", "stele backup status",
	}
	delayedBySlowUploads = &backupDelay{
		"uploads are too slow",
		"check the store's latency and the bandwidth to it, or lengthen remote.log.backup.interval.ms",
		"stele backup status",
	}
)

// brokerDelay returns why all of a broker's uploads fail, or nil.
func brokerDelay(b *extension.TierBroker) *backupDelay {
	switch {
	case b != nil && b.Fenced:
		return delayedByConflict
	case b != nil && b.Error != "":
		return delayedByErrors
	}
	return nil
}

// partitionDelay returns why the backup of a partition in status is overdue.
func partitionDelay(status extension.TierStatus, p extension.TierPartition) *backupDelay {
	switch {
	case explained(status, p):
		return delayedByConflict
	case p.Error != "":
		return delayedByErrors
	case brokerDelay(status.Broker) != nil:
		// The partition's own request has not timed out yet, or waits behind those of others.
		return brokerDelay(status.Broker)
	case p.RateLimited:
		return delayedByRateLimit
	case p.RecoveryPoint < 0:
		return delayedByFirstBackup
	}
	return delayedBySlowUploads
}

// checkBackup reports a backup that is further behind than its interval, with one finding for each cause.
func (s *Snapshot) checkBackup() (found []Finding) {
	backup := s.backup()
	if backup == nil || !backup.Overdue {
		return nil
	}
	findingFor := func(delay *backupDelay, broker int32) *Finding {
		at := slices.IndexFunc(found, func(f Finding) bool { return f.backupDelay == delay })
		if at < 0 {
			at = len(found)
			found = append(found,
				Finding{Check: BackupOverdue, Severity: Warning, Advice: delay.advice, Fix: delay.fix, backupDelay: delay})
		}
		found[at].Nodes = distinct(found[at].Nodes, []int32{broker})
		return &found[at]
	}
	brokers := slices.Sorted(maps.Keys(s.Tier))
	for _, id := range brokers {
		status := s.Tier[id]
		for _, p := range status.Partitions {
			if p.Overdue {
				f := findingFor(partitionDelay(status, p), id)
				f.Partitions = append(f.Partitions, partitionID(p.Topic, p.Partition))
			}
		}
		if delay := brokerDelay(status.Broker); delay != nil {
			findingFor(delay, id)
		}
	}
	// If no upload is to blame, the finding concerns the broker that takes the points.
	if len(found) == 0 && backup.Obstacle != "" {
		findingFor(delayedByObstacle, brokers[0])
	} else if len(found) == 0 {
		findingFor(delayedBySlowUploads, brokers[0])
	}
	for i := range found {
		f := &found[i]
		slices.SortFunc(f.Partitions, kafka.TopicPartition.Compare)
		f.Summary = "the backup is overdue, because " + f.backupDelay.cause
		f.Evidence = append([]string{backup.Describe(s.Now)}, byTopic(f.Partitions)...)
		if f.backupDelay == delayedByObstacle {
			f.Evidence = append(f.Evidence, backup.Obstacle)
		}
	}
	return found
}

// adviseOnCutOffBroker says how to complete the backup without the only broker of f, whose requests to the store fail.
func (s *Snapshot) adviseOnCutOffBroker(f *Finding) {
	id := f.Nodes[0]
	broker := s.broker(id)
	if s.backup() == nil || len(s.Tier) < 2 || broker == nil {
		return
	}
	// If the store is down for all brokers, often only the broker that takes the points notices. So the silence of the others
	// proves nothing. But a broker that has an obstacle and no error stores incomplete points.
	worksForOthers := false
	for other, status := range s.Tier {
		worksForOthers = worksForOthers || (other != id && status.Broker != nil && status.Broker.Obstacle != "")
	}
	maintenance := fmt.Sprint("stele broker maintenance ", id)
	repair := fmt.Sprintf("repair broker %d's credentials for the store or its network, and run `stele broker resume %[1]d`", id)
	switch {
	case broker.Mode == extension.Maintenance:
		f.Advice = repair + "; until then the other brokers back up the partitions that they have taken over"
	case worksForOthers:
		f.Summary = fmt.Sprintf("broker %d alone cannot use the remote store, so the backup lacks the partitions that it leads", id)
		f.Advice, f.Fix = "this command lets the other brokers lead and back up these partitions; then "+repair, maintenance
	default:
		f.Advice += fmt.Sprintf("; if only broker %d is affected, `%s` lets the other brokers back up its partitions", id, maintenance)
	}
}

// delaysBackup returns a rule that holds if a backup is overdue for the given reason, and the cause is connected to it.
func delaysBackup(delay *backupDelay, connected func(cause, effect *Finding) bool) func(cause, effect *Finding) bool {
	return func(cause, effect *Finding) bool { return effect.backupDelay == delay && connected(cause, effect) }
}

// stopsUploads holds for trouble in the store on a broker of the effect. A second writer that was kept out is none.
func stopsUploads(cause, effect *Finding) bool {
	return cause.Severity == Critical && sharesNode(cause, effect)
}

// checkStoreSettings reports brokers that use different stores, or do not all have the same backup interval.
func (s *Snapshot) checkStoreSettings() []Finding {
	stores, intervals := map[string]bool{}, map[int64]bool{}
	f := Finding{
		Check: StoreMismatch, Severity: Warning,
		Advice: "give all brokers the same remote.log.storage.* settings, and set the interval for all of them with " +
			"`stele config set --all-brokers remote.log.backup.interval.ms=5m`; until then a restore may lack the " +
			"partitions that some of them lead",
	}
	brokersWith := map[string][]int32{}
	for _, id := range slices.Sorted(maps.Keys(s.Tier)) {
		b := s.Tier[id].Broker
		if b == nil {
			continue
		}
		if b.Enabled {
			stores[strings.TrimRight(b.URL, "/")] = true
		}
		intervals[b.BackupIntervalMs] = true
		brokersWith[describeStore(b)] = append(brokersWith[describeStore(b)], id)
		f.Nodes = append(f.Nodes, id)
	}
	switch {
	case len(stores) > 1:
		f.Summary = "the brokers use different remote stores"
	case len(intervals) > 1 && intervals[0]:
		f.Summary = "backup is off on some brokers"
	case len(intervals) > 1:
		f.Summary = "the brokers have different backup intervals"
	default:
		return nil
	}
	for settings, brokers := range brokersWith {
		f.Evidence = append(f.Evidence, admin.NameBrokers(brokers)+": "+settings)
	}
	slices.Sort(f.Evidence)
	return []Finding{f}
}

func describeStore(b *extension.TierBroker) string {
	switch {
	case !b.Enabled:
		return "no store"
	case b.ReadOnly:
		return b.URL + ", with remote.log.storage.read.only=true"
	case b.BackupIntervalMs == 0:
		return b.URL + ", without backup"
	}
	return b.URL + ", with a backup interval of " + humanize.Duration(time.Duration(b.BackupIntervalMs)*time.Millisecond)
}

// checkRestore reports topics whose restore from a backup is running, stuck, or was never finished.
func (s *Snapshot) checkRestore() []Finding {
	f := Finding{Check: RestoreUnfinished, Severity: Warning, Fix: "stele backup status"}
	var downloading, waiting, stuck []kafka.TopicPartition
	var firstError string
	for _, id := range slices.Sorted(maps.Keys(s.Tier)) {
		for _, p := range s.Tier[id].Partitions {
			if p.RestoredFrom == kafka.ZeroUUID {
				continue
			}
			at := partitionID(p.Topic, p.Partition)
			f.concerns(id, at)
			if p.Downloading {
				downloading = append(downloading, at)
			}
			if p.Waits {
				waiting = append(waiting, at)
			}
			if p.Downloading && p.Error != "" {
				stuck = append(stuck, at)
				firstError = cmp.Or(firstError, fmt.Sprintf("%s on broker %d: %s", at, id, p.Error))
			}
		}
	}
	listed := f.Partitions
	switch {
	case len(stuck) > 0:
		f.Severity, f.Evidence, listed = Critical, []string{firstError}, stuck
		f.Summary = "a restore is stuck: " + humanize.Plural(len(stuck), "partition") + " cannot be downloaded from the backup"
		f.Advice = "the brokers keep trying; remove the cause that is named above, then run the same " +
			"`stele backup restore` command again"
	case len(waiting) > 0:
		listed = waiting
		f.Summary = "a restore is not finished: " + count(len(waiting), "partition", "rejects", "reject") +
			" requests until `stele backup restore` has replaced all its topics"
		f.Advice = "unless that command is still running, run the same command again"
	case len(downloading) > 0:
		listed = downloading
		f.Summary = "a restore is in progress: " + count(len(downloading), "partition", "rejects", "reject") +
			" requests until the backup is downloaded"
		f.Advice = "wait for `stele backup restore`, or run it again if it has ended; " +
			"remote.log.manager.fetch.max.bytes.per.second limits the downloads"
	case len(listed) > 0:
		f.Summary = "the restore of " + humanize.Plural(len(listed), "partition") + " is downloaded, but not finished"
		f.Advice = "unless `stele backup restore` is still running, run the same command again; until then committed " +
			"offsets may be missing, and a new leader may need the store"
	default:
		return nil
	}
	slices.SortFunc(listed, kafka.TopicPartition.Compare)
	f.Evidence = append(f.Evidence, byTopic(listed)...)
	return []Finding{f}
}

// waitsForDownload holds for requests that fail because their topic is being restored.
func waitsForDownload(cause, effect *Finding) bool {
	return allSymptoms(effect, func(y *Symptom) bool {
		return isUnavailable(y) && slices.ContainsFunc(cause.Partitions, func(p kafka.TopicPartition) bool { return p.Topic == y.Topic })
	})
}

// coversPartitions holds if all partitions of the effect are among those of the cause, which are sorted.
func coversPartitions(cause, effect *Finding) bool {
	return len(effect.Partitions) > 0 && !slices.ContainsFunc(effect.Partitions, func(p kafka.TopicPartition) bool {
		_, covered := slices.BinarySearchFunc(cause.Partitions, p, kafka.TopicPartition.Compare)
		return !covered
	})
}

// storedTopics reports whether any of the partitions that the brokers have reported and selected accepts is tiered, and
// whether any is only backed up.
func (s *Snapshot) storedTopics(selected func(topic string) bool) (tiered, onlyBackedUp bool) {
	for _, status := range s.Tier {
		for _, p := range status.Partitions {
			if selected(p.Topic) {
				tiered = tiered || p.Tiered
				onlyBackedUp = onlyBackedUp || (p.BackedUp && !p.Tiered)
			}
		}
	}
	return tiered, onlyBackedUp
}

func anyTopic(string) bool { return true }

// conflictAdvice says what a conflict in the selected topics costs, and how to end it.
func (s *Snapshot) conflictAdvice(selected func(topic string) bool) (advice string) {
	tiered, onlyBackedUp := s.storedTopics(selected)
	advice = "both histories are kept, and nothing is uploaded, until you decide which stays; "
	if tiered {
		advice = "both histories are kept, and the disks fill, until you decide which stays; "
	}
	if onlyBackedUp {
		advice += "for a topic that is only backed up, first save the store's records with " +
			"`stele backup restore TOPIC --as NEW-TOPIC`; "
	}
	return advice + "this command shows the choice"
}
