package tier

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/kafka"
)

// Verification is the result of checking one partition's objects.
type Verification struct {
	// The remote log has the offsets [Start, End) in Objects objects with Bytes bytes of batches.
	Start   int64 `json:"startOffset"`
	End     int64 `json:"endOffset"`
	Objects int   `json:"objects"`
	Bytes   int64 `json:"bytes"`
	// Unreferenced counts other objects: uploads in progress, and garbage that the leader deletes later.
	Unreferenced int `json:"unreferencedObjects"`
	// Problems describes each missing or corrupt object, and each range of lost records.
	Problems []string `json:"problems"`
}

// Verify checks a partition's manifest, and the existence, size and trailer of each object. With data, it also
// downloads all records and checks their checksums. It writes nothing, and is safe while a leader uploads and deletes.
// An error means that the check could not be completed. progress is called after each object.
func (b Bucket) Verify(
	ctx context.Context, p kafka.TopicIDPartition, data bool, progress func(bytes int64),
) (Verification, error) {
	v := Verification{Problems: []string{}}
	m, _, manifestErr := b.Manifest(ctx, p)
	if manifestErr != nil && !damaged(manifestErr) {
		return v, manifestErr
	}
	// Listed after the manifest was read, so that every object that it references was complete.
	prefix, sizes := b.Key(p, ""), map[string]int64{}
	if err := b.Store.List(ctx, prefix, func(o Object) error {
		sizes[strings.TrimPrefix(o.Key, prefix)] = o.Size
		return nil
	}); err != nil {
		return v, fmt.Errorf("list %s: %w", prefix, err)
	}
	if manifestErr != nil {
		// A new partition has no manifest until its leader's first round.
		if _, created := sizes[manifestName]; errors.Is(manifestErr, ErrCorrupt) || !created && len(sizes) > 0 {
			v.Problems = append(v.Problems, manifestErr.Error())
		}
		return v, nil
	}
	delete(sizes, manifestName)
	v.Start, v.End, v.Bytes = m.LogStart, m.End(), m.Size()

	// note records a damaged object, unless retention or a new leader has released it since the manifest was read.
	note := func(e Entry, cause error) error {
		if !damaged(cause) {
			return cause
		}
		if now, _, err := b.Manifest(ctx, p); err != nil || now.LogStart < e.End && e.Start < now.End() {
			v.Problems = append(v.Problems, fmt.Sprintf("offsets %d to %d: %v", e.Start, e.End-1, cause))
		}
		return nil
	}
	var entries []Entry
	for _, page := range m.Pages {
		delete(sizes, page.Object)
		more, err := b.Page(ctx, p, page)
		if err = note(page, err); err != nil {
			return v, err
		}
		entries = append(entries, more...)
	}
	for _, e := range append(entries, m.Entries...) {
		if e.Lost() {
			v.Problems = append(v.Problems, fmt.Sprintf("offsets %d to %d: lost in an unclean election or repair",
				e.Start, e.End-1))
			continue
		}
		if err := note(e, b.verifyObject(ctx, p, e, sizes, data)); err != nil {
			return v, err
		}
		delete(sizes, e.Object)
		v.Objects++
		progress(e.Size)
	}
	v.Unreferenced = len(sizes)
	return v, nil
}

func damaged(err error) bool { return errors.Is(err, ErrNotFound) || errors.Is(err, ErrCorrupt) }

func (b Bucket) verifyObject(
	ctx context.Context, p kafka.TopicIDPartition, e Entry, sizes map[string]int64, data bool,
) error {
	key := b.Key(p, e.Object)
	if size, ok := sizes[e.Object]; !ok {
		return fmt.Errorf("%s: %w", key, ErrNotFound)
	} else if want := e.Size + e.TrailerSize + 8; size != want {
		return fmt.Errorf("%s: %w: has %d bytes, want %d", key, ErrCorrupt, size, want)
	}
	t, err := b.Trailer(ctx, p, e)
	if err != nil {
		return err
	}
	if t.Start != e.Start || t.End < e.End {
		return fmt.Errorf("%s: %w: has offsets %d to %d", key, ErrCorrupt, t.Start, t.End-1)
	}
	for i := 0; data && i < len(t.Chunks); i++ {
		if err := b.Chunk(ctx, p, e, t.Chunks[i], io.Discard); err != nil {
			return err
		}
	}
	return nil
}

// OpenTransaction is a transaction that has records below an offset, and its marker at or above it.
type OpenTransaction struct {
	ProducerID int64 `json:"producerId"`
	Committed  bool  `json:"committed"`
}

// OpenTransactions returns the transactions that are open at end, which is a segment boundary in m. A restore that
// ends there has only a part of their records.
func (b Bucket) OpenTransactions(
	ctx context.Context, p kafka.TopicIDPartition, m *Manifest, end int64,
) (open []OpenTransaction, err error) {
	if end <= m.LogStart {
		return nil, nil
	}
	s, err := b.stateFrom(ctx, p, m, end)
	if err != nil {
		return nil, err
	}
	for _, marker := range s.markers() {
		open = append(open, OpenTransaction{marker.ProducerID, marker.Commit})
	}
	return open, nil
}

// ClusterIDs returns the IDs of clusters that have objects in a store. It lists a limited number of objects, so the
// result may be incomplete.
func ClusterIDs(ctx context.Context, store Store) (ids []string, err error) {
	left, enough := 10_000, errors.New("enough")
	err = store.List(ctx, "", func(o Object) error {
		if id, _, ok := strings.Cut(o.Key, "/"); ok && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
		if left--; left == 0 {
			return enough
		}
		return nil
	})
	if errors.Is(err, enough) {
		err = nil
	}
	return ids, err
}
