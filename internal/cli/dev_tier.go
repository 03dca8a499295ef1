package cli

import (
	"net/url"
	"os"
	"path/filepath"
)

// enableTiering adds the settings of --tiered, before those of --set. A cluster that has a store keeps using it without
// the flag, because its tiered partitions would otherwise be offline.
func (o *devOptions) enableTiering() error {
	store := url.URL{Scheme: "file", Path: filepath.Join(o.dataDir, "remote")}
	if _, err := os.Stat(store.Path); err != nil && !o.tiered {
		return nil
	}
	o.set = append([]string{
		"remote.log.storage.system.enable=true", "remote.log.storage.url=" + store.String(),
		"remote.log.manager.task.interval.ms=1000", "remote.log.storage.snapshot.interval.ms=5000",
	}, o.set...)
	return os.MkdirAll(store.Path, 0o755)
}
