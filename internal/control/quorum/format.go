package quorum

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// bootstrapName is the file that Kafka up to 4.3 writes at format time; later ones put the same records into the 0-0
// checkpoint. Both are written here.
const bootstrapName = "bootstrap.checkpoint"

// FormatOptions configures Format.
type FormatOptions struct {
	FS       vfs.FS
	Dir      string // the metadata directory; it exists
	Identity Identity
	// Voters are all members of the new quorum with their directory ids, this node among them.
	Voters []Voter
	// Bootstrap holds the cluster's initial records, starting with the metadata.version feature level.
	Bootstrap []metadata.Record
	Now       func() time.Time // nil: time.Now
}

// ErrFormatted means that the directory already has quorum state.
var ErrFormatted = errors.New("the metadata directory is formatted already")

// Format writes the bootstrap records and then the quorum state, which marks completion, so an interrupted Format can
// be retried. It does not write meta.properties. It returns ErrFormatted rather than overwrite existing state, which
// could forget a vote.
func Format(o FormatOptions) error {
	if !slices.ContainsFunc(o.Voters, func(v Voter) bool {
		return v.VoterID == o.Identity.NodeID && v.VoterDirectoryID == o.Identity.DirectoryID
	}) {
		return fmt.Errorf("%s is not among the voters", o.Identity)
	}
	return format(o, initialState(o.Identity, o.Voters))
}

// FormatNoVoter is like Format with an empty voter set. The controller cannot vote until a quorum adds it.
func FormatNoVoter(o FormatOptions) error {
	return format(o, state{self: o.Identity, membership: &pb.ConfState{}})
}

// format writes the bootstrap records and then st, which completes the directory.
func format(o FormatOptions, st state) error {
	if err := WriteBootstrap(o); err != nil {
		return err
	}
	return writeState(o.FS, partitionDir(o.Dir), &st)
}

// WriteBootstrap is the first step of Format. It stores the bootstrap records of a voter that does not know the other
// voters yet. The checkpoint begins with the control records in head.
func WriteBootstrap(o FormatOptions, head ...metadata.ControlRecord) error {
	if o.Now == nil {
		o.Now = time.Now
	}
	o.FS = vfs.Confidential(o.FS) // the bootstrap records may have SCRAM keys
	level, err := bootstrapLevel(o.Bootstrap)
	if err != nil {
		return err
	}
	var values [][]byte
	for _, rec := range o.Bootstrap {
		value, err := metadata.AppendRecord(nil, rec, level.RecordVersion(rec))
		if err != nil {
			return err
		}
		values = append(values, value)
	}
	dir := partitionDir(o.Dir)
	if err := o.FS.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	// Without this, a crash could lose the new directory together with the synced files in it.
	if err := o.FS.SyncDir(o.Dir); err != nil {
		return err
	}
	if _, err := o.FS.Stat(filepath.Join(dir, extension.FileRaftState)); err == nil {
		return fmt.Errorf("%s: %w", dir, ErrFormatted)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := writeSnapshot(o.FS, dir, SnapshotID{}, o.Now().UnixMilli(), slices.Values(values), head...); err != nil {
		return err
	}
	checkpoint, err := vfs.ReadFile(o.FS, filepath.Join(dir, SnapshotID{}.file()))
	if err != nil {
		return err
	}
	return vfs.WriteFileAtomic(o.FS, filepath.Join(o.Dir, bootstrapName), checkpoint)
}

// DenyOthers makes the metadata log in a metadata directory inaccessible to users other than its owner and group. Kafka
// leaves it open to everyone. The log need not exist.
func DenyOthers(fsys vfs.FS, metadataDir string) error {
	var failures error
	for _, name := range []string{partitionDir(metadataDir), filepath.Join(metadataDir, bootstrapName)} {
		if err := fsys.DenyOthers(name); !errors.Is(err, fs.ErrNotExist) {
			failures = errors.Join(failures, err)
		}
	}
	return failures
}

// bootstrapLevel returns the metadata.version in the bootstrap records, or an error if there is none.
func bootstrapLevel(records []metadata.Record) (metadata.Level, error) {
	for _, rec := range records {
		if f, ok := rec.(*metadata.FeatureLevelRecord); ok && f.Name == metadata.FeatureMetadataVersion {
			return metadata.Level(f.FeatureLevel), nil
		}
	}
	return 0, errors.New("bootstrap records do not specify metadata.version")
}

// Bootstrap is the initial state of a cluster. The first active controller applies its own.
type Bootstrap struct {
	Level       metadata.Level
	Credentials []metadata.Record // SCRAM credentials (KIP-900)
}

// Records returns the content of a bootstrap checkpoint.
func (b Bootstrap) Records() []metadata.Record {
	return append(metadata.BootstrapRecords(b.Level), b.Credentials...)
}

// ReadBootstrap reads the 0-0 checkpoint, falling back to bootstrap.checkpoint and then to the latest level.
func ReadBootstrap(fsys vfs.FS, dir string) (Bootstrap, error) {
	for _, name := range []string{
		filepath.Join(partitionDir(dir), SnapshotID{}.file()), filepath.Join(dir, bootstrapName),
	} {
		var records []metadata.Record
		err := readSnapshot(fsys, name, func(value []byte) error {
			rec, _, err := metadata.DecodeRecord(value)
			records = append(records, rec)
			return err
		})
		// Kafka up to 4.3 writes no 0-0 checkpoint, or one with only control records.
		noRecords := err == nil && len(records) == 0
		if errors.Is(err, fs.ErrNotExist) || noRecords {
			continue
		}
		if err != nil {
			return Bootstrap{}, err
		}
		level, err := bootstrapLevel(records)
		credentials := slices.DeleteFunc(records, func(rec metadata.Record) bool {
			_, credential := rec.(*metadata.UserScramCredentialRecord)
			return !credential
		})
		return Bootstrap{Level: level, Credentials: credentials}, err
	}
	return Bootstrap{Level: metadata.LevelLatest}, nil
}

// initialState returns the state of a newly formatted voter. The first batch gets raft index 2, which forces an empty
// node to start from a snapshot and so learn the full voter set. From log entries alone it could conclude that it is
// the only voter.
func initialState(self Identity, voters []Voter) state {
	start := position{Index: 1}
	members := &pb.ConfState{}
	for _, v := range voters {
		members.Voters = append(members.Voters, raftIDOf(v))
	}
	return state{self: self, commit: start.Index, base: start, snapshot: start, membership: members, voters: voters}
}
