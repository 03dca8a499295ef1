package quorum

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/fsck"
	"github.com/stelelog/stele/internal/storage/leaderepoch"
	"github.com/stelelog/stele/internal/storage/log"
)

// KafkaLog describes a metadata log last written by Apache Kafka. TakeOver converts it.
type KafkaLog struct {
	Dir string // the partition directory
	// Image is the cluster at EndOffset, without a metadata transaction that was left open.
	Image *metadata.Image
	// EndOffset, Epoch and Timestamp (max timestamp, in milliseconds) describe the last complete batch.
	EndOffset int64
	Epoch     int32
	Timestamp int64
	// QuorumEpoch is the highest epoch in which this node may have voted. It is at least Epoch.
	QuorumEpoch int32
	// Voters holds the node IDs of Kafka's voters, if recorded.
	Voters []int32
	// KRaftVersion is 1 for a dynamic quorum (KIP-853). VoterSet is then its latest Voters record.
	KRaftVersion int16
	VoterSet     []Voter
	// Torn describes a torn write after EndOffset, or is empty.
	Torn string
	// Returned is set if Stele used the directory before Kafka last did.
	Returned bool
}

// KafkaLogError means that a metadata log written by Kafka is unreadable. No files were modified.
type KafkaLogError struct {
	File string
	Err  error
}

func (e *KafkaLogError) Error() string {
	return fmt.Sprintf("metadata log of Apache Kafka: %s: %v", e.File, e.Err)
}
func (e *KafkaLogError) Unwrap() error { return e.Err }

// InspectKafka reads the metadata log without modifying it. It returns nil if there is no log or Stele wrote it last.
// That includes a Stele log that lost raft-state, which Open rejects because its vote is unknown.
func InspectKafka(fsys vfs.FS, metadataDir string, nodeID int32) (*KafkaLog, error) {
	dir := partitionDir(metadataDir)
	entries, err := fsys.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	k := &kafkaReader{fs: fsys, KafkaLog: KafkaLog{Dir: dir, Epoch: -1, QuorumEpoch: -1}}
	owner, err := k.readOwner()
	if err != nil || owner == ownedByStele {
		return nil, err
	}
	formatted := owner == returnedToKafka
	if !formatted {
		// A directory that awaits quorum formation was not formatted by Kafka.
		if forming, err := Forming(fsys, metadataDir); err != nil || forming {
			return nil, err
		}
	}
	if err := k.read(entries); err != nil {
		return nil, err
	}
	switch {
	case k.writtenByKafka && k.EndOffset > 0:
		// A Kafka node wrote the log, even if it followed a Stele leader.
	case formatted && k.leader != kafkaLeader:
		// Stele has run here, and no Kafka leader has followed. The newer epoch is no proof of a Kafka node.
		return nil, nil
	case k.leader == steleLeader:
		// Stele led last and raft-state is missing. A takeover would let the node vote again in an epoch in which it
		// has voted.
		return nil, nil
	case k.leader == noLeader && k.EndOffset > 0 && !k.registeredByKafka(nodeID):
		// Retention has deleted every LeaderChange, and this node's registration is not Kafka's. Assume the same.
		return nil, nil
	case k.EndOffset == 0 && !k.bootstrap:
		return nil, nil // unformatted
	}
	k.Returned = formatted
	return &k.KafkaLog, nil
}

// leaderKind identifies which implementation led last. Kafka's LeaderChange has a leader ID; Stele's has -1.
type leaderKind uint8

const (
	noLeader leaderKind = iota
	kafkaLeader
	steleLeader
)

// kafkaReader reads a log into a KafkaLog.
type kafkaReader struct {
	KafkaLog
	fs        vfs.FS
	leader    leaderKind
	since     uint64 // Kafka's leaders up to this epoch preceded Stele's use of the directory, and are ignored
	bootstrap bool   // a bootstrap checkpoint exists, so the directory was formatted
	delta     *metadata.Delta
	// writtenByKafka is set if quorum-state has the format of a dynamic quorum, which only Kafka writes.
	writtenByKafka bool
}

// ownership says whether raft-state describes the log in its directory.
type ownership uint8

const (
	// noRaftState: Stele has never used the directory, or has lost the file.
	noRaftState ownership = iota
	// ownedByStele: raft-state is current, or is corrupt, which Open reports.
	ownedByStele
	// returnedToKafka: raft-state is obsolete, because the files show activity that it does not know of.
	returnedToKafka
)

// readOwner compares raft-state with the files that Kafka would have changed since.
func (k *kafkaReader) readOwner() (ownership, error) {
	// An unreadable quorum-state is no evidence here. read reports it, unless Stele owns the directory.
	if text, err := vfs.ReadFile(k.fs, filepath.Join(k.Dir, quorumStateName)); err == nil {
		q, err := metadata.ParseQuorumState(text)
		k.writtenByKafka = err == nil && q.DataVersion > 0
	}
	data, err := vfs.ReadFile(k.fs, filepath.Join(k.Dir, extension.FileRaftState))
	if errors.Is(err, fs.ErrNotExist) {
		return noRaftState, nil
	}
	if err != nil {
		return noRaftState, err
	}
	st, err := decodeState(data)
	if err != nil {
		return ownedByStele, nil
	}
	newest, err := k.newestEpoch()
	if err != nil {
		return ownedByStele, err
	}
	// Stele writes a term to raft-state before any other file has it.
	laterEpoch := uint64(newest) > st.term
	// Kafka can also fill the log of a controller that Stele left empty and without a vote, within the same epoch.
	filledByKafka := k.writtenByKafka && len(st.voters) == 0 && !st.reset
	if !laterEpoch && !filledByKafka {
		return ownedByStele, nil
	}
	k.since = st.term
	k.QuorumEpoch = int32(st.term)
	return returnedToKafka, nil
}

// newestEpoch returns the highest epoch in leader-epoch-checkpoint and quorum-state, or 0. Unparsable files are
// ignored.
func (k *kafkaReader) newestEpoch() (int32, error) {
	newest := int32(0)
	text, err := vfs.ReadFile(k.fs, filepath.Join(k.Dir, leaderepoch.CheckpointName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if cache, err := leaderepoch.Parse(text); err == nil {
		if last, ok := cache.Latest(); ok {
			newest = last.Epoch
		}
	}
	text, err = vfs.ReadFile(k.fs, filepath.Join(k.Dir, quorumStateName))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if q, err := metadata.ParseQuorumState(text); err == nil {
		newest = max(newest, q.LeaderEpoch)
	}
	return newest, nil
}

// segmentNameLength is the length of a segment's file name: 20 digits and ".log".
const segmentNameLength = 24

// read replays the latest snapshot among entries, and then the segments.
func (k *kafkaReader) read(entries []fs.DirEntry) error {
	var snapshots []SnapshotID
	var segments []string
	for _, e := range entries {
		if id, ok := parseSnapshotName(e.Name()); ok {
			snapshots = append(snapshots, id)
		} else if strings.HasSuffix(e.Name(), ".log") && len(e.Name()) == segmentNameLength {
			segments = append(segments, e.Name())
		}
	}
	slices.SortFunc(snapshots, compareSnapshots)
	slices.Sort(segments)
	k.delta = metadata.NewDelta(metadata.EmptyImage())
	if slices.Contains(snapshots, SnapshotID{}) {
		if err := k.format(); err != nil {
			return err
		}
	}
	k.bootstrap = k.bootstrap || k.exists(filepath.Join(filepath.Dir(k.Dir), bootstrapName))
	// The bootstrap checkpoint is no snapshot of the log: the first leader appends its records again.
	if n := len(snapshots); n > 0 && snapshots[n-1] != (SnapshotID{}) {
		if err := k.snapshot(snapshots[n-1]); err != nil {
			return err
		}
	}
	for i, name := range segments {
		if err := k.segment(name, i == len(segments)-1); err != nil {
			return err
		}
	}
	img := k.delta.Apply(k.EndOffset-1, k.Epoch)
	// A controller would abort an open metadata transaction when it becomes active (KIP-868).
	k.Image = img.Stable()
	return k.quorumState()
}

func (k *kafkaReader) exists(name string) bool {
	_, err := k.fs.Stat(name)
	return err == nil
}

// format reads the bootstrap checkpoint. It applies only the control records.
func (k *kafkaReader) format() error {
	k.bootstrap = true
	return k.file(filepath.Join(k.Dir, SnapshotID{}.file()), func(metadata.Record) error { return nil })
}

// snapshot loads a snapshot as the initial image.
func (k *kafkaReader) snapshot(id SnapshotID) error {
	name := filepath.Join(k.Dir, id.file())
	err := k.file(name, func(rec metadata.Record) error { return k.delta.Replay(rec, id.EndOffset-1) })
	k.EndOffset, k.Epoch = id.EndOffset, id.Epoch
	return err
}

// file reads a snapshot's records, and takes note of its control records.
func (k *kafkaReader) file(name string, f func(metadata.Record) error) error {
	err := readSnapshotWith(k.fs, name, func(value []byte) error {
		rec, _, err := metadata.DecodeRecord(value)
		if err != nil {
			return err
		}
		return f(rec)
	}, func(rec metadata.ControlRecord) {
		if h, ok := rec.(*metadata.SnapshotHeader); ok {
			k.Timestamp = max(k.Timestamp, h.LastContainedLogTimestamp)
		}
		k.control(rec, 0)
	})
	if err != nil {
		return &KafkaLogError{File: name, Err: err}
	}
	return nil
}

// control updates the quorum information from a control record.
func (k *kafkaReader) control(rec metadata.ControlRecord, at int32) {
	switch rec := rec.(type) {
	case *metadata.LeaderChange:
		if rec.LeaderID < 0 {
			// Only Stele writes a LeaderChange without a leader. It lists no voters either.
			k.leader = steleLeader
			return
		}
		// A Kafka leader from before Stele's use of the directory does not show that Kafka has run since.
		if uint64(at) > k.since || k.since == 0 {
			k.leader = kafkaLeader
		}
		k.Voters = nil
		for _, v := range rec.Voters {
			k.Voters = append(k.Voters, v.VoterID)
		}
	case *metadata.KRaftVersion:
		k.KRaftVersion = rec.KRaftVersion
	case *metadata.Voters:
		k.VoterSet = rec.Voters
	}
}

// segment replays a segment's batches. Corruption is accepted as an unacknowledged torn write only in the last segment,
// and only if no valid batch follows it.
func (k *kafkaReader) segment(name string, last bool) error {
	path := filepath.Join(k.Dir, name)
	err := fsck.ScanSegment(k.fs, path, func(_ int64, b record.Batch) error { return k.batch(b) })
	var corrupt *log.CorruptError
	// Only the last segment was being written when the process ended.
	if errors.As(err, &corrupt) && last {
		intactFollows, scanErr := k.batchFollows(path, corrupt.Offset)
		if scanErr != nil {
			return scanErr
		}
		// An intact batch after the damage shows that it is no torn write. Ignoring it would drop committed metadata.
		if !intactFollows {
			k.Torn = fmt.Sprintf("%s at position %d: %v", name, corrupt.Offset, corrupt.Err)
			return nil
		}
	}
	if err != nil {
		return &KafkaLogError{File: path, Err: err}
	}
	return nil
}

// batch checks that b continues the log, and replays it.
func (k *kafkaReader) batch(b record.Batch) error {
	controls, records, err := recordsOf(b)
	if err != nil {
		return fmt.Errorf("offset %d: %w", b.BaseOffset(), err)
	}
	// Read control records even below the snapshot, which does not record the leader.
	for _, rec := range controls {
		k.control(rec, b.PartitionLeaderEpoch())
	}
	if b.NextOffset() <= k.EndOffset {
		return nil // the snapshot includes it
	}
	switch {
	case b.BaseOffset() != k.EndOffset:
		// A segment is missing, or the log starts after the snapshot's end.
		return fmt.Errorf("batch at offset %d where %d was expected", b.BaseOffset(), k.EndOffset)
	case b.PartitionLeaderEpoch() < k.Epoch:
		return fmt.Errorf("batch at offset %d of epoch %d follows epoch %d", b.BaseOffset(), b.PartitionLeaderEpoch(),
			k.Epoch)
	}
	for i, rec := range records {
		if err := k.delta.Replay(rec, b.BaseOffset()+int64(i)); err != nil {
			return err
		}
	}
	k.EndOffset = b.NextOffset()
	k.Epoch = b.PartitionLeaderEpoch()
	k.Timestamp = b.MaxTimestamp()
	return nil
}

// recordsOf decodes a metadata batch, skipping unknown control record types.
func recordsOf(b record.Batch) (controls []metadata.ControlRecord, records []metadata.Record, err error) {
	if !b.IsControl() {
		records, err = decodeRecords(b)
		return nil, records, err
	}
	it := record.NewRecordIterator(b, record.Limits{MaxDecompressed: maxControlBytes})
	defer it.Close()
	for it.Next() {
		kind, err := record.ParseControlKey(it.Record().Key)
		if err != nil {
			return nil, nil, err
		}
		rec, err := metadata.DecodeControl(kind, it.Record().Value)
		if _, ok := errors.AsType[*metadata.UnknownControlTypeError](err); ok {
			// A later release may have written it, and it holds no metadata.
			continue
		}
		if err != nil {
			return nil, nil, err
		}
		controls = append(controls, rec)
	}
	return controls, nil, it.Err()
}

// batchFollows reports whether a valid batch follows the corruption at position.
func (k *kafkaReader) batchFollows(path string, position int64) (bool, error) {
	data, err := vfs.ReadFile(k.fs, path)
	if err != nil {
		return false, err
	}
	if position > int64(len(data)) {
		return false, nil
	}
	// The damaged batch's length cannot be trusted, so try every byte position.
	for data = data[position:]; len(data) > record.HeaderSize; data = data[1:] {
		b := record.Batch(data)
		size := b.Length()
		const magicPosition = 16
		plausible := data[magicPosition] == record.Magic && size >= record.HeaderSize && size <= len(data)
		// A batch below the log end holds nothing that the replay lacks.
		if !plausible || b.BaseOffset() < k.EndOffset {
			continue
		}
		if record.Batch(data[:size:size]).VerifyCRC() == nil {
			return true, nil
		}
	}
	return false, nil
}

// quorumState reads the voters and latest epoch from the quorum-state file.
func (k *kafkaReader) quorumState() error {
	k.QuorumEpoch = max(k.QuorumEpoch, k.Epoch)
	if k.KRaftVersion > 0 { // the log has the voters, even if an operator has deleted the file
		k.Voters = nil
		for _, v := range k.VoterSet {
			k.Voters = append(k.Voters, v.VoterID)
		}
	}
	name := filepath.Join(k.Dir, quorumStateName)
	text, err := vfs.ReadFile(k.fs, name)
	if errors.Is(err, fs.ErrNotExist) {
		// The node has never been in an election, or an operator has deleted the file. The log's epoch stands.
		return nil
	}
	if err != nil {
		return err
	}
	q, err := metadata.ParseQuorumState(text)
	if err != nil {
		return &KafkaLogError{File: name, Err: err}
	}
	// The node may have voted in an epoch that has no batch yet.
	k.QuorumEpoch = max(k.QuorumEpoch, q.LeaderEpoch)
	// A static quorum's voters are in the settings, and this file has their latest copy.
	if len(q.CurrentVoters) > 0 && k.KRaftVersion == 0 {
		k.Voters = q.CurrentVoters
	}
	return nil
}

// registeredByKafka reports whether this node's controller registration lists a feature that Stele does not support.
func (k *kafkaReader) registeredByKafka(nodeID int32) bool {
	c, ok := k.Image.Controllers().Get(nodeID)
	if !ok {
		return false
	}
	return slices.ContainsFunc(c.Features, func(f metadata.FeatureRange) bool {
		_, ours := metadata.SupportedFeature(f.Name)
		return !ours
	})
}

// HasOtherVoters reports whether the log's latest voter set has a node other than nodeID.
func (k *KafkaLog) HasOtherVoters(nodeID int32) bool {
	return slices.ContainsFunc(k.Voters, func(id int32) bool { return id != nodeID })
}

// Problems returns the reasons, if any, why self cannot take over the log as sole voter.
func (k *KafkaLog) Problems(self Identity) []string {
	var found []string
	if k.HasOtherVoters(self.NodeID) {
		found = append(found,
			fmt.Sprintf("the quorum has the voters %s: only a quorum of this node (%d) alone is taken over",
				idList(k.Voters), self.NodeID))
	}
	for _, v := range k.VoterSet {
		if v.VoterID == self.NodeID && v.VoterDirectoryID != self.DirectoryID {
			found = append(found,
				fmt.Sprintf("the quorum knows this node under the directory id %s, meta.properties says %s: this is not the disk that voted",
					v.VoterDirectoryID, self.DirectoryID))
		}
	}
	if k.EndOffset > 0 && k.Image.MetadataVersion() == 0 {
		found = append(found, "the cluster's first start was not finished: no metadata.version is in the log; "+
			"start Apache Kafka once more")
	}
	return found
}

// idList formats node IDs for a message.
func idList(ids []int32) string {
	var text []string
	for _, id := range ids {
		text = append(text, strconv.Itoa(int(id)))
	}
	return strings.Join(text, ", ")
}
