package command

import (
	"cmp"
	"slices"
)

// Gap is the offsets [From, To) that a partition skips after it has lost its end.
type Gap struct {
	Topic     string
	Partition int32
	From, To  int64
}

// PrintGaps explains the gaps by the widest of them. It ignores an entry whose To is not above its From.
func (e *Env) PrintGaps(gaps []Gap) {
	gaps = slices.DeleteFunc(slices.Clone(gaps), func(g Gap) bool { return g.From < 0 || g.To <= g.From })
	if len(gaps) == 0 {
		return
	}
	widest := slices.MaxFunc(gaps, func(a, b Gap) int { return cmp.Compare(a.To-a.From, b.To-b.From) })
	which := "The gap"
	if len(gaps) > 1 {
		which = "The widest gap"
	}
	e.PrintLine("New records follow a gap in the offsets, so an application that keeps its own position misses none of them.")
	e.PrintLine("%s is in %s-%d, from offset %d to at least %d.", which, widest.Topic, widest.Partition, widest.From, widest.To)
}
