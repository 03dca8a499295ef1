package tier

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/kafka"
)

// Verification is the result of checking one partition's objects.
type Verification struct {
	// The remote log has the offsets [Start, End) in Objects objects with Bytes bytes of batches.
	Start   int64 `json:"startOffset"`
	End     int64 `json:"endOffset"`
	Objects int   `json:"objects"`
	Bytes   int64 `json:"bytes"`
	// Unreferenced counts the objects that no earlier restore point needs either: uploads in progress, and garbage that
	// the leader deletes later.
	Unreferenced int `json:"unreferencedObjects"`
	// Problems describes each missing or corrupt object, and each range of lost records.
	Problems []string `json:"problems"`
}

// Verify checks a partition's manifest, and the existence, size and trailer of each object. With data, it also
// downloads all records and checks their checksums. It writes nothing, and is safe while a leader uploads and deletes.
// Without data, the objects that only the history has are merely checked to exist.
// An error means that the check could not be completed. progress is called after each object.
func (b Bucket) Verify(
	ctx context.Context, p kafka.TopicIDPartition, data bool, progress func(bytes int64),
) (Verification, error) {
	v := Verification{Problems: []string{}}
	m, _, err := b.Manifest(ctx, p)
	if errors.Is(err, ErrNotFound) {
		// A missing or corrupt manifest is a result of the check, and not a failure to complete it.
		v.Problems = append(v.Problems, err.Error()+"; a new partition gets it within a few seconds")
		return v, nil
	} else if damaged(err) {
		v.Problems = append(v.Problems, err.Error())
		return v, nil
	} else if err != nil {
		return v, err
	}
	// Listed after the manifest was read, so that every object that it references was complete.
	listed, err := b.list(ctx, p)
	if err != nil {
		return v, err
	}
	damage, referenced, err := b.findDamage(ctx, p, m, listed, data, progress)
	if err != nil {
		return v, err
	}
	v.Start, v.End, v.Bytes = m.LogStart, m.End(), m.Size()
	for _, e := range referenced.entries {
		if e.Lost() {
			v.Problems = append(v.Problems, new(e.damage(errGivenUp)).Error())
		} else {
			v.Objects++
		}
	}
	history, err := b.readHistory(ctx, p, listed)
	if err != nil {
		return v, err
	}
	for name := range listed {
		_, describesRestore := parseRestoredName(name)
		ofHistory := name == historyIndexName || describesRestore || history.needs(name, math.MinInt64)
		if name != manifestName && !referenced.objects[name] && !ofHistory {
			v.Unreferenced++
		}
	}
	problems, err := b.problemsOf(ctx, p, m, listed, damage)
	v.Problems = append(v.Problems, problems...)
	if err != nil {
		return v, err
	}
	if !data && history.seemsIntact(m, listed) {
		return v, nil // a closer look would take thousands of requests for a partition that is trimmed all the time
	}
	older, err := b.damageInHistory(ctx, p, referenced, listed, data, progress)
	for _, d := range older {
		v.Problems = append(v.Problems, "earlier restore points need a damaged object: "+d.Cause)
	}
	return v, err
}

// CheckUpToDate returns ErrCorrupt if a partition's live manifest is an old copy, which lacks later objects.
func (b Bucket) CheckUpToDate(ctx context.Context, p kafka.TopicIDPartition) error {
	m, _, err := b.Manifest(ctx, p)
	if err != nil {
		return err
	}
	listed, err := b.list(ctx, p)
	if err != nil {
		return err
	}
	problems, err := b.problemsOf(ctx, p, m, listed, nil)
	if err != nil || len(problems) == 0 {
		return err
	}
	return fmt.Errorf("%w: %s", ErrCorrupt, problems[0])
}

// problemsOf describes the damage of m, and its being outdated, unless a leader has explained them by changing the
// manifest since it was read.
func (b Bucket) problemsOf(
	ctx context.Context, p kafka.TopicIDPartition, m *Manifest, listed listing, damage []Damage,
) (problems []string, err error) {
	if len(damage) == 0 && len(m.unreferencedTail(listed)) == 0 {
		return nil, nil
	}
	now, _, err := b.Manifest(ctx, p)
	if damaged(err) {
		now = m // it was damaged since it was read, and explains nothing
	} else if err != nil {
		return nil, err
	}
	if m.Compacted && now.Sequence != m.Sequence {
		// The objects of a compacted log are rightly gone if it was rewritten since.
		referenced, err := b.contents(ctx, p, now)
		if err != nil {
			return nil, err
		}
		damage = slices.DeleteFunc(slices.Clone(damage), func(d Damage) bool { return !referenced.objects[d.Object] })
	}
	for _, d := range damage {
		// An object that has expired or was truncated since is rightly gone.
		if now.LogStart < d.To && d.From < now.End() {
			problems = append(problems, d.Error())
		}
	}
	if tail := now.unreferencedTail(listed); len(tail) > 0 {
		problems = append(problems, fmt.Sprintf(
			"%s is an outdated copy: it ends at offset %d, but %s was uploaded later",
			b.Key(p, manifestName), now.End(), tail[len(tail)-1].name))
	}
	return problems, nil
}

// continuedBy reports whether an object may have been uploaded after m was written.
func (m *Manifest) continuedBy(s segmentName) bool {
	// The objects of a discarded remote log continue beyond the end too, and a released one may be deleted at any time.
	if m.hasReleased(s.name) || len(m.Discarded) > 0 {
		return false
	}
	wasTruncated := m.End() < m.MaxEnd
	if wasTruncated && m.HistorySince > 0 && s.start <= m.MaxEnd {
		return false // the history keeps the truncated records, which must not come back
	}
	if m.Compacted {
		return false // several objects are committed together, and some of them would be no valid log
	}
	// A leader before the one that last agreed with m may have uploaded another history. If that one is unknown, the
	// owner stands in.
	agreedEpoch := m.Owner.LeaderEpoch
	if m.AgreedEpoch != nil {
		agreedEpoch = *m.AgreedEpoch
	}
	// The objects below KeepBelowEpoch were there when m was created, rebuilt or repaired, and were left out.
	ofThisHistory := s.uploader >= max(agreedEpoch, m.KeepBelowEpoch)
	return s.start >= m.End() && ofThisHistory
}

// unreferencedTail returns the objects that show m to be outdated. One that starts at its end may be an upload that was
// not committed, but a leader uploads the next one only after a commit.
func (m *Manifest) unreferencedTail(listed listing) []segmentName {
	return slices.DeleteFunc(listed.segments(), func(s segmentName) bool {
		mayBeUncommitted := s.start == m.End()
		return mayBeUncommitted || !m.continuedBy(s)
	})
}

// findDamage checks every page and object of m. It downloads the records that m lists as damaged, and with data all.
func (b Bucket) findDamage(
	ctx context.Context, p kafka.TopicIDPartition, m *Manifest, listed listing, data bool, progress func(bytes int64),
) (damage []Damage, referenced contents, err error) {
	if referenced, err = b.contents(ctx, p, m); err != nil {
		return nil, referenced, err
	}
	damage, err = b.damageOf(ctx, p, referenced, m.Damaged, listed, data, progress)
	return damage, referenced, err
}

// damageOf checks the referenced objects. It downloads the records of the suspects, and with data all.
func (b Bucket) damageOf(
	ctx context.Context, p kafka.TopicIDPartition, referenced contents, suspects []Damage, listed listing, data bool,
	progress func(bytes int64),
) ([]Damage, error) {
	damage := referenced.listedDamage(b, p, listed)
	for _, e := range referenced.entries {
		sameObject := func(d Damage) bool { return d.Object == e.Object }
		if e.Lost() || slices.ContainsFunc(damage, sameObject) {
			continue // there is no object to read, or the listing has already shown it to be damaged
		}
		var download offsetRange // if it stays empty, only the trailer is read
		if data || slices.ContainsFunc(suspects, sameObject) {
			download = e.offsets()
		}
		err := b.readEntry(ctx, p, e, download)
		if found, ok := errors.AsType[*Damage](err); ok {
			damage = append(damage, *found)
		} else if err != nil {
			return nil, err
		}
		progress(e.Size)
	}
	slices.SortFunc(damage, func(a, b Damage) int { return cmp.Compare(a.From, b.From) })
	return damage, nil
}

// OpenTransaction is a transaction that has records below an offset, and its marker at or above it.
type OpenTransaction struct {
	ProducerID int64 `json:"producerId"`
	Committed  bool  `json:"committed"`
}

// OpenTransactions returns the transactions that are open at end, or none unless an entry of m ends there. Such a
// transaction counts as committed only if that was known at the upload.
func (b Bucket) OpenTransactions(
	ctx context.Context, p kafka.TopicIDPartition, m *Manifest, end int64,
) (open []OpenTransaction, err error) {
	if end <= m.LogStart || end > m.End() {
		return nil, nil
	}
	s, err := b.stateFrom(ctx, p, m, end)
	if err != nil || s.Remote.End != end {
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
	left := 10_000
	enough := errors.New("enough")
	err = store.List(ctx, "", func(o Object) error {
		if id, _, ok := strings.Cut(o.Key, "/"); ok && !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
		left--
		if left == 0 {
			return enough
		}
		return nil
	})
	if errors.Is(err, enough) {
		err = nil
	}
	return ids, err
}
