package log

import (
	"errors"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/storage/segment"
)

func isNotExist(err error) bool { return errors.Is(err, fs.ErrNotExist) }

// Sweep completes or rolls back deletions and cleaner swaps interrupted by a crash, and returns the remaining file
// names, sorted. No log may be open in dir.
func Sweep(fsys vfs.FS, dir string) ([]string, error) {
	names, err := segment.ListFiles(fsys, dir)
	if err != nil || !slices.ContainsFunc(names, isLeftover) {
		return names, err
	}
	// The renamed files are the evidence for the next two steps, so they are removed last.
	if err := removeIndexesOfDeleted(fsys, dir, names); err != nil {
		return nil, err
	}
	if err := trimEpochsOfDeleted(fsys, dir, names); err != nil {
		return nil, err
	}
	if err := sweepLeftovers(fsys, dir, names); err != nil {
		return nil, err
	}
	return segment.ListFiles(fsys, dir)
}

// isLeftover reports whether name has a temporary suffix.
func isLeftover(name string) bool {
	return strings.HasSuffix(name, segment.DeletedSuffix) || strings.HasSuffix(name, segment.TmpSuffix) ||
		strings.HasSuffix(name, segment.CleanedSuffix) || strings.HasSuffix(name, segment.SwapSuffix)
}

// sweepLeftovers removes the files of deleted segments and of unfinished writes, and completes a committed swap.
func sweepLeftovers(fsys vfs.FS, dir string, names []string) error {
	remove := func(name string) error { return segment.RemoveIfExists(fsys, filepath.Join(dir, name)) }
	firstCleaned := int64(math.MaxInt64)
	var kept []string
	for _, name := range logFilesFirst(names) {
		base, named := segment.FileOffset(name)
		switch {
		case !named || strings.Contains(name, ".checkpoint"):
			// It is not a file of a segment. The snapshots of the metadata log also have an offset in their names.
			continue
		case strings.HasSuffix(name, segment.DeletedSuffix), strings.HasSuffix(name, segment.TmpSuffix):
			if err := remove(name); err != nil {
				return err
			}
			_, isLogFile := retiredLogFile(name)
			if isLogFile && slices.Contains(names, segment.LogName(base)) {
				// See logFilesFirst.
				if err := fsys.SyncDir(dir); err != nil {
					return err
				}
			}
			continue
		case strings.HasSuffix(name, segment.CleanedSuffix):
			firstCleaned = min(firstCleaned, base)
		}
		kept = append(kept, name)
	}
	// A swap renames its newest segment first. The .swap files from a .cleaned one on are therefore an incomplete set,
	// and the segments that they were to replace are still there.
	kept, err := removeMatching(kept, remove, func(name string, base int64) bool {
		return strings.HasSuffix(name, segment.SwapSuffix) && base >= firstCleaned
	})
	if err != nil {
		return err
	}
	// The .cleaned files go last, because without them those .swap files would look committed.
	kept, err = removeMatching(kept, remove, func(name string, _ int64) bool {
		return strings.HasSuffix(name, segment.CleanedSuffix)
	})
	if err != nil {
		return err
	}
	return finishSwap(fsys, dir, kept, remove)
}

// removeMatching removes the files that match, given their names and offsets, and returns the names of the others.
func removeMatching(names []string, remove func(string) error, matches func(string, int64) bool) ([]string, error) {
	var kept []string
	for _, name := range names {
		offset, _ := segment.FileOffset(name)
		if !matches(name, offset) {
			kept = append(kept, name)
		} else if err := remove(name); err != nil {
			return nil, err
		}
	}
	return kept, nil
}

// finishSwap replaces the segments covered by .swap files with those files.
func finishSwap(fsys vfs.FS, dir string, names []string, remove func(string) error) error {
	isSwap := func(name string) bool { return strings.HasSuffix(name, segment.SwapSuffix) }
	if !slices.ContainsFunc(names, isSwap) {
		return nil
	}
	// The range stays empty if a crash has left the suffix only on indexes.
	from, to := int64(math.MaxInt64), int64(-1)
	for _, name := range names {
		if !strings.HasSuffix(name, ".log"+segment.SwapSuffix) {
			continue
		}
		base, _ := segment.FileOffset(name)
		end, err := endOfFile(fsys, filepath.Join(dir, name), base)
		if err != nil {
			return err
		}
		from = min(from, base)
		to = max(to, end)
	}
	names, err := removeMatching(names, remove, func(name string, base int64) bool {
		return !isSwap(name) && from <= base && base < to
	})
	if err != nil {
		return err
	}
	// Once the suffix is gone, nothing would show that an old segment overlaps a new one.
	if err := fsys.SyncDir(dir); err != nil {
		return err
	}
	for _, name := range names {
		if !isSwap(name) {
			continue
		}
		path := filepath.Join(dir, name)
		if err := fsys.Rename(path, strings.TrimSuffix(path, segment.SwapSuffix)); err != nil {
			return err
		}
	}
	return fsys.SyncDir(dir)
}

// endOfFile returns the offset after the last complete batch of a segment file.
func endOfFile(fsys vfs.FS, path string, base int64) (int64, error) {
	f, err := fsys.OpenFile(path, os.O_RDONLY, 0)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return 0, err
	}
	r := segment.NewHeaderReader(f, size)
	defer r.Close()
	end := base
	for pos := int64(0); ; {
		b, err := r.Header(pos)
		if err == io.EOF || errors.Is(err, segment.ErrTorn) {
			return end, nil
		}
		if err != nil {
			// With an end that is too low, old segments would stay and overlap the new one.
			return 0, err
		}
		end = b.NextOffset()
		pos += int64(b.Length())
	}
}
