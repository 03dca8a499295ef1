package log

import (
	"math"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/storage/segment"
)

// A forced promotion truncates a mirror to a restore point. Suppose that a key has a value at offset 3, that the point ends
// at 7, and that compaction has removed the value because of offset 9. The key would be left without any value. So neither
// the mirror nor its source compacts beyond the point. See docs/design/forced-promotion.md.

// MaxWaitForLinks is the longest time for which the links of other clusters delay the compaction of a segment.
const MaxWaitForLinks = time.Hour

// NoLimit is the value of a field of CompactionLimits that allows everything.
const NoLimit = math.MaxInt64

// CompactionLimits has offsets from which no record may supersede another yet.
type CompactionLimits struct {
	// OwnPoint is the limit of a mirror's restore point.
	OwnPoint int64
	// Links is the limit that the mirrors of this log have asked for. They are only clients, so it applies to a segment
	// for MaxWaitForLinks at most, and for no longer than delete.retention.ms or max.compaction.lag.ms.
	Links int64
}

// SetCompactionLimits sets a function that returns the current limits. It is called with none of this package's locks held.
func (l *Log) SetCompactionLimits(limits func() CompactionLimits) { l.compaction.limits.Store(&limits) }

// boundForPoints returns the offset from which restore points keep the records of v from being compacted.
func (l *Log) boundForPoints(v *View, c *Config, nowMs int64) int64 {
	current := l.compaction.limits.Load()
	if current == nil {
		return NoLimit
	}
	limits := (*current)()
	waitMs := min(MaxWaitForLinks.Milliseconds(), c.DeleteRetentionMs, c.MaxCompactionLagMs)
	sealed := v.list.segs[:len(v.list.segs)-1]
	for _, s := range sealed[v.list.find(limits.Links):] {
		// The timestamps of the records are chosen by producers, and would not bound the wait.
		info, err := l.o.FS.Stat(filepath.Join(l.Dir(), segment.LogName(s.base)))
		if err == nil && nowMs-info.ModTime().UnixMilli() < waitMs {
			return min(limits.OwnPoint, s.base)
		}
	}
	return limits.OwnPoint
}
