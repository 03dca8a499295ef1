package replica

import "golang.org/x/sync/errgroup"

// syncsAtOnce is how many logs wait for the disk at a time. A new log costs a few syncs, and so does the first batch of a
// leader epoch; the file system merges those that overlap.
const syncsAtOnce = 32

// sideBySide does something that syncs for each of the items, and waits for all of them.
func sideBySide[T any](items []T, do func(T)) {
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
