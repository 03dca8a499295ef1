package nodehistory

import (
	"context"
	"fmt"
)

// maxChanges bounds the changes in a History.
const maxChanges = 10_000

// Reader reads a history, also while it is being written. It is safe for concurrent use.
type Reader struct {
	node  int32
	files Files
	// reading is full during a read. That bounds the memory, and the goroutines that a stalled disk can hold.
	reading chan struct{}
}

// NewReader returns a reader of the given node's files.
func NewReader(node int32, files Files) *Reader {
	return &Reader{node: node, files: files, reading: make(chan struct{}, 1)}
}

// Read returns the records of a period. It fails if the directory cannot be listed, or when ctx ends.
func (r *Reader) Read(ctx context.Context, period Period) (History, error) {
	select {
	case r.reading <- struct{}{}:
	case <-ctx.Done():
		return History{}, ctx.Err()
	}
	var history History
	done := make(chan error, 1)
	go func() {
		defer func() { <-r.reading }()
		done <- r.readInto(&history, period)
	}()
	select {
	case err := <-done:
		return history, err
	case <-ctx.Done():
		return History{}, ctx.Err()
	}
}

func (r *Reader) readInto(h *History, period Period) error {
	days, err := r.files.days()
	if err != nil {
		return fmt.Errorf("list the history of node %d: %w", r.node, err)
	}
	h.Node = r.node
	for _, day := range days {
		if h.KnownSince.IsZero() {
			r.files.scan(day, func(first record) bool {
				h.KnownSince = first.time()
				return false
			})
		}
		// Files after the period cannot be skipped: a record that has waited for disk space is in a later file.
		if day.AddDate(0, 0, 1).Before(period.Since) {
			continue
		}
		h.Damaged += r.files.scan(day, func(next record) bool {
			h.add(next, period)
			return true
		})
	}
	return nil
}

func (h *History) add(r record, period Period) {
	if r.Sample != nil && period.Overlaps(r.Sample.Start, r.Sample.End) {
		h.Samples = append(h.Samples, *r.Sample)
	}
	if r.Change != nil && period.Contains(r.Change.Time) {
		h.Changes = append(h.Changes, r.Change)
	}
	if r.Login != nil && period.Contains(r.Login.Time) {
		if h.Logins == nil {
			h.Logins = Logins{}
		}
		h.Logins.Add(*r.Login)
	}
	if len(h.Changes) > maxChanges {
		h.Changes = h.Changes[1:]
		h.OlderChanges++
	}
}
