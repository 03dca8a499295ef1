package quorum

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/internal/storage/fsck"
)

// Verify checks a metadata log written by Stele or Kafka: every record must replay, each snapshot must be complete and
// match the log, and the quorum files must be consistent with it. It returns the image at the log end, or nil if that
// cannot be built. err reports IO failures. Use fsck.Verify to check the segments themselves.
func Verify(fsys vfs.FS, dir string) (img *metadata.Image, problems []fsck.Problem, err error) {
	v := &logVerifier{fs: fsys, dir: dir, next: -1, first: -1, kafkaEpoch: -1}
	err = v.run()
	if v.img != nil && v.img.InTransaction() {
		// The log may end inside a metadata transaction, which the next controller aborts.
		v.img = v.img.Stable()
	}
	return v.img, v.problems, err
}

// logVerifier replays a metadata log and collects its problems.
type logVerifier struct {
	fs       vfs.FS
	dir      string
	problems []fsck.Problem

	img        *metadata.Image // image at next; nil until offset 0 or a snapshot is read
	next       int64           // offset after the last batch or adopted snapshot, -1 if there is none
	epoch      int32           // highest epoch so far
	first      int64           // offset of the first batch read, -1 if there is none
	broken     bool            // replay failed, so img is invalid until a snapshot replaces it
	kafkaEpoch int32           // the newest epoch that Kafka's own quorum led, -1 none
	snapshots  []SnapshotID
}

// found records a problem. offset is -1 if it concerns the whole file.
func (v *logVerifier) found(file string, offset int64, format string, args ...any) {
	v.problems = append(v.problems, fsck.Problem{File: file, Offset: offset, Text: fmt.Sprintf(format, args...)})
}

// run does the checks of Verify.
func (v *logVerifier) run() error {
	// Read the state first, so that on a running node it cannot be ahead of the log.
	st, err := v.state()
	if err != nil {
		return err
	}
	v.snapshots, err = listSnapshots(v.fs, v.dir)
	if err != nil {
		return err
	}
	if err := v.log(); err != nil {
		return err
	}
	// If Kafka wrote the log last, raft-state is obsolete and the next start repeats the takeover.
	if st != nil && v.kafkaEpoch <= int32(st.term) {
		v.fits(st)
	}
	return v.quorumState()
}

// state reads raft-state. It returns nil if the file is missing or corrupt.
func (v *logVerifier) state() (*state, error) {
	data, err := vfs.ReadFile(v.fs, filepath.Join(v.dir, extension.FileRaftState))
	if errors.Is(err, fs.ErrNotExist) {
		// A log that only Kafka has used has no such file.
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	st, err := decodeState(data)
	if err != nil {
		v.found(extension.FileRaftState, -1, "%v", err)
		return nil, nil
	}
	return &st, nil
}

// fits checks that raft-state is consistent with the log.
func (v *logVerifier) fits(st *state) {
	// These are cases in which openStorage refuses to start.
	endsBelowSnapshot := v.next >= 0 && v.next < st.snapshot.EndOffset
	switch {
	case endsBelowSnapshot && st.commit > st.snapshot.Index:
		v.found(extension.FileRaftState, st.snapshot.EndOffset,
			"the log ends at %d, below the newest snapshot, and index %d was committed", v.next, st.commit)
	case v.epoch > int32(st.term):
		v.found(extension.FileRaftState, -1, "it is of epoch %d, the log of %d", st.term, v.epoch)
	case st.snapshot.EndOffset > 0 && !slices.Contains(v.snapshots, st.snapshot.snapshotID()):
		v.found(extension.FileRaftState, st.snapshot.EndOffset, "the snapshot %s is not there", st.snapshot.snapshotID())
	}
}

// quorumState checks that quorum-state, if it exists, can be parsed.
func (v *logVerifier) quorumState() error {
	text, err := vfs.ReadFile(v.fs, filepath.Join(v.dir, quorumStateName))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if _, err := metadata.ParseQuorumState(text); err != nil {
		v.found(quorumStateName, -1, "%v", strings.TrimPrefix(err.Error(), quorumStateName+": "))
	}
	return nil
}

// log replays the log and checks each snapshot at its end offset.
func (v *logVerifier) log() error {
	pending := slices.Clone(v.snapshots)
	_, err := fsck.ScanPartition(v.fs, v.dir, func(b record.Batch) error {
		if v.first < 0 {
			v.first = b.BaseOffset()
			v.next = v.first
			// A log that starts later can be replayed only on top of a snapshot.
			if v.first == 0 {
				v.img = metadata.EmptyImage()
			}
		}
		for len(pending) > 0 && pending[0].EndOffset <= b.BaseOffset() {
			if err := v.checkSnapshot(pending[0]); err != nil {
				return err
			}
			pending = pending[1:]
		}
		v.replay(b)
		return nil
	})
	if err != nil {
		return err
	}
	// The remaining snapshots end at or after the log end.
	for _, id := range pending {
		if err := v.checkSnapshot(id); err != nil {
			return err
		}
	}
	if v.broken {
		// No later snapshot has replaced the image, which lacks the failed records.
		v.img = nil
	}
	return nil
}

// replay applies one batch to the image, or records why it cannot.
func (v *logVerifier) replay(b record.Batch) {
	name := fmt.Sprintf("batch %d-%d", b.BaseOffset(), b.LastOffset())
	v.epoch = max(v.epoch, b.PartitionLeaderEpoch())
	v.next = b.NextOffset()
	if v.broken {
		return // later records would fail only as a consequence of the first problem
	}
	controls, records, err := recordsOf(b)
	for _, rec := range controls {
		if led, ok := rec.(*metadata.LeaderChange); ok && led.LeaderID >= 0 {
			v.kafkaEpoch = b.PartitionLeaderEpoch()
		}
	}
	if err != nil {
		v.found(name, b.BaseOffset(), "%v", err)
		v.broken = true
		return
	}
	if v.img == nil {
		return // below the first snapshot
	}
	delta := metadata.NewDelta(v.img)
	for i, rec := range records {
		if err := delta.Replay(rec, b.BaseOffset()+int64(i)); err != nil {
			v.found(name, b.BaseOffset()+int64(i), "%v", err)
			v.broken = true
			return
		}
	}
	v.img = delta.Apply(b.LastOffset(), b.PartitionLeaderEpoch())
}

// checkSnapshot compares a snapshot with the replayed image, or adopts it if there is no valid image.
func (v *logVerifier) checkSnapshot(id SnapshotID) error {
	img, err := readImage(v.fs, filepath.Join(v.dir, id.file()),
		position{EndOffset: id.EndOffset, Term: uint64(id.Epoch)})
	var broken *SnapshotError
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil // deleted concurrently
	case errors.As(err, &broken):
		v.found(id.file(), -1, "%v", broken.Err)
		return nil
	case err != nil:
		return err
	}
	v.epoch = max(v.epoch, id.Epoch)
	isNewest := id == v.snapshots[len(v.snapshots)-1]
	switch {
	case id.EndOffset < v.first && !isNewest:
		// Retention moves the log start before it removes the old snapshot, so a crash can leave one behind. A replay
		// on top of it would lack the deleted batches, and would then differ from the intact snapshots.
	case v.img == nil || v.next < id.EndOffset:
		// The log does not reach from an image to this snapshot, so there is nothing to compare. Continue from it,
		// unless a batch after its end has failed.
		v.img = img
		v.broken = v.broken && v.next > id.EndOffset
		v.next = max(v.next, id.EndOffset)
	case v.next > id.EndOffset:
		// The replay has passed the snapshot's end. That is harmless only if the log starts at or after it.
		if v.first < id.EndOffset {
			v.found(id.file(), id.EndOffset, "it does not end between two batches of the log")
		}
	case v.broken:
		// The snapshot covers the failed batch, so the rest of the log can be checked again.
		v.img = img
		v.broken = false
	default:
		v.compare(id, img)
	}
	return nil
}

// compare checks that a snapshot's image equals the one that the log gives at the same offset.
func (v *logVerifier) compare(id SnapshotID, img *metadata.Image) {
	want, err1 := v.img.Encoded()
	got, err2 := img.Encoded()
	if err := errors.Join(err1, err2); err != nil {
		v.found(id.file(), -1, "%v", err)
		return
	}
	if !slices.EqualFunc(want, got, slices.Equal[[]byte]) {
		v.found(id.file(), id.EndOffset, "it holds %d records, the log up to there comes to %d others", len(got),
			len(want))
	}
}

// ShownState is the content of a raft-state file, for display.
type ShownState struct {
	ClusterID      string   `json:"clusterId"`
	NodeID         int32    `json:"nodeId"`
	DirectoryID    string   `json:"directoryId"`
	Term           uint64   `json:"term"`
	Vote           string   `json:"vote"` // raft id in hex, "" for none
	Commit         uint64   `json:"commit"`
	LogStart       position `json:"logStart"`
	Snapshot       position `json:"snapshot"`
	Reset          bool     `json:"reset"`
	Voters         []int32  `json:"voters"`
	VoterDirectory []string `json:"voterDirectories"`
}

// ParseState decodes a raft-state file for display.
func ParseState(data []byte) (ShownState, error) {
	st, err := decodeState(data)
	if err != nil {
		return ShownState{}, err
	}
	shown := ShownState{
		ClusterID: st.self.ClusterID, NodeID: st.self.NodeID, DirectoryID: st.self.DirectoryID.String(), Term: st.term,
		Commit:   st.commit,
		LogStart: st.base, Snapshot: st.snapshot, Reset: st.reset,
	}
	if st.vote != 0 {
		shown.Vote = fmt.Sprintf("%016x", st.vote)
	}
	for _, voter := range st.voters {
		shown.Voters = append(shown.Voters, voter.VoterID)
		shown.VoterDirectory = append(shown.VoterDirectory, voter.VoterDirectoryID.String())
	}
	return shown, nil
}

// VerifySnapshot checks that a file is a complete snapshot of known record types.
func VerifySnapshot(fsys vfs.FS, name string) error {
	err := readSnapshot(fsys, name, func(value []byte) error {
		_, _, err := metadata.DecodeRecord(value)
		return err
	})
	if broken, ok := errors.AsType[*SnapshotError](err); ok {
		return broken.Err
	}
	return err
}
