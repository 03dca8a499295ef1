package datadir

import (
	"cmp"
	"context"
	"log/slog"

	"github.com/stelelog/stele/internal/base/clock"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/node/advertise"
	"github.com/stelelog/stele/internal/storage/diskspace"
	"github.com/stelelog/stele/internal/storage/log"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Options describes the node whose directories Inspect reads.
type Options struct {
	FS     vfs.FS
	Config *config.Broker
	Logger *slog.Logger
	Ledger *events.Ledger // nil: events are only logged
	// Addresses supplies the endpoints that a new or converted metadata log stores for this voter.
	Addresses advertise.Addresses
	// Format applies to the directories that are new. Its fields IgnoreFormatted and FS are not used.
	Format FormatOptions
}

// Directories are the data directories of one node: its log directories and its metadata directory.
//
// The steps of a start must not run concurrently. After them Plan does not change, and any goroutine may read it.
type Directories struct {
	*Plan

	fs        vfs.FS
	config    *config.Broker
	logger    *slog.Logger
	ledger    *events.Ledger
	id        int32
	addresses advertise.Addresses

	// The state of a quorum that is not formed yet.
	format        FormatOptions
	initialVoters []quorum.Voter   // of a dynamic quorum
	unstarted     bool             // the metadata directory is in Kafka's format, and nothing has run on it
	bootstrap     quorum.Bootstrap // the first records of the cluster

	// minQuorumEpoch is the content of extension.FileMinQuorumEpoch. Once the broker runs, only the goroutine that
	// applies metadata uses it.
	minQuorumEpoch int32
}

// Inspect reads the identity of the directories and plans the format of those that are new. It changes nothing. The
// error wraps ErrFormatOptions if o.Format is invalid, and is a DirectoryError if a directory cannot be used.
func Inspect(o Options) (*Directories, error) {
	d := &Directories{
		fs: o.FS, config: o.Config, logger: o.Logger, ledger: o.Ledger, id: int32(o.Config.Int(config.NodeID)),
		addresses: o.Addresses, format: o.Format,
	}
	if err := d.planFormat(); err != nil {
		return nil, err
	}
	return d, nil
}

// readPlan sets Plan, and rejects the directories of a later release. It changes nothing.
func (d *Directories) readPlan() (err error) {
	c := d.config
	d.Plan, err = newPlan(d.fs, c.LogDirs(), c.MetadataDir(), d.id, c.String(config.ClusterID))
	if err != nil {
		return err
	}
	if !c.HasRole("controller") {
		// A broker never updates a metadata log that Kafka has left, so a feature there may have been downgraded since.
		// Its format level is in meta.properties, and the controller checks its features when it registers.
		return nil
	}
	if err := quorum.CheckFormat(d.fs, d.MetadataDir); err != nil {
		return &DirectoryError{Dir: d.MetadataDir, Reason: "cannot be used (nothing was changed)", Err: err}
	}
	return nil
}

// Identity returns the cluster, node and metadata directory IDs that identify this node in the quorum.
func (d *Directories) Identity() quorum.Identity {
	return quorum.Identity{ClusterID: d.ClusterID, NodeID: d.id, DirectoryID: d.IDs[d.MetadataDir]}
}

// OpenOptions are the fields of log.DirsOptions that only a running node needs.
type OpenOptions struct {
	FS           vfs.FS // for the logs; nil: that of the Directories
	OnEvent      func(log.Event)
	OnOffline    func(dir string, cause error)
	MaxOpenFiles int
	Clocks       *clock.Majority
}

// Open creates and locks the log directories. Call FormatNew next, and Close in the end, also if FormatNew fails.
func (d *Directories) Open(o OpenOptions) (*log.Dirs, error) {
	if err := d.removeStaleMarkers(d.fs); err != nil {
		return nil, err
	}
	logs, err := log.OpenDirs(log.DirsOptions{
		FS: cmp.Or(o.FS, d.fs), Paths: d.config.LogDirs(),
		RecoveryThreads: d.config.Int(config.NumRecoveryThreadsPerDataDir),
		Logger:          d.logger, Ledger: d.ledger, OnEvent: o.OnEvent, OnOffline: o.OnOffline, Failed: d.Failed,
		Clocks: o.Clocks, MaxOpenFiles: o.MaxOpenFiles, JournalBytes: d.config.Long(config.LogFlushJournalBytes),
		Limits: diskspace.Limits{
			Soft: d.config.Long(config.LogDirSoftLimitBytes), Reserve: d.config.Long(config.LogDirReserveBytes),
		},
	})
	if err != nil {
		d.removeMissing(d.fs)
		return nil, err
	}
	d.exclude(logs.Offline())
	return logs, nil
}

// FormatNew formats the directories that are new. If that fails, it removes what it wrote and abandons logs.
func (d *Directories) FormatNew(logs *log.Dirs) error {
	var formatQuorum func(string, kafka.UUID) error
	if d.config.HasRole("controller") {
		formatQuorum = d.formatQuorum
	}
	metadataDirIsNew := d.formatsQuorum()
	if err := d.apply(d.fs, formatQuorum); err != nil {
		d.undo(d.fs)
		logs.Abandon()
		d.removeMissing(d.fs)
		return err
	}
	if metadataDirIsNew {
		d.logger.Info("formatted data directories", "cluster", d.ClusterID, "node", d.id, "metadataDir", d.MetadataDir)
	}
	return nil
}

// Close closes the result of Open, and logs a failure.
func (d *Directories) Close(logs *log.Dirs) {
	// If the broker never registered, the previous clean shutdown epoch remains valid.
	if err := logs.Close(context.Background(), CleanBrokerEpoch(logs)); err != nil {
		d.logger.Warn("log directories were not closed cleanly", "cause", err)
	}
}

// CleanBrokerEpoch returns the previous run's broker epoch if it shut down cleanly, and otherwise -1.
func CleanBrokerEpoch(logs *log.Dirs) int64 {
	if epoch, ok := logs.CleanBrokerEpoch(); ok {
		return epoch
	}
	return -1
}
