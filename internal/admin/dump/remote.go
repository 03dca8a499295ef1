package dump

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/stelelog/stele/internal/storage/tier"
)

// Suffixes of the objects in a remote store that can be dumped, from a file:// store or after a download.
const (
	segmentObject = ".segment"
	savedManifest = ".replaced"
)

// batchBytes returns the number of bytes of batches at the start of a file.
func batchBytes(path string) (int64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	if filepath.Ext(path) != segmentObject {
		return info.Size(), nil
	}
	if batches, err := tier.BatchBytes(f, info.Size()); err == nil {
		return batches, nil
	}
	return info.Size(), nil // the trailer is damaged, which the dump reports after the last batch
}

// replacedLog prints the segment objects of a saved manifest that are next to it. Retention may have deleted the oldest,
// which the current remote log shared.
func (d *dumper) replacedLog(path string) error {
	objects, err := tier.SavedObjects(context.Background(), tier.NewDirectory(d.fs, filepath.Dir(path)),
		filepath.Base(path))
	if err != nil {
		return d.broken(path, "%v", err)
	}
	for _, e := range objects {
		object := filepath.Join(filepath.Dir(path), e.Object)
		if _, err = os.Stat(object); err == nil {
			err = d.file(object)
		} else {
			err = d.line(path, "missingObject", fmt.Sprintf("offsets %d to %d are not in this directory", e.Start, e.End-1),
				map[string]any{"startOffset": e.Start, "endOffset": e.End})
		}
		if err != nil {
			return err
		}
	}
	return nil
}
