package metadata

import (
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/schema"
)

// Gap says where a partition continues after the latest time that its log has lost its end (P20). It is stored in
// extension.TagGap. The zero value means that no such loss is known.
//
// The metadata keeps it, because the first leader may fail before its gap is replicated, and because the gap after another loss
// must reach beyond this one.
type Gap struct {
	// LeaderEpoch is the first leader epoch after the loss.
	LeaderEpoch int32
	// End is above every offset that the partition may have used before LeaderEpoch. No later record has a lower offset.
	End int64
}

// Tags returns the tagged fields with which a PartitionRecord or a PartitionChangeRecord sets the gap.
func (g Gap) Tags() schema.Tags {
	if g == (Gap{}) {
		return nil
	}
	return encodeTag(extension.TagGap, &g)
}

// Gap returns the gap that the record sets.
func (r *PartitionRecord) Gap() Gap { return gapIn(r.Unknown, Gap{}) }

// gapIn returns the gap that tags set, or otherwise if they set none.
func gapIn(tags schema.Tags, otherwise Gap) Gap {
	g, _ := decodeTag[Gap](extension.TagGap, tags) // nil if malformed, which no controller writes
	if g == nil {
		return otherwise
	}
	return *g
}

// WithGap returns a copy of p that has another gap.
func (p *Partition) WithGap(g Gap) *Partition {
	changed := *p
	changed.Gap = g
	return &changed
}
