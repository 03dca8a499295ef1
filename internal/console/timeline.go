package console

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/admin"
	"github.com/stelelog/stele/internal/admin/groups"
	"github.com/stelelog/stele/internal/admin/payload"
	"github.com/stelelog/stele/internal/admin/topics"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// The geometry of the timeline, in SVG units. The offset axis runs from plotLeft to plotRight; names are to its left,
// and values to its right. templates/partition.html has the remaining constants.
const (
	timelineWidth       = 1120
	plotLeft, plotRight = 150, 900
	bandHeight          = 58
	cutHeight           = 30
	laneHeight          = 26
	// charWidth is an upper estimate for the font of labels.
	charWidth = 6.6
	// evenShare is the part of the axis that all ranges share equally, so that a short epoch stays visible.
	evenShare = 0.45

	maxDrawnEpochs, maxDrawnCuts, maxDrawnGroups = 16, 4, 10
	brokerColors                                 = 6
)

// timeline is the picture of a partition's history along its offsets.
type timeline struct {
	Height, BandTop, BandBottom, Bottom int
	// Deleted is set if the log start offset is above 0.
	Deleted  bool
	Blocks   []epochBlock
	Cuts     []cut
	Ticks    []tick
	Sections []laneSection
	// WatermarkX is 0 if the high watermark is unknown.
	WatermarkX int

	facts  partitionFacts
	knots  []int64   // ascending offsets between which the scale is linear
	knotXs []float64 // their positions
}

// epochBlock is one leader epoch, or several old ones.
type epochBlock struct {
	X, Width, Center        int
	Color                   string
	Label, Detail, Title    string
	Unclean, Empty, Current bool
	// Promoted is set for the first epoch after the mirrored ones.
	Promoted bool
}

// cut is a range that replicas have truncated, drawn as a branch above the log.
type cut struct {
	X, Width, Y, Stem, LabelX int
	Anchor, Label             string

	from, to int64
	brokers  []int32
}

type tick struct {
	X     int
	Label string // empty if there is no room
}

type laneSection struct {
	Name  string
	Y     int
	Lanes []lane
}

// lane is one bar below the epochs: solid from X to End, and dashed from there to Goal.
type lane struct {
	Y, X, End, Goal int
	Known, Marker   bool
	Color, Tone     string
	Name, Short     string
	URL             string
	Offset, State   string
}

// drawTimeline lays out the picture, or returns nil if no offset is known.
func drawTimeline(f partitionFacts) *timeline {
	end := slices.Max(append([]int64{f.HighWatermark}, f.ReplicaEnds...))
	if end < 0 {
		return nil
	}
	t := &timeline{facts: f, Deleted: f.LogStart > 0}
	epochs := t.epochsWithRecords()
	t.findCuts()
	t.knots = []int64{max(0, f.LogStart), end}
	for _, e := range epochs {
		t.knots = append(t.knots, e.StartOffset, e.EndOffset)
	}
	for _, c := range t.Cuts {
		t.knots = append(t.knots, c.to, c.from)
	}
	if f.HighWatermark < 0 { // an unavailable replica may have more
		for _, c := range f.Commits {
			t.knots[1] = max(t.knots[1], c.Offset)
		}
	}
	t.scale()
	t.BandTop = 30 + cutHeight*len(t.Cuts)
	t.BandBottom = t.BandTop + bandHeight
	t.drawEpochs(epochs)
	t.flagPromotion(epochs)
	t.drawCuts()
	t.Bottom = t.BandBottom + 26
	t.addSection("Source", t.sourceLanes())
	t.addSection("Storage", t.storageLanes())
	t.addSection("Replicas", t.replicaLanes())
	name := "Groups"
	if len(f.Commits) > maxDrawnGroups {
		name = fmt.Sprintf("Groups: %d of %s", maxDrawnGroups, number(int64(len(f.Commits))))
	}
	t.addSection(name, t.groupLanes())
	if f.HighWatermark >= 0 {
		t.WatermarkX = t.x(f.HighWatermark)
	}
	t.Height = t.Bottom + 30
	return t
}

// epochsWithRecords returns the epochs to draw. The oldest are merged into one, whose Epoch is -1.
func (t *timeline) epochsWithRecords() (epochs []topics.LeaderEpoch) {
	f := t.facts
	for _, e := range f.Epochs {
		if e.Epoch == f.LeaderEpoch && e.StartOffset >= 0 { // it has grown since it was read
			e.EndOffset = max(e.EndOffset, f.HighWatermark)
		}
		if e.StartOffset >= 0 {
			e.StartOffset = max(e.StartOffset, f.LogStart)
			if e.StartOffset < e.EndOffset {
				epochs = append(epochs, e)
			}
		}
	}
	if merged := len(epochs) - maxDrawnEpochs; merged > 0 {
		epochs[merged] = topics.LeaderEpoch{
			Epoch: -1, Leader: -1, StartOffset: epochs[0].StartOffset, EndOffset: epochs[merged].EndOffset,
		}
		epochs = epochs[merged:]
	}
	return epochs
}

// findCuts collects the newest truncations within the log. Replicas that truncated the same range share a branch.
func (t *timeline) findCuts() {
	for _, e := range slices.Backward(t.facts.Events) {
		if e.Kind != events.Truncation {
			continue
		}
		info := events.Decode[events.TruncationInfo](e)
		at := slices.IndexFunc(t.Cuts, func(c cut) bool { return c.from == info.From && c.to == info.To })
		switch {
		case info.From <= info.To || info.To < max(0, t.facts.LogStart):
		case at < 0 && len(t.Cuts) < maxDrawnCuts:
			t.Cuts = append(t.Cuts, cut{from: info.From, to: info.To, brokers: []int32{e.Node}})
		case at >= 0 && !slices.Contains(t.Cuts[at].brokers, e.Node) && len(t.Cuts[at].brokers) < 5:
			t.Cuts[at].brokers = append(t.Cuts[at].brokers, e.Node)
		}
	}
	t.addUnmirrored()
	// The leftmost branch is the highest, so that stems do not cross bars.
	slices.SortFunc(t.Cuts, func(a, b cut) int { return cmp.Compare(a.to, b.to) })
}

func (t *timeline) scale() {
	slices.Sort(t.knots)
	t.knots = slices.Compact(t.knots)
	gaps, first := float64(len(t.knots)-1), t.knots[0]
	total := float64(t.knots[len(t.knots)-1] - first)
	t.knotXs = []float64{plotLeft}
	for i := 1; i < len(t.knots); i++ {
		share := evenShare*float64(i)/gaps + (1-evenShare)*float64(t.knots[i]-first)/total
		t.knotXs = append(t.knotXs, plotLeft+share*(plotRight-plotLeft))
	}
}

// x returns the position of an offset, clamped to the axis.
func (t *timeline) x(offset int64) int {
	i, _ := slices.BinarySearch(t.knots, offset)
	switch i {
	case 0:
		return plotLeft
	case len(t.knots):
		return int(math.Round(t.knotXs[i-1]))
	}
	share := float64(offset-t.knots[i-1]) / float64(t.knots[i]-t.knots[i-1])
	return int(math.Round(t.knotXs[i-1] + share*(t.knotXs[i]-t.knotXs[i-1])))
}

// color returns the CSS class of a broker, which its epochs and its replica share.
func (t *timeline) color(broker int32) string {
	if broker < 0 {
		return "neutral"
	}
	brokers := slices.Sorted(slices.Values(t.facts.Replicas))
	for _, e := range t.facts.Epochs {
		if e.Leader >= 0 && !slices.Contains(brokers, e.Leader) {
			brokers = append(brokers, e.Leader)
		}
	}
	return fmt.Sprint("broker-", max(0, slices.Index(brokers, broker))%brokerColors)
}

func textWidth(text string) int { return int(charWidth * float64(len([]rune(text)))) }

// fitting returns the first text that fits into width, or "".
func fitting(width int, texts ...string) string {
	if i := slices.IndexFunc(texts, func(text string) bool { return textWidth(text)+8 <= width }); i >= 0 {
		return texts[i]
	}
	return ""
}

// recordsIn counts the offsets in [from, to) that are not in a gap which the partition's events show.
func (t *timeline) recordsIn(from, to int64) int64 {
	var gaps []events.GapInfo
	for _, e := range t.facts.Events {
		if e.Kind == events.Gap {
			gaps = append(gaps, events.Decode[events.GapInfo](e))
		}
	}
	slices.SortFunc(gaps, func(a, b events.GapInfo) int { return cmp.Compare(a.From, b.From) })
	count := to - from
	for _, gap := range gaps {
		start, end := max(from, gap.From), min(to, gap.To)
		if start < end {
			count -= end - start
			from = end // a gap that was not replicated overlaps the one that has replaced it
		}
	}
	return count
}

func recordCount(n int64) string {
	if n == 1 {
		return "1 record"
	}
	return number(n) + " records"
}

func (t *timeline) drawEpochs(epochs []topics.LeaderEpoch) {
	f, offsets := t.facts, []int64{t.knots[0]}
	for _, e := range epochs {
		b := epochBlock{
			X: t.x(e.StartOffset) + 1, Color: t.color(e.Leader), Unclean: e.Unclean, Current: e.Epoch == f.LeaderEpoch,
		}
		b.Width = t.x(e.EndOffset) - b.X - 1
		b.Center = b.X + b.Width/2
		name, short, count := fmt.Sprint("Epoch ", e.Epoch), fmt.Sprint(e.Epoch), recordCount(t.recordsIn(e.StartOffset, e.EndOffset))
		if e.Epoch < 0 {
			name, short = "Older epochs", "…"
		}
		details := []string{count}
		if leader := fmt.Sprint("broker ", e.Leader); e.Leader >= 0 {
			details = []string{leader + " · " + count, leader}
		}
		b.Label, b.Detail = fitting(b.Width-6, name, short), fitting(b.Width, details...)
		b.Title = fmt.Sprintf("%s: offsets %s to %s, %s", name, number(e.StartOffset), number(e.EndOffset-1), details[0])
		if e.Cause != "" {
			b.Title += "; " + e.Cause
		}
		t.Blocks, offsets = append(t.Blocks, b), append(offsets, e.EndOffset)
	}
	emptyLog := f.HighWatermark >= 0 && f.HighWatermark == f.LogStart
	if len(f.Epochs) > 0 && (emptyLog || (len(epochs) > 0 && epochs[len(epochs)-1].Epoch < f.LeaderEpoch)) {
		const width = 96
		x := t.x(slices.Max(offsets)) + 4
		t.Blocks = append(t.Blocks, epochBlock{
			X: x, Width: width, Center: x + width/2, Color: t.color(f.Leader), Empty: true, Current: true,
			Label: fmt.Sprint("Epoch ", f.LeaderEpoch), Detail: "no records", Unclean: f.Epochs[len(f.Epochs)-1].Unclean,
			Title: fmt.Sprintf("Epoch %d of broker %d has no records yet", f.LeaderEpoch, f.Leader),
		})
	}
	if len(t.Blocks) == 0 {
		t.Blocks = []epochBlock{{
			X: plotLeft, Width: plotRight - plotLeft, Center: (plotLeft + plotRight) / 2, Color: t.color(-1), Empty: true,
			Label: "The epochs are unknown until a leader responds",
		}}
	}
	// From the right, so that the newest offsets get their labels.
	free := timelineWidth
	for _, offset := range slices.Backward(offsets) {
		k := tick{X: t.x(offset)}
		if half := textWidth(number(offset)) / 2; k.X+half < free {
			k.Label, free = number(offset), k.X-half-8
		}
		t.Ticks = append(t.Ticks, k)
	}
}

func (t *timeline) drawCuts() {
	for i := range t.Cuts {
		c := &t.Cuts[i]
		slices.Sort(c.brokers)
		c.Label = cmp.Or(c.Label, fmt.Sprintf("%s truncated %s (%s to %s)", admin.NameBrokers(c.brokers),
			recordCount(c.from-c.to),
			number(c.to), number(c.from-1)))
		c.X, c.Y = t.x(c.to), 22+cutHeight*i
		c.Stem, c.Width = t.BandTop-c.Y+4, max(6, t.x(c.from)-c.X-10)
		switch right := c.X + c.Width + 20; {
		case right+textWidth(c.Label) < timelineWidth:
			c.LabelX, c.Anchor = right, "start"
		case textWidth(c.Label) < c.X:
			c.LabelX, c.Anchor = c.X-8, "end"
		default:
			c.LabelX, c.Anchor = c.X+c.Width/2, "middle"
		}
	}
}

func (t *timeline) addSection(name string, lanes []lane) {
	if len(lanes) == 0 {
		return
	}
	section := laneSection{Name: name, Y: t.Bottom + 22, Lanes: lanes}
	for i := range lanes {
		l := &lanes[i]
		l.Y, l.Short = section.Y+laneHeight*(i+1)-4, payload.Printable(l.Name)
		if short := []rune(l.Short); len(short) > 19 {
			l.Short = string(short[:18]) + "…"
		}
	}
	t.Sections, t.Bottom = append(t.Sections, section), section.Y+laneHeight*len(lanes)+6
}

func (t *timeline) storageLanes() []lane {
	tier := t.facts.Tier
	if tier == nil || !tier.Tiered {
		return nil
	}
	span := func(name, color string, from, to int64) lane {
		l := lane{Name: name, Color: color, Offset: unknown, State: "empty"}
		if from >= 0 && from < to {
			l.Known, l.X, l.End, l.Offset, l.State = true, t.x(from), t.x(to), number(to), "from "+number(from)
		}
		return l
	}
	return []lane{
		span("remote tier", "remote", tier.LogStart, tier.RemoteEnd),
		span("local disk", "neutral", tier.LocalStart, tier.HighWatermark),
	}
}

func (t *timeline) replicaLanes() (lanes []lane) {
	f := t.facts
	for i, id := range f.Replicas {
		end := f.ReplicaEnds[i]
		l := lane{
			Name: fmt.Sprint("broker ", id), Color: t.color(id), Known: end >= 0, X: plotLeft, End: t.x(end),
			Offset: number(end), State: "in sync",
		}
		switch {
		case id == f.Leader && end < 0:
			l.State, l.Tone = "leader, no response", "critical"
		case id == f.Leader:
			l.State, l.Tone = "leader", "good"
		case f.Leader < 0 && end < 0:
			l.State, l.Tone = "no response", "critical"
		case f.Leader < 0:
			l.State, l.Tone = "waits for a leader", "warning"
		case slices.Contains(f.ISR, id):
		case slices.Contains(f.Adding, id):
			l.State = "being added"
		case end >= 0 && end < f.HighWatermark:
			l.State, l.Tone, l.Goal = number(f.HighWatermark-end)+" behind", "critical", t.x(f.HighWatermark)
		default:
			l.State, l.Tone = "out of sync", "critical"
		}
		lanes = append(lanes, l)
	}
	return lanes
}

// groupLanes returns the groups that are furthest behind.
func (t *timeline) groupLanes() (lanes []lane) {
	f := t.facts
	commits := slices.SortedStableFunc(slices.Values(f.Commits),
		func(a, b groups.GroupCommit) int { return cmp.Compare(a.Offset, b.Offset) })
	for _, c := range head(commits, maxDrawnGroups) {
		l := lane{
			Name: c.Group, URL: groupURL(c.Group), Color: "group", Known: true, Marker: true, X: plotLeft,
			End: t.x(c.Offset), Offset: number(c.Offset),
		}
		switch {
		case f.HighWatermark < 0:
		case t.diverged(c):
			l.State, l.Tone = "read truncated records", "critical"
		case c.Offset < f.LogStart:
			l.State, l.Tone, l.Goal = "missed "+number(t.recordsIn(c.Offset, f.LogStart)), "critical", t.x(f.HighWatermark)
		case c.Offset > f.HighWatermark && f.Mirror != nil && f.Mirror.Promotion == nil:
			l.State = "ahead of the mirror"
		case c.Offset > f.HighWatermark:
			l.State, l.Tone = "beyond the log end", "critical"
		case c.Offset < f.HighWatermark:
			l.State, l.Tone, l.Goal = "lag "+number(t.recordsIn(c.Offset, f.HighWatermark)), "warning", t.x(f.HighWatermark)
		default:
			l.State, l.Tone = "caught up", "good"
		}
		lanes = append(lanes, l)
	}
	return lanes
}

// diverged reports whether a commit is beyond the end of its leader epoch (KIP-320).
func (t *timeline) diverged(c groups.GroupCommit) bool {
	for _, e := range t.facts.Epochs {
		if c.LeaderEpoch >= 0 && e.Epoch > c.LeaderEpoch && e.StartOffset >= 0 {
			return c.Offset > e.StartOffset
		}
	}
	return false
}
