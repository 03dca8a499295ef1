package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// Files that a broker keeps in its metadata directory for the sake of quorum recovery.
const (
	// minQuorumEpochName holds the first epoch of the latest quorum generation that the broker has followed. It does
	// not exist before the first recovery.
	minQuorumEpochName = "min-quorum-epoch"
	// savedMetadataName holds a metadata.Copy from the last shutdown. Only `stele quorum report` reads it.
	savedMetadataName = "metadata-copy.json"
)

func (n *Node) readMinQuorumEpoch() error {
	name := filepath.Join(n.plan.MetadataDir, minQuorumEpochName)
	text, err := vfs.ReadFile(n.fs, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	epoch, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 32)
	if err != nil || epoch < 0 {
		return fmt.Errorf("%s is corrupt: make sure that no controller of a replaced quorum runs, and remove it", name)
	}
	n.minQuorumEpoch = int32(epoch)
	return nil
}

// checkGeneration runs before an image is applied. It records the image's generation, so that the broker never follows
// an earlier quorum again.
//
// It fails if the quorum was replaced while the broker ran. The recovery has not seen this broker's disks, so applying
// the image would delete the replicas that it lacks. A restart renames them instead.
func (n *Node) checkGeneration(image *metadata.Image, delta *metadata.Delta) error {
	start := metadata.GenerationStart(image.Epoch())
	if start <= n.minQuorumEpoch {
		return nil
	}
	name := filepath.Join(n.plan.MetadataDir, minQuorumEpochName)
	if err := vfs.WriteFileAtomic(n.fs, name, fmt.Appendln(nil, start)); err != nil {
		return err
	}
	n.minQuorumEpoch = start
	ledger.Record(n.logger, ledger.Entry{
		Reason: ledger.QuorumRecovered, Cause: fmt.Sprint("quorum epoch ", start),
		Info: ledger.BrokerInfo{Broker: n.id},
	})
	if delta == nil && n.broker.Image().Offset() >= 0 {
		return errors.New("the quorum was replaced by `stele quorum recover` while this broker was running: " +
			"copy its log directories if they may have the only copy of any records, then restart it")
	}
	return nil
}

// saveMetadata stores the image of a broker that is not a voter. It may be the newest copy that survives the loss
// of the controllers. It includes credentials.
func (n *Node) saveMetadata() {
	if n.broker == nil || n.broker.Image().Offset() < 0 {
		return
	}
	if n.host != nil {
		select {
		case <-n.joined:
			return
		default: // a controller without a vote, as during a migration, may have an empty log
		}
	}
	c, err := metadata.NewCopy(n.broker.Image())
	var data []byte
	if err == nil {
		c.KRaftVersion = n.broker.KRaftVersion()
		data, err = json.Marshal(c)
	}
	if err == nil {
		err = vfs.WritePrivateFileAtomic(n.fs, filepath.Join(n.plan.MetadataDir, savedMetadataName), data)
	}
	if err != nil {
		n.logger.Warn("failed to save a copy of the metadata", "dir", n.plan.MetadataDir, "cause", err)
	}
}

// readSavedMetadata returns the copy that saveMetadata stored, or nil.
func (n *Node) readSavedMetadata() (*metadata.Copy, error) {
	name := filepath.Join(n.plan.MetadataDir, savedMetadataName)
	data, err := vfs.ReadFile(n.fs, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	c := new(metadata.Copy)
	if err == nil {
		err = json.Unmarshal(data, c)
	}
	if err == nil {
		_, err = c.Image()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return c, nil
}
