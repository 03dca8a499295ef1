package rules

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// The rules in this file concern the links to other clusters. Each makes at most one finding for a link.

const (
	// mirrorSilence is how long a partition may be out of contact with its source. A leader change on either side takes less.
	mirrorSilence = 10 * time.Second
	// mirrorLag is the lag above which a failover would lose more than an operator expects.
	mirrorLag = time.Minute
)

// mirrorLink is a link with its topics.
type mirrorLink struct {
	extension.MirrorLinkStatus
	topics []mirror.MirroredTopic
}

func (s *Snapshot) mirrorLinks() (links []mirrorLink) {
	for _, status := range s.Mirrors.Links {
		link := mirrorLink{MirrorLinkStatus: status}
		for _, t := range s.Mirrors.Topics {
			if t.Link == status.Name && t.SourceClusterID == status.SourceClusterID {
				link.topics = append(link.topics, t)
			}
		}
		links = append(links, link)
	}
	return links
}

// isMirror reports whether a topic is mirrored and not promoted.
func (s *Snapshot) isMirror(topic string) bool {
	return slices.ContainsFunc(s.Mirrors.Topics, func(t mirror.MirroredTopic) bool {
		return t.Topic == topic && t.Promotion == nil
	})
}

func (s *Snapshot) checkMirrors() (found []Finding) {
	for _, h := range s.Mirrors.Handovers {
		if s.isUnfinished(h) {
			found = append(found, s.stoppedWrites(h))
		}
	}
	for _, link := range s.mirrorLinks() {
		all := []Finding{
			link.failed(), link.stalled(s.Now), link.lagging(), link.skipping(), link.missing(), link.impairedPoint(),
			link.unfinishedPromotion(), link.emptiedSource(),
		}
		for _, f := range all {
			if len(f.Evidence) > 0 {
				f.Fix, f.subject = "stele mirror status "+operand(link.Name), link.Name
				found = append(found, f)
			}
		}
	}
	return found
}

// isUnfinished reports whether a handover needs a command, as opposed to the lasting handover of a standby.
func (s *Snapshot) isUnfinished(h extension.HandoverStatus) bool {
	return len(h.Topics) > 0 || s.Mirrors.UnfinishedReturn(h) != ""
}

func (s *Snapshot) stoppedWrites(h extension.HandoverStatus) Finding {
	state, advice := s.Mirrors.DescribeHandover(h)
	f := Finding{
		Check: MirrorWritesStopped, Severity: Warning, Summary: "this cluster " + state, Advice: advice, Evidence: h.Topics,
		Fix: "stele mirror status", subject: h.Link,
	}
	if h.Closed {
		f.Severity = Critical // the applications may have no cluster at all
	}
	return f
}

func (l mirrorLink) failed() Finding {
	f := Finding{
		Check: MirrorFailed, Severity: Critical,
		Advice: fmt.Sprintf("the mirrored records are kept, and nothing more is copied; if this cluster has the right records, "+
			"promote the topic with --force --keep-all; if the source has them, run `stele mirror follow %s`", operand(l.Name)),
	}
	for _, t := range l.topics {
		if t.Failure != nil && !t.Kept() {
			f.Evidence = append(f.Evidence, fmt.Sprintf("%s (%s): %s", t.Topic, t.Failure.Cause, t.Failure.Detail))
		}
	}
	f.Summary = fmt.Sprintf("the link %s has stopped mirroring %s", l.Name, humanize.Plural(len(f.Evidence), "topic"))
	return f
}

// emptiedSource reports a source that responds without most of its topics. One deleted topic of many is no fault.
func (l mirrorLink) emptiedSource() Finding {
	gone := 0
	for _, t := range l.topics {
		if t.Failure.SourceIsGone() {
			gone++
		}
	}
	f := Finding{
		Check: MirrorSourceEmptied, Severity: Critical,
		Advice: fmt.Sprintf("if the source was rebuilt, move the applications here with `stele mirror promote %s --force`, and then "+
			"run `stele mirror follow NAME --source ADDRESS` at the source; if the topics were deleted on purpose, delete them here too", operand(l.Name)),
	}
	if l.Sync != nil && l.Sync.PromotedAndGone > 0 {
		gone += l.Sync.PromotedAndGone
		f.Severity = Warning
		f.Advice = "to copy the topics back, run `stele mirror follow NAME --source ADDRESS` at the source, with the address of this " +
			"cluster; if you no longer need the source, delete this link"
	}
	f.Summary = fmt.Sprintf("the source of the link %s has lost its topics, so their records are only in this cluster", l.Name)
	if 2*gone > len(l.topics) {
		f.Evidence = []string{fmt.Sprintf("the link copies %s, and the source no longer has %d", humanize.Plural(len(l.topics), "topic"), gone)}
	}
	return f
}

func (l mirrorLink) stalled(now time.Time) Finding {
	f := Finding{
		Check: MirrorStalled, Severity: Warning,
		Summary: fmt.Sprintf("the link %s cannot copy from its source, so its lag is unknown", l.Name),
		Advice: "fix the cause named above, after which the link continues by itself; if the source is lost, promote the link with " +
			"--force (`stele mirror promote`), so that applications can write to this cluster",
	}
	if l.Standby {
		// A primary that is entirely down sends nothing, so this may be the only message about a lost site.
		f.Severity = Critical
		f.Summary = fmt.Sprintf("this standby cannot copy from its primary (link %s), which may be down", l.Name)
		f.Advice = fmt.Sprintf("if your applications work, fix the cause named above, after which the link continues by itself; if the "+
			"primary is lost, fail over with `stele mirror promote %s --force`; send these commands to the standby, with its "+
			"admin.properties in --command-config", operand(l.Name))
	}
	isSilent := func(contactMs int64) bool { return contactMs < 0 || now.Sub(time.UnixMilli(contactMs)) > mirrorSilence }
	// The source of a promoted link may be gone for good.
	if sync := l.Sync; sync != nil && sync.Error != "" && isSilent(sync.LastContact) && l.State == extension.MirrorFollowing {
		f.Evidence = append(f.Evidence, sync.Error)
	}
	for _, t := range l.topics {
		// A paused topic counts too: without a lag, nothing else would say that it falls behind.
		needsSource := t.Failure == nil && t.Promotion == nil
		for _, p := range t.Leaders {
			// A partition whose leader does not respond has a finding of its own.
			leaderResponded := p.StateEpoch >= 0
			if !needsSource || !leaderResponded || p.Error == "" || !isSilent(p.SourceSeen) {
				continue
			}
			f.Partitions = append(f.Partitions, partitionID(t.Topic, p.Partition))
			if !slices.Contains(f.Evidence, p.Error) {
				f.Evidence = append(f.Evidence, p.Error)
			}
		}
	}
	return f
}

func (l mirrorLink) lagging() Finding {
	f := Finding{
		Check: MirrorLagging, Severity: Warning,
		Advice: "check the bandwidth to the source, and its quota for the link; a first copy needs no action",
	}
	if l.BytesPerSecond > 0 {
		f.Advice = fmt.Sprintf("the link is throttled to %s/s; raise that with stele mirror update --throttle RATE if the "+
			"source gets more", humanize.Bytes(l.BytesPerSecond))
	}
	var records, longestMs int64
	for _, t := range l.topics {
		if t.LagMs <= mirrorLag.Milliseconds() {
			continue
		}
		records, longestMs = records+t.LagRecords, max(longestMs, t.LagMs)
		f.Evidence = append(f.Evidence,
			fmt.Sprintf("%s is %s and %s behind", t.Topic, t.State, describeLag(t.LagRecords, t.LagMs)))
		if t.State == extension.MirrorPaused {
			f.Advice = "resume the paused topics before the source's retention deletes records that they lack"
		}
	}
	f.Summary = fmt.Sprintf("the link %s is %s behind its source, which a failover would lose",
		l.Name, describeLag(records, longestMs))
	return f
}

func describeLag(records, ms int64) string {
	return fmt.Sprintf("%s (%s)", humanize.Plural(int(records), "record"), humanize.Millis(ms))
}

func (l mirrorLink) skipping() Finding {
	f := Finding{
		Check: MirrorIncomplete, Severity: Warning,
		Summary: fmt.Sprintf("the link %s does not copy everything that it selects", l.Name),
		Advice: "what is listed above would be missing here after a failover: do what its line says; if it need not be copied, " +
			"change the link's patterns with stele mirror update --topics or --groups",
	}
	if l.Sync != nil {
		for _, problem := range l.Sync.Problems {
			f.Evidence = append(f.Evidence, strings.TrimSpace(problem.Kind+" "+problem.Name)+": "+problem.Detail)
		}
	}
	return f
}

func (l mirrorLink) missing() Finding {
	f := Finding{
		Check: MirrorRecordsMissing, Severity: Warning,
		Summary: fmt.Sprintf("records of the source of the link %s were not mirrored", l.Name),
		Advice: "after a failover, run `stele mirror follow` at the source, where `stele redrive --discarded` then gets the records; " +
			"otherwise read what the source still has, produce it again if it is needed, and delete the link or acknowledge this",
	}
	// The source's own finding records-discarded then lasts for as long as the records can be saved.
	sourceHasDiscarded := l.Sync != nil && l.Sync.SourceFollows
	for _, t := range l.topics {
		for _, r := range t.Missed {
			f.Evidence = append(f.Evidence, fmt.Sprintf("%s-%d: the source deleted offsets %d to %d before they were copied",
				t.Topic, r.Partition, r.From, r.To-1))
		}
		if t.Promotion == nil || sourceHasDiscarded {
			continue
		}
		for _, p := range t.Promotion.Partitions {
			// Until the source returns, nothing is known to be missing.
			if lost := t.Partition(p.Partition).Unmirrored(); lost != "" && p.SourceEnd >= 0 {
				f.Evidence = append(f.Evidence, fmt.Sprintf("%s-%d is promoted, and %s", t.Topic, p.Partition, lost))
			}
		}
	}
	return f
}

// mirrorNotes gives the lag of each link that still mirrors a topic.
func (s *Snapshot) mirrorNotes() (notes []string) {
	for _, h := range s.Mirrors.Handovers {
		if state, _ := s.Mirrors.DescribeHandover(h); !s.isUnfinished(h) {
			notes = append(notes, "this cluster "+state)
		}
	}
	for _, link := range s.mirrorLinks() {
		var kept []string
		for _, t := range link.topics {
			if t.Kept() {
				kept = append(kept, t.Topic)
			}
		}
		if len(kept) > 0 {
			notes = append(notes, fmt.Sprintf("the source of the link %s has deleted %s; the read-only copies stay until "+
				"you delete them: keep them if you need the records, or run `stele topic delete`",
				link.Name, humanize.FirstNames(kept, ", ", 3)))
		}
		mirrored := slices.DeleteFunc(link.topics, func(t mirror.MirroredTopic) bool { return t.Promotion != nil || t.Kept() })
		isUnknown := func(t mirror.MirroredTopic) bool { return t.LagRecords < 0 }
		if len(mirrored) == 0 {
			continue
		}
		notes = append(notes, link.pointNotes()...)
		if slices.ContainsFunc(mirrored, isUnknown) {
			notes = append(notes, fmt.Sprintf("the lag of the link %s is unknown at present; if that lasts, "+
				"`stele mirror status` shows why", link.Name))
			continue
		}
		var records, longestMs int64
		for _, t := range mirrored {
			records, longestMs = records+t.LagRecords, max(longestMs, t.LagMs)
		}
		notes = append(notes, fmt.Sprintf("the link %s mirrors %s, and is %s behind its source; a small lag is "+
			"normal, and needs no action", link.Name,
			humanize.Plural(len(mirrored), "topic"), describeLag(records, longestMs)))
	}
	return notes
}
