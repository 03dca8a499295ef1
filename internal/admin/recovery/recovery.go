// Package recovery finds out what a cluster has lost, and which of its disks, its bucket and its standby can bring that back. It only
// reads. The commands that it offers show a preview and ask before they discard anything.
//
// Start reading at [Find].
package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/mirror"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
)

// Places has what Find looks at. A field is nil if there is no such place, or if it does not respond.
type Places struct {
	Cluster, Standby *kgo.Client
	Bucket           *tier.Bucket
}

// Report is the result of Find.
type Report struct {
	Losses []Loss `json:"losses"`
	// Missing has the queries that have failed, so that a loss or a way may be left out.
	Missing []error `json:"-"`
}

// Loss is something that the cluster lacks.
type Loss struct {
	// Summary is a sentence without a capital or a full stop.
	Summary string `json:"summary"`
	// Ways has the way that loses least first. It is empty if no place has what is lost.
	Ways []Way `json:"ways"`
}

// A Source is the place from which a Way takes records.
type Source string

// The sources.
const (
	Disks   Source = "disks"
	Backup  Source = "backup"
	Standby Source = "standby"
)

// Way is one way to get something back.
type Way struct {
	Source Source `json:"source"`
	// Action says what to do, and Loses completes "loses ...".
	Action  string `json:"action"`
	Loses   string `json:"loses"`
	Command string `json:"command"`
	// AtStandby is set if Command must be sent to Places.Standby.
	AtStandby bool `json:"atStandby,omitempty"`
	// ReadsStandby or ReadsCluster is set if Command also needs a login at that place, to read records there.
	ReadsStandby, ReadsCluster bool `json:"-"`

	// until ranks the ways. It is the time up to which a way keeps the records in Unix ms, or one of the constants below.
	until int64
}

const (
	losesNothing = math.MaxInt64
	// losesLittle is for a copy that was current until the loss, but may lack the last records.
	losesLittle = losesNothing - 1
	losesPart   = 0
)

// finder is one call of Find.
type finder struct {
	Places
	report Report
	// topic restricts the search, unless it is empty.
	topic   string
	points  []tier.PointInfo
	standby mirror.Mirrors
}

// Find lists what is lost, of one topic unless topic is empty. Records that are wrong, or that retention has deleted, are nothing
// unusual to a cluster. So the ways to undo that are listed only for a named topic.
func Find(ctx context.Context, places Places, topic string) Report {
	f := &finder{Places: places, topic: topic, report: Report{Losses: []Loss{}}}
	var err error
	if f.Bucket != nil {
		f.points, err = f.Bucket.Points(ctx)
		f.note(err)
	}
	if f.Standby != nil {
		f.standby, err = mirror.Describe(ctx, f.Standby, extension.MirrorQuery{})
		f.note(err)
	}
	if f.Cluster == nil {
		f.findUnreachableCluster(ctx)
		return f.report
	}
	f.findInRunningCluster(ctx)
	return f.report
}

func (f *finder) note(errs ...error) {
	if err := errors.Join(errs...); err != nil {
		f.report.Missing = append(f.report.Missing, err)
	}
}

func (f *finder) add(summary string, ways []Way) {
	slices.SortStableFunc(ways, func(a, b Way) int { return cmp.Compare(b.until, a.until) })
	f.report.Losses = append(f.report.Losses, Loss{Summary: summary, Ways: append([]Way{}, ways...)})
}

// writesAfter describes the loss of everything after a time in Unix ms.
func writesAfter(ms int64) string {
	return fmt.Sprintf("the writes after %s (%s ago)", humanize.Timestamp(ms), humanize.Duration(backup.RecoveryPointAge(ms, time.Now())))
}

func (f *finder) findUnreachableCluster(ctx context.Context) {
	summary := "the cluster does not respond"
	if f.Bucket != nil {
		beat, err := f.Bucket.Heartbeat(ctx)
		f.note(err)
		if age := backup.RecoveryPointAge(beat.Time, time.Now()); beat.Time > 0 && age.Milliseconds() <= 2*beat.IntervalMs {
			summary += fmt.Sprintf(", but wrote to its bucket %s ago, so first check your connection", humanize.Duration(age))
		}
	}
	disks := []Way{{
		Source: Disks, Action: "if the disks are intact, start the nodes and wait for them", Loses: "nothing",
		Command: "stele doctor --in-sync --wait 5m", until: losesNothing,
	}, {
		Source: Disks, Action: "if only a minority of the nodes still have their disks, recover the quorum from them",
		Loses: "what only the lost nodes had", Command: "stele quorum recover --help", until: losesLittle,
	}}
	f.add(summary, slices.Concat(disks, f.failovers(), f.restoreAll("start the nodes with empty disks, and restore the cluster")))
}

// restoreAll returns the way that restores the whole cluster, if the bucket has a restore point.
func (f *finder) restoreAll(action string) []Way {
	if len(f.points) == 0 {
		return nil
	}
	latest := f.points[len(f.points)-1]
	way := Way{Source: Backup, Action: action, Command: "stele backup restore --all"}
	if latest.WithoutBackup {
		way.Loses = "the records that are not in a tiered topic's uploaded segments"
		return []Way{way}
	}
	// A restore never takes an incomplete point, or one from long before it, unless the point is named.
	var ways []Way
	for _, point := range slices.Backward(f.points) {
		if point.Complete {
			way.Loses, way.until = writesAfter(point.UnchangedUntil), point.UnchangedUntil
			if point.ID != latest.ID {
				way.Command += " --until " + point.ID
			}
			ways = append(ways, way)
			break
		}
	}
	if !latest.Complete {
		ways = append(ways, Way{
			Source: Backup, Action: action + " to an incomplete restore point",
			Loses:   writesAfter(latest.UnchangedUntil) + ", and more of the partitions that the preview names; results may be wrong",
			Command: "stele backup restore --all --accept-loss --until " + latest.ID, until: losesPart,
		})
	}
	return ways
}

// failovers returns the ways that promote the standby.
func (f *finder) failovers() (ways []Way) {
	for _, link := range f.standby.Links {
		// The standby may also mirror other clusters.
		if f.Bucket != nil && link.SourceClusterID != f.Bucket.ClusterID {
			continue
		}
		for _, way := range promotions(f.standby, link) {
			way.AtStandby = true
			ways = append(ways, way)
		}
	}
	return ways
}

// negligibleLoss is by how much a link's restore point may be older than its records, before keeping all records is offered too.
const negligibleLoss = 5 * time.Second

// promotions returns the ways to promote a link by force.
func promotions(mirrors mirror.Mirrors, link extension.MirrorLinkStatus) (ways []Way) {
	lastSeen, behind := int64(math.MaxInt64), int64(0)
	var kept []mirror.MirroredTopic
	mirrored := 0
	for _, t := range mirrors.Topics {
		if t.Link != link.Name || t.Promotion != nil {
			continue
		}
		mirrored++
		if t.Kept() {
			kept = append(kept, t)
		}
		behind += offsetsBehind(t)
		for _, p := range t.Leaders {
			if p.SourceSeen > 0 && !t.Kept() {
				lastSeen = min(lastSeen, p.SourceSeen)
			}
		}
	}
	if mirrored == 0 {
		return nil
	}
	const action = "fail over to the standby"
	promote := "stele mirror promote " + link.Name + " --force"
	if len(kept) == mirrored {
		// The primary was emptied, or somebody has deleted all its topics. The standby promotes such copies only by name.
		return []Way{promoteKept(action, link.Name, kept...)}
	}
	pointTime := int64(losesPart)
	if link.Point != nil && link.Point.Time > 0 {
		pointTime = link.Point.Time
		ways = append(ways, Way{
			Source: Standby, Action: action + ", at its restore point", Loses: writesAfter(pointTime), Command: promote + " --exact",
			until: pointTime,
		})
	}
	keepAll := Way{
		Source: Standby, Action: action + " with all mirrored records, after which applications may repeat work",
		Loses: "what was not mirrored yet", Command: promote + " --keep-all", until: pointTime + 1,
	}
	switch {
	case behind > 0:
		keepAll.Loses += ", at least " + humanize.Plural(int(behind), "offset")
	case lastSeen == math.MaxInt64:
		// The standby's leaders have started since they last reached the source, and do not know how current they are.
	case lastSeen-pointTime <= negligibleLoss.Milliseconds():
		return ways
	default:
		keepAll.Loses, keepAll.until = writesAfter(lastSeen), lastSeen
	}
	return append(ways, keepAll)
}

// promoteKept returns the way that makes the standby's copies of topics writable, which their source has deleted.
func promoteKept(action, link string, topics ...mirror.MirroredTopic) Way {
	var names []string
	var behind int64
	for _, t := range topics {
		names = append(names, t.Topic)
		behind += offsetsBehind(t)
	}
	way := Way{
		Source: Standby, Action: action, Loses: "what was not mirrored yet, normally a second or two",
		Command: mirror.ForcePlan{Kept: names}.CommandForKept(link), until: losesLittle,
	}
	if behind > 0 {
		way.Loses, way.until = "what was not mirrored yet, at least "+humanize.Plural(int(behind), "offset"), losesPart
	}
	return way
}

// offsetsBehind returns how many offsets the source of a mirror is known to have had beyond the mirror's end.
func offsetsBehind(t mirror.MirroredTopic) (behind int64) {
	for _, p := range t.Leaders {
		behind += max(0, p.SourceEnd-max(p.HighWatermark, 0))
	}
	return behind
}
