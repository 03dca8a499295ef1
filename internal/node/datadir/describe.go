package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
)

// DirectoryInfo is the identity and state of one data directory.
type DirectoryInfo struct {
	Dir       string `json:"dir"`
	Metadata  bool   `json:"metadata"` // it holds the metadata log
	State     string `json:"state"`
	Cluster   string `json:"cluster,omitempty"`
	Node      *int32 `json:"node,omitempty"`
	Directory string `json:"directory,omitempty"`
	Quorum    string `json:"quorum,omitempty"`
}

// Describe reads the node's directories without locking them. It returns an error for each one that is
// unformatted, unreadable or does not match the settings.
func Describe(fsys vfs.FS, c *config.Broker) (views []DirectoryInfo, errs []error) {
	dirs := slices.Clone(c.LogDirs())
	if !slices.Contains(dirs, c.MetadataDir()) {
		dirs = append(dirs, c.MetadataDir())
	}
	cluster, node := c.String(config.ClusterID), int32(c.Int(config.NodeID))
	for _, dir := range dirs {
		view := DirectoryInfo{Dir: dir, Metadata: dir == c.MetadataDir(), State: "formatted"}
		failure := func(state, todo string) {
			view.State = state
			errs = append(errs, fmt.Errorf("directory %s %s: %s", dir, state, todo))
		}
		text, err := vfs.ReadFile(fsys, filepath.Join(dir, metaPropertiesName))
		props := metadata.MetaProperties{}
		if err == nil {
			props, err = metadata.ParseMetaProperties(text)
		}
		switch {
		case errors.Is(err, fs.ErrNotExist):
			failure("is not formatted", "run `stele storage format`, or let `stele serve` format it at its first start")
		case err != nil:
			failure("cannot be read", err.Error())
		default:
			view.Cluster, view.Node = props.ClusterID, props.NodeID
			if props.DirectoryID != kafka.ZeroUUID {
				view.Directory = props.DirectoryID.String()
			}
			switch {
			case cluster != "" && cluster != props.ClusterID:
				failure("belongs to another cluster",
					fmt.Sprintf("cluster.id is %s in the settings and %s in meta.properties", cluster, props.ClusterID))
			case props.NodeID != nil && *props.NodeID != node:
				failure("belongs to another node",
					fmt.Sprintf("node.id is %d in the settings and %d in meta.properties", node, *props.NodeID))
			}
			if cluster == "" {
				cluster = props.ClusterID
			}
			if view.Metadata {
				view.Quorum = quorumState(fsys, dir)
			}
		}
		views = append(views, view)
	}
	return views, errs
}

// quorumState summarizes the quorum state in a metadata directory.
func quorumState(fsys vfs.FS, dir string) string {
	forming, err := quorum.Forming(fsys, dir)
	if err != nil {
		return err.Error()
	}
	if forming {
		return "waiting for the other voters"
	}
	if _, ok := quorum.StoredDirectoryID(fsys, dir); ok {
		return "controller"
	}
	if _, err := fsys.Stat(filepath.Join(dir, kafka.MetadataTopic+"-0")); err == nil {
		if found, err := quorum.InspectKafka(fsys, dir, -1); err == nil && found != nil && found.Unstarted() {
			return "not started yet"
		}
		return "Apache Kafka: taken over at the next start"
	}
	return "none (broker only)"
}
