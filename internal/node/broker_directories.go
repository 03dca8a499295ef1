package node

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/server/api"
	"github.com/stelelog/stele/internal/server/lifecycle"
)

// directoryOffline is called when log.Dirs takes a directory offline. The replica manager stops its partitions and then
// calls directoryFailed.
func (b *brokerPart) directoryOffline(dir string, cause error) {
	if b.replicas != nil {
		b.replicas.DirectoryOffline(dir, cause)
	}
}

func (b *brokerPart) directoryFailed(dir string, cause error) {
	b.logger.Error("log directory failed", "dir", dir, "cause", cause)
	if len(b.dirs.Online()) == 0 || dir == b.data.MetadataDir {
		b.readiness.NotMet(readyMetadata, "the log directory "+dir+" has failed, so this node stops; repair that disk, and start the node again")
		b.fail(fmt.Errorf("log directory %s failed: %w", dir, cause))
		return
	}
	var offline [][16]byte
	for _, path := range b.dirs.Offline() {
		if id, known := b.data.IDs[path]; known {
			offline = append(offline, id)
		}
	}
	if b.lifecycle != nil {
		b.lifecycle.SetOfflineDirs(offline)
	}
}

func (b *brokerPart) fullDirectories() (ids [][16]byte) {
	for _, path := range b.dirs.Full() {
		ids = append(ids, b.data.IDs[path])
	}
	return ids
}

// loadSampler returns the function that measures this broker for the balancer.
func (b *brokerPart) loadSampler() func() extension.LoadReport {
	sampler, goals := b.replicas.NewLoadSampler(), lifecycle.InternalTopicGoals(b.config)
	return func() extension.LoadReport {
		directories, replicas := sampler.Sample()
		return extension.LoadReport{Directories: directories, InternalTopics: goals, Replicas: replicas}
	}
}

// cordon applies cordoned.log.dirs and reports changes to the controller (KIP-1066).
func (b *brokerPart) cordon(image *metadata.Image) {
	before := b.dirs.Cordoned()
	var named []string
	for _, dir := range lifecycle.Settings(image, b.config, b.id).List(config.CordonedLogDirs) {
		for _, path := range b.config.LogDirs() {
			if api.SameDirectory(dir, path) {
				dir = path
			}
		}
		named = append(named, dir)
	}
	b.dirs.Cordon(named)
	after := b.dirs.Cordoned()
	if slices.Equal(before, after) {
		return
	}
	b.logger.Info("cordoned log directories", "before", before, "after", after)
	ids := [][16]byte{}
	for _, path := range after {
		ids = append(ids, b.data.IDs[path])
	}
	b.lifecycle.SetCordonedDirs(ids)
}
