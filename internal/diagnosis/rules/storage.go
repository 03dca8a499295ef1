package rules

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// Values of extension.DiskSpace.Level.
const (
	levelSoft    = "soft limit"
	levelReserve = "reserve"
)

// level returns the disk space level that the broker reports, or "".
func level(dir brokers.LogDir) string {
	if dir.DiskSpace == nil {
		return ""
	}
	return dir.DiskSpace.Level
}

func isFull(dir brokers.LogDir) bool { return level(dir) == levelReserve }

func (s *Snapshot) checkDisks() (found []Finding) {
	for _, b := range s.Brokers {
		id := b.Broker.Broker
		for _, dir := range s.Dirs[id] {
			if f, ok := s.checkDisk(dir, b.Status == nil); ok {
				found = append(found, f)
			}
		}
		if b.Status != nil && b.Status.DamagedSegments > 0 {
			found = append(found, s.checkDamagedSegments(id, b.Status))
		}
	}
	return found
}

// checkDisk checks one log directory. byUsage is for brokers without disk space levels, which fail when a disk is full.
func (s *Snapshot) checkDisk(dir brokers.LogDir, byUsage bool) (f Finding, ok bool) {
	where, space := fmt.Sprintf("%s on broker %d", dir.Dir, dir.Broker), dir.DiskSpace
	f = Finding{
		Check: DiskFull, Severity: Warning, Nodes: []int32{dir.Broker},
		Advice: "enlarge the volume, shorten the retention of the largest topics, or move replicas to other brokers; " +
			"this command lists their sizes",
		Fix: "stele cluster log-dirs --replicas",
	}
	if len(s.Brokers) == 1 {
		f.Advice = "enlarge the volume, or shorten the retention of the largest topics; this command lists their sizes"
	}
	used := dir.Total - dir.Usable - dir.Discarded()
	isMostlyLogs := dir.Total > 0 && dir.Usable >= 0 && 2*dir.Size >= used
	// A new broker fills quickly, but only until it has its share. The balancer has checked that this fits.
	isForecastOfMoves := s.hasMovedLately() && float64(used) < nearlyFull*float64(dir.Total)
	switch {
	case dir.State == "offline":
		return Finding{
			Check: DiskOffline, Severity: Critical, Nodes: f.Nodes,
			Summary: "the log directory " + where + " is offline, so that broker cannot use the records in it",
			Advice:  "this command shows the error; repair the disk, its mount or its permissions, and restart the broker",
			Fix:     fmt.Sprintf("stele events --kind disk --node %d", dir.Broker),
		}, true
	case level(dir) == levelReserve:
		f.Severity, f.Summary = Critical, "the disk of "+where+" is full: its replicas accept no more records"
	case level(dir) == levelSoft:
		f.Summary = "the disk of " + where + " is nearly full: producers are throttled"
	case byUsage && dir.Total > 0 && dir.Usable >= 0 && dir.Usable < dir.Total/20:
		f.Summary = "the disk of " + where + " is nearly full"
	case dir.IsExpectedToFill() && !isForecastOfMoves:
		f.Check, f.Summary = DiskFilling, "the disk of "+where+" has been filling up"
		if space.SecondsLeft != nil {
			f.Summary = fmt.Sprintf("the disk of %s will be full in about %s if it keeps filling at the recent rate", where,
				humanize.Duration(time.Duration(*space.SecondsLeft)*time.Second))
		}
	case isMostlyLogs && float64(used) >= nearlyFull*float64(dir.Total):
		// A broker needs minutes of steady growth for a forecast, which a burst or a restart denies it.
		f.Check, f.Summary = DiskFilling, fmt.Sprintf("the disk of %s is %d%% full", where, 100*used/dir.Total)
	default:
		return f, false
	}
	f.Evidence = []string{fmt.Sprintf("%s of %s are free; the logs in this directory take %s",
		humanize.Bytes(dir.Usable),
		humanize.Bytes(dir.Total), humanize.Bytes(dir.Size))}
	if discarded := brokers.DescribeDiscarded(dir); discarded != "" {
		f.Evidence = append(f.Evidence, discarded)
		f.Advice = "if the space of the discarded records will not suffice, " + f.Advice
	}
	foreign := 10*dir.Size < used
	if space != nil {
		f.Evidence = append(f.Evidence, fmt.Sprintf("writes are slowed below %s of free space (log.dir.soft.limit.bytes), and stopped "+
			"below %s (log.dir.reserve.bytes)",
			humanize.Bytes(space.SoftLimit), humanize.Bytes(space.Reserve)))
		for _, g := range space.Growing {
			f.Evidence = append(f.Evidence, fmt.Sprintf("%s has grown by %s/s over the last minutes", g.Topic, humanize.Bytes(g.BytesPerSec)))
		}
		if space.OtherBytesPerSec > 0 {
			f.Evidence = append(f.Evidence,
				fmt.Sprintf("other files on the volume have grown by %s/s over the last minutes", humanize.Bytes(space.OtherBytesPerSec)))
		}
		if dir.IsExpectedToFill() {
			foreign = 2*space.OtherBytesPerSec > space.BytesPerSec
		}
	}
	if foreign {
		f.Advice, f.Fix = "the logs in this directory are not the main cause: remove other files from the volume, "+
			"enlarge it, or lower the limits if they are too high for it", ""
	} else {
		f.Evidence = append(f.Evidence, s.largest(dir)...)
		if advice := s.activeSegmentAdvice(dir); advice != "" {
			f.Advice = advice
		}
	}
	return f, true
}

// activeSegmentAdvice says how to free space if each partition of the directory's largest topic fits in one segment, and
// otherwise returns "". Its commands delete records, so they are not offered as the fix.
func (s *Snapshot) activeSegmentAdvice(dir brokers.LogDir) string {
	topics, sizes := topicsBySize(dir)
	if len(topics) == 0 || !s.deletes(topics[0]) || strings.HasPrefix(topics[0], "__") {
		return ""
	}
	topic, partitions := topics[0], int64(0)
	if s.setting(topic, "retention.ms") == 1 {
		return "" // the operator has run the first command, and the former retention.ms is no longer known
	}
	for _, r := range dir.Replicas {
		if r.Topic != topic {
			continue
		}
		if r.Size > s.setting(topic, "segment.bytes") {
			return ""
		}
		partitions++
	}
	// A partition takes up to retention.bytes plus one segment, so the topic will stay at about half of its present size.
	const minSegmentBytes = 1 << 20
	quarter := max(sizes[topic]/partitions/4, minSegmentBytes)
	set := "stele config set --topic=" + humanize.ShellQuote(topic)
	return fmt.Sprintf("enlarge the volume to keep all records; a lower retention.bytes may free nothing, because only whole "+
		"segments are deleted, and each partition of %[1]s fits in one; if you can do without ALL records of %[1]s, "+
		"`%[2]s %[3]s retention.ms=1ms` deletes them, and also new ones; as soon as the space is free, run "+
		"`%[2]s %[4]s %[5]s`, which keeps the topic small; this command lists the sizes of all topics",
		topic, set, roundedSetting("segment.bytes", quarter), roundedSetting("retention.bytes", quarter),
		config.ReadableSetting("retention.ms", s.setting(topic, "retention.ms")))
}

// topicsBySize returns the topics in the directories, largest first, and their sizes in bytes.
func topicsBySize(dirs ...brokers.LogDir) (topics []string, sizes map[string]int64) {
	sizes = map[string]int64{}
	for _, dir := range dirs {
		for _, r := range dir.Replicas {
			sizes[r.Topic] += r.Size
		}
	}
	topics = slices.SortedFunc(maps.Keys(sizes), func(a, b string) int {
		return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b))
	})
	return topics, sizes
}

// largest describes the three largest topics in the directories.
func (s *Snapshot) largest(dirs ...brokers.LogDir) (lines []string) {
	topics, sizes := topicsBySize(dirs...)
	for _, topic := range topics[:min(len(topics), 3)] {
		line := fmt.Sprintf("%s takes %s", topic, humanize.Bytes(sizes[topic]))
		if s.deletes(topic) && s.Configs[topic]["retention.ms"] == "-1" && s.Configs[topic]["retention.bytes"] == "-1" {
			line += ", and keeps its records for ever: retention.ms and retention.bytes are -1"
		}
		lines = append(lines, line)
	}
	return lines
}

// Uploads that do not fail are behind when more than uploadSegments of a partition wait, the oldest for uploadDelay.
const (
	uploadSegments = 2
	uploadDelay    = 15 * time.Minute
)

// uploadsAreBehind is false for a partition that is only backed up, whose segments may wait for a whole interval.
func (s *Snapshot) uploadsAreBehind(p extension.TierPartition) bool {
	return p.Tiered && p.LagSegments > uploadSegments && p.OldestPending >= 0 &&
		s.Now.Sub(time.UnixMilli(p.OldestPending)).Abs() > uploadDelay
}

func (s *Snapshot) uploadAdvice() string {
	const check = "check the remote store, the brokers' permissions for it and the bandwidth to it"
	switch tiered, onlyBackedUp := s.storedTopics(anyTopic); {
	case tiered:
		return check + "; the local segments of tiered topics are kept until they are uploaded"
	case onlyBackedUp:
		return check + "; producers and consumers are not affected, but the backup falls behind"
	}
	return check
}

func (s *Snapshot) checkUploads() []Finding {
	f := Finding{Check: UploadLag, Severity: Warning, Fix: "stele backup status", Advice: s.uploadAdvice()}
	var pending int64
	failing := false
	for _, id := range slices.Sorted(maps.Keys(s.Tier)) {
		status, problem, before := s.Tier[id], "", len(f.Partitions)
		if status.Broker != nil && !status.Broker.Fenced {
			problem = status.Broker.Error
		}
		for _, p := range status.Partitions {
			// The error of a download belongs to checkRestore.
			if (p.Error != "" || s.uploadsAreBehind(p)) && !explained(status, p) && !p.Downloading {
				f.Partitions = append(f.Partitions, partitionID(p.Topic, p.Partition))
				pending, problem = pending+max(0, p.LagBytes), cmp.Or(problem, p.Error)
			}
		}
		if problem != "" {
			failing, f.Evidence = true, append(f.Evidence, fmt.Sprintf("broker %d: %s", id, problem))
		}
		if problem != "" || len(f.Partitions) > before {
			f.Nodes = append(f.Nodes, id)
		}
	}
	f.Summary = "uploads to the remote store are behind"
	if failing {
		f.Summary = "requests to the remote store fail"
	}
	if partitions := humanize.Plural(len(f.Partitions), "partition"); pending > 0 {
		f.Summary += fmt.Sprintf(": %s of %s are not uploaded", humanize.Bytes(pending), partitions)
	} else if f.Partitions != nil {
		// Only closed segments are counted, but a backup also lacks the records of active ones.
		f.Summary += " for " + partitions
	}
	slices.SortFunc(f.Partitions, kafka.TopicPartition.Compare)
	f.Evidence = append(f.Evidence, byTopic(f.Partitions)...)
	if failing && len(f.Nodes) == 1 {
		s.adviseOnCutOffBroker(&f)
	}
	return f.ifAnyNode()
}
