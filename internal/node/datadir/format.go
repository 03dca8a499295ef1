package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/advertise"
	"github.com/stelelog/stele/internal/security/authn"
	"github.com/stelelog/stele/internal/storage/log"
)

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

	// ScramCredentials are the first users of a new cluster; see authn.ParseScramCredential. Only controllers store
	// them.
	ScramCredentials []string
	FS               vfs.FS // nil for the operating system's
}

// ErrFormatOptions is wrapped by errors for FormatOptions that contradict the node's settings.
var ErrFormatOptions = errors.New("invalid option")

// Format formats the node's missing or empty directories, as its first start would, and returns them with the cluster
// ID.
func Format(c *config.Broker, o FormatOptions) (formatted []string, cluster string, err error) {
	if o.FS == nil {
		o.FS = vfs.OS()
	}
	d, err := Inspect(Options{
		FS: o.FS, Config: c, Logger: slog.New(slog.DiscardHandler), Ledger: nil,
		Addresses: advertise.Addresses{Config: c},
		Format:    o,
	})
	if err != nil {
		return nil, "", err
	}
	if err := errors.Join(slices.Collect(maps.Values(d.Failed))...); err != nil && !o.IgnoreFormatted {
		return nil, "", err
	}
	formatted = d.toFormat()
	if len(formatted) == 0 {
		if o.IgnoreFormatted {
			return []string{}, d.ClusterID, nil
		}
		return nil, "",
			fmt.Errorf("format %s: it is formatted already, for node %d of cluster %s: see `stele storage info`, or "+
				"pass --ignore-formatted",
				c.MetadataDir(), d.id, d.ClusterID)
	}
	logs, err := d.Open(OpenOptions{})
	if err != nil {
		return nil, "", err
	}
	defer d.Close(logs)
	if err := d.FormatNew(logs); err != nil {
		return nil, "", err
	}
	if offline := logs.Offline(); len(offline) > 0 && !o.IgnoreFormatted {
		return nil, "", fmt.Errorf("format %v: not writable; the other directories were formatted", offline)
	}
	return append([]string{}, d.toFormat()...), d.ClusterID, nil
}

// planFormat checks the format options, and plans the format of the directories that are new.
func (d *Directories) planFormat() error {
	c, o := d.config, d.format
	d.bootstrap.Level = cmp.Or(o.MetadataVersion, metadata.LevelLatest)
	if err := d.planFirstUsers(); err != nil {
		return err
	}
	controllers, err := o.checkQuorum(c)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrFormatOptions, err)
	}
	if !c.HasRole("controller") {
		return d.planDirectories()
	}
	d.initialVoters = votersOf(controllers, c.ControllerListeners()[0].Name)
	if err := d.planDirectories(); err != nil {
		return err
	}
	if !d.formatsQuorum() { // the options apply only to the format; the directory says how far it has come since
		d.initialVoters, err = quorum.FormingVoters(d.fs, d.MetadataDir)
		return err
	}
	if d.bootstrap.Level != metadata.LevelLatest && len(c.List(config.ControllerQuorumVoters)) > 1 {
		return fmt.Errorf("%w: --metadata-version %d: a quorum of several voters always starts at level %d",
			ErrFormatOptions, d.bootstrap.Level, metadata.LevelLatest)
	}
	if len(controllers) > 1 && c.String(config.ClusterID) == "" {
		return fmt.Errorf("%w: --initial-controllers requires a cluster ID: set cluster.id to the same value on each "+
			"node",
			ErrFormatOptions)
	}
	for _, v := range d.initialVoters {
		if v.VoterID == d.id {
			d.IDs[d.MetadataDir] = v.VoterDirectoryID
		}
	}
	return nil
}

// planFirstUsers collects the SCRAM credentials of a new cluster, from the settings and from the format options.
func (d *Directories) planFirstUsers() error {
	credentials, err := authn.ParseScramCredentials(d.config.String(config.InitialScramCredentials))
	if err != nil {
		return fmt.Errorf("%s: %w", config.InitialScramCredentials, err)
	}
	for _, text := range d.format.ScramCredentials {
		credential, err := authn.ParseScramCredential(text)
		if err != nil {
			return fmt.Errorf("%w: --add-scram: %w", ErrFormatOptions, err)
		}
		credentials = append(credentials, credential)
	}
	if len(credentials) > 0 && d.bootstrap.Level < metadata.LevelScram {
		return fmt.Errorf("%w: SCRAM needs metadata.version %d", ErrFormatOptions, metadata.LevelScram)
	}
	d.bootstrap.Credentials = credentials
	return nil
}

// checkQuorum returns the initial controllers, or an error if the options contradict each other or the settings.
func (o FormatOptions) checkQuorum(c *config.Broker) ([]config.InitialController, error) {
	staticVoters := len(c.List(config.ControllerQuorumVoters))
	listed := o.InitialControllers != ""
	namesVoters := o.Standalone || listed
	namesVotersTwice := o.Standalone && listed
	namesVotersAndNone := namesVoters && o.NoInitialControllers
	cannotBeAlone := !c.HasRole("controller") || staticVoters > 1
	switch {
	case namesVotersTwice, namesVotersAndNone:
		return nil, errors.New("use only one of --standalone, --initial-controllers and --no-initial-controllers")
	case o.Standalone && cannotBeAlone:
		return nil, errors.New("--standalone requires the controller role and no other nodes in " +
			"controller.quorum.voters")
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
	if len(controllers) > 1 && len(c.List(config.ControllerQuorumBootstrapServers)) == 0 {
		return nil, errors.New("--initial-controllers requires controller.quorum.bootstrap.servers: list the " +
			"controllers there as host:port")
	}
	return controllers, nil
}

// planDirectories inspects the data directories, and rejects a format that would give the node the wrong cluster.
func (d *Directories) planDirectories() error {
	c := d.config
	if err := d.readPlan(); err != nil || !d.formatsQuorum() {
		return err
	}
	if !c.HasRole("controller") {
		if c.String(config.ClusterID) == "" && len(d.toFormat()) == len(d.IDs) {
			return errors.New("a new broker must know its cluster: set cluster.id to the id that " +
				"`stele storage info` shows on a controller")
		}
		return nil
	}
	if len(c.List(config.ControllerQuorumVoters)) > 1 || d.JoinsDynamicQuorum() {
		return nil
	}
	// The only voter would start an empty metadata log, and then rename all its partitions as strays.
	for _, dir := range c.LogDirs() {
		entries, _ := d.fs.ReadDir(dir) // a directory that cannot be read goes offline
		for _, entry := range entries {
			if tp, ok := log.ParsePartitionDir(entry.Name()); ok && tp.Topic != kafka.MetadataTopic {
				return fmt.Errorf("metadata directory %s is empty, but %s holds partitions: mount or restore it, "+
					"or set metadata.log.dir to the directory with the metadata log", d.MetadataDir, dir)
			}
		}
	}
	return nil
}
