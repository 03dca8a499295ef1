package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/document"
)

// ReadMinQuorumEpoch loads MinQuorumEpoch from its file, which does not exist before the first quorum recovery.
func (d *Directories) ReadMinQuorumEpoch() error {
	name := filepath.Join(d.MetadataDir, extension.FileMinQuorumEpoch)
	text, err := vfs.ReadFile(d.fs, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if err := document.Decode(text, &d.minQuorumEpoch); err != nil {
		return fmt.Errorf("%s cannot be read (%w): make sure that no controller of a replaced quorum runs, and remove it",
			name, err)
	}
	return nil
}

// MinQuorumEpoch returns the first epoch of the latest quorum generation that the broker has followed, or 0.
func (d *Directories) MinQuorumEpoch() int32 { return d.minQuorumEpoch }

// FollowGeneration durably records the generation of a quorum epoch, so that the broker never follows an earlier quorum
// again. isNew is false if the broker has already followed that generation or a later one.
func (d *Directories) FollowGeneration(epoch int32) (isNew bool, err error) {
	start := metadata.GenerationStart(epoch)
	if start <= d.minQuorumEpoch {
		return false, nil
	}
	name := filepath.Join(d.MetadataDir, extension.FileMinQuorumEpoch)
	if err := vfs.WriteFileAtomic(d.fs, name, document.Encode(start)); err != nil {
		return false, err
	}
	d.minQuorumEpoch = start
	return true, nil
}

// SaveMetadata stores a copy of a broker's metadata for `stele quorum report`. The copy includes credentials, so only
// its owner can read the file.
func (d *Directories) SaveMetadata(image *metadata.Image, kraftVersion int16) error {
	saved, err := metadata.NewCopy(image)
	if err != nil {
		return err
	}
	saved.KRaftVersion = kraftVersion
	data := document.Encode(saved)
	return vfs.WritePrivateFileAtomic(d.fs, filepath.Join(d.MetadataDir, extension.FileMetadataCopy), data)
}

// readSavedMetadata returns the copy that SaveMetadata stored, or nil.
func (d *Directories) readSavedMetadata() (*metadata.Copy, error) {
	name := filepath.Join(d.MetadataDir, extension.FileMetadataCopy)
	data, err := vfs.ReadFile(d.fs, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	c := new(metadata.Copy)
	if err == nil {
		err = document.Decode(data, c)
	}
	if err == nil {
		_, err = c.Image()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return c, nil
}
