package node

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/stelelog/stele/internal/base/chans"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/document"
)

// arrivalsSaveInterval is how many of the latest samples a crash can lose. The arrival of a record from that time is then
// only known to within the interval and the downtime.
const arrivalsSaveInterval = 10 * time.Minute

func (b *brokerPart) arrivalsPath() string {
	return filepath.Join(b.data.MetadataDir, extension.FileArrivals)
}

// loadArrivals reads when the records of this broker's partitions have arrived. Without the file, their timestamps count.
func (b *brokerPart) loadArrivals() {
	var saved []extension.PartitionArrivals
	data, err := vfs.ReadFile(b.fs, b.arrivalsPath())
	if err == nil {
		err = document.Decode(data, &saved)
	}
	if err == nil {
		b.replicas.RestoreArrivals(saved)
	} else if !errors.Is(err, fs.ErrNotExist) {
		b.logger.Warn("failed to read when the records have arrived; the delay of older records counts from their timestamps",
			"file", b.arrivalsPath(), "cause", err)
	}
}

// keepArrivalsSaved writes the samples to the disk at intervals, and a last time when ctx ends.
func (b *brokerPart) keepArrivalsSaved(ctx context.Context) {
	for isLast := false; !isLast; {
		isLast = !chans.Sleep(ctx, arrivalsSaveInterval)
		samples := b.replicas.Arrivals()
		if len(samples) == 0 {
			continue
		}
		if err := vfs.WriteFileAtomic(b.fs, b.arrivalsPath(), document.Encode(samples)); err != nil {
			// A full or failed disk has a finding of its own.
			b.logger.Debug("failed to save when the records have arrived", "file", b.arrivalsPath(), "cause", err)
		}
	}
}
