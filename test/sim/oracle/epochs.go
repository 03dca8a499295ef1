package oracle

// EpochsBetween returns the part of a leader epoch table that describes the offsets [from, to). It leaves out epochs
// without an offset in that range: only its leader knows of an epoch in which nothing was written.
//
// For epochs 1, 2 and 3 that begin at offsets 0, 10 and 20, the range [15, 20) gives epoch 2 at offset 15.
func EpochsBetween(table []EpochStart, from, to int64) (between []EpochStart) {
	for i, entry := range table {
		start, end := max(entry.Offset, from), to
		if i+1 < len(table) {
			end = min(table[i+1].Offset, to)
		}
		if start < end {
			between = append(between, EpochStart{entry.Epoch, start})
		}
	}
	return between
}
