package node

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/metrics"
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

// DescribeDirectories reads the node's directories without locking them. It returns an error for each one that is
// unformatted, unreadable or does not match the settings.
func DescribeDirectories(fsys vfs.FS, c *config.Broker) (views []DirectoryInfo, errs []error) {
	dirs := slices.Clone(c.LogDirs())
	if !slices.Contains(dirs, c.MetadataDir()) {
		dirs = append(dirs, c.MetadataDir())
	}
	cluster, node := c.String("cluster.id"), int32(c.Int("node.id"))
	for _, dir := range dirs {
		view := DirectoryInfo{Dir: dir, Metadata: dir == c.MetadataDir(), State: "formatted"}
		failure := func(state, todo string) {
			view.State = state
			errs = append(errs, fmt.Errorf("directory %s %s: %s", dir, state, todo))
		}
		text, err := vfs.ReadFile(fsys, filepath.Join(dir, "meta.properties"))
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

// FormatOptions correspond to the flags of `stele storage format`.
type FormatOptions struct {
	// MetadataVersion is that of a new cluster, or 0 for the latest. Several static voters need the latest.
	MetadataVersion metadata.Level
	IgnoreFormatted bool // succeed if directories are already formatted or unusable

	// At most one of the next three fields may be set. They say how a dynamic quorum begins (KIP-853).

	Standalone bool // this controller is the only initial voter
	// InitialControllers lists the initial voters; see config.ParseInitialControllers. Brokers ignore it.
	InitialControllers   string
	NoInitialControllers bool // this controller waits to be added

	// ScramCredentials are the first users of a new cluster; see authn.ParseScramCredential. Only controllers store them.
	ScramCredentials []string
	FS               vfs.FS // nil for the operating system's
}

// ErrFormatOptions is wrapped by errors for FormatOptions that contradict the node's settings.
var ErrFormatOptions = errors.New("invalid option")

// Format formats the node's missing or empty directories, as its first start would, and returns them with the cluster
// ID.
func Format(c *config.Broker, o FormatOptions) (formatted []string, cluster string, err error) {
	opts := Options{FS: o.FS, Format: o}.withDefaults()
	n := &Node{
		config: c, fs: opts.FS, opts: opts, logger: slog.New(slog.DiscardHandler), id: int32(c.Int("node.id")),
		readiness: telemetry.NewReadiness(),
	}
	if err := n.planFormat(); err != nil {
		return nil, "", err
	}
	if err := errors.Join(slices.Collect(maps.Values(n.plan.Failed))...); err != nil && !o.IgnoreFormatted {
		return nil, "", err
	}
	formatted = n.plan.Fresh()
	if len(formatted) == 0 {
		if o.IgnoreFormatted {
			return []string{}, n.plan.ClusterID, nil
		}
		return nil, "",
			fmt.Errorf("format %s: it is formatted already, for node %d of cluster %s: see `stele storage info`, or pass --ignore-formatted",
				c.MetadataDir(), n.id, n.plan.ClusterID)
	}
	defer n.Kill()
	if err := n.openDirectories(); err != nil {
		return nil, "", err
	}
	if offline := n.dirs.Offline(); len(offline) > 0 && !o.IgnoreFormatted {
		return nil, "", fmt.Errorf("format %v: not writable; the other directories were formatted", offline)
	}
	return append([]string{}, n.plan.Fresh()...), n.plan.ClusterID, nil
}

// planFormat checks the format options, and plans the format of the directories that are new.
func (n *Node) planFormat() error {
	c, o := n.config, n.opts.Format
	n.bootstrap.Level = cmp.Or(o.MetadataVersion, metadata.LevelLatest)
	for _, text := range o.ScramCredentials {
		credential, err := authn.ParseScramCredential(text)
		if err == nil && n.bootstrap.Level < metadata.LevelScram {
			err = fmt.Errorf("SCRAM needs metadata.version %d", metadata.LevelScram)
		}
		if err != nil {
			return fmt.Errorf("%w: --add-scram: %w", ErrFormatOptions, err)
		}
		n.bootstrap.Credentials = append(n.bootstrap.Credentials, credential)
	}
	controllers, err := o.checkQuorum(c)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrFormatOptions, err)
	}
	if !c.HasRole("controller") {
		return n.planDirectories()
	}
	n.initialVoters = votersOf(controllers, c.ControllerListeners()[0].Name)
	if err := n.planDirectories(); err != nil {
		return err
	}
	if !n.plan.FormatsQuorum() { // the options apply only to the format; the directory says how far it has come since
		n.initialVoters, err = quorum.FormingVoters(n.fs, n.plan.MetadataDir)
		return err
	}
	if n.bootstrap.Level != metadata.LevelLatest && len(c.List("controller.quorum.voters")) > 1 {
		return fmt.Errorf("%w: --metadata-version %d: a quorum of several voters always starts at level %d",
			ErrFormatOptions, n.bootstrap.Level, metadata.LevelLatest)
	}
	if len(controllers) > 1 && c.String("cluster.id") == "" {
		return fmt.Errorf("%w: --initial-controllers requires a cluster ID: set cluster.id to the same value on each node",
			ErrFormatOptions)
	}
	for _, v := range n.initialVoters {
		if v.VoterID == n.id {
			n.plan.IDs[n.plan.MetadataDir] = v.VoterDirectoryID
		}
	}
	return nil
}

// checkQuorum returns the initial controllers, or an error if the options contradict each other or the settings.
func (o FormatOptions) checkQuorum(c *config.Broker) ([]config.InitialController, error) {
	staticVoters := len(c.List("controller.quorum.voters"))
	listed := o.InitialControllers != ""
	switch {
	case (o.Standalone && listed) || (o.NoInitialControllers && (o.Standalone || listed)):
		return nil, errors.New("use only one of --standalone, --initial-controllers and --no-initial-controllers")
	case o.Standalone && (!c.HasRole("controller") || staticVoters > 1):
		return nil, errors.New("--standalone requires the controller role and no other nodes in controller.quorum.voters")
	case !listed:
		return nil, nil
	case staticVoters > 0:
		return nil, errors.New("--initial-controllers is for a dynamic quorum: replace controller.quorum.voters with " +
			"controller.quorum.bootstrap.servers, or omit the option")
	}
	controllers, err := config.ParseInitialControllers(o.InitialControllers)
	if err != nil {
		return nil, fmt.Errorf("--initial-controllers: %w", err)
	}
	if len(controllers) > 1 && len(c.List("controller.quorum.bootstrap.servers")) == 0 {
		return nil, errors.New("--initial-controllers requires controller.quorum.bootstrap.servers: list the " +
			"controllers there as host:port")
	}
	return controllers, nil
}

// planDirectories inspects the data directories, and rejects a format that would give the node the wrong cluster.
func (n *Node) planDirectories() (err error) {
	c := n.config
	n.plan, err = newDirectoryPlan(n.fs, c.LogDirs(), c.MetadataDir(), n.id, c.String("cluster.id"))
	if err != nil || !n.plan.FormatsQuorum() {
		return err
	}
	if !c.HasRole("controller") {
		if c.String("cluster.id") == "" && len(n.plan.Fresh()) == len(n.plan.IDs) {
			return errors.New("a new broker must know its cluster: set cluster.id to the id that " +
				"`stele storage info` shows on a controller")
		}
		return nil
	}
	if len(c.List("controller.quorum.voters")) > 1 || n.joinsDynamicQuorum() {
		return nil
	}
	// The only voter would start an empty metadata log, and then rename all its partitions as strays.
	for _, dir := range c.LogDirs() {
		entries, _ := n.fs.ReadDir(dir) // a directory that cannot be read goes offline
		for _, entry := range entries {
			if tp, ok := log.ParsePartitionDir(entry.Name()); ok && tp.Topic != kafka.MetadataTopic {
				return fmt.Errorf("metadata directory %s is empty, but %s holds partitions: mount or restore it, "+
					"or set metadata.log.dir to the directory with the metadata log", n.plan.MetadataDir, dir)
			}
		}
	}
	return nil
}
