package replica

import "golang.org/x/sync/errgroup"

// syncsAtOnce limits concurrent fsyncs when creating logs or starting leader epochs. The file system merges overlapping
// fsyncs.
const syncsAtOnce = 32

// forEachParallel calls do for each item, at most syncsAtOnce at a time, and waits for all calls.
func forEachParallel[T any](items []T, do func(T)) {
	if len(items) == 0 {
		return
	}
	var all errgroup.Group
	all.SetLimit(syncsAtOnce)
	for _, item := range items {
		all.Go(func() error { do(item); return nil })
	}
	_ = all.Wait()
}
