package history

// Compaction is the evidence that a log was compacted, here or before it was copied.
type Compaction struct {
	// Enabled is set if cleanup.policy includes compact. Another replica may then have compacted any offset.
	Enabled bool
	// HasFile is set if the log has the file in which Stele records compaction.
	HasFile bool
	// To is the highest offset that compaction is known to have reached, or not positive if there is none.
	To int64
}

// MayHaveGaps reports whether compaction may explain a missing record at offset from or later.
func (c Compaction) MayHaveGaps(from int64) bool {
	everCompacted := c.HasFile && from == 0
	return c.Enabled || everCompacted || c.To > from
}
