package dump

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/storage/fsck"
	"github.com/stelelog/stele/internal/storage/log"
)

// Loss is a run of damaged batches with the offsets [From, To); see fsck.Loss.
type Loss struct {
	File     string   `json:"file"`
	From     int64    `json:"from"`
	To       int64    `json:"to"`
	Bytes    int64    `json:"bytes"`
	Notes    []string `json:"notes,omitempty"`
	Original string   `json:"original,omitempty"`
}

// Salvage runs fsck.Salvage on a partition directory of a stopped node. After an error it returns the losses so far. The
// error is an *ArgumentError if dir is not the directory of a topic's partition.
func Salvage(dir string, execute bool) ([]Loss, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	tp, ok := partitionOf(dir)
	info, err := os.Stat(dir)
	if err != nil || !info.IsDir() || !ok {
		return nil, badArgument("%s is not a partition directory such as stele-data/orders-0", dir)
	}
	if tp.Topic == kafka.MetadataTopic {
		return nil, badArgument("%s is the metadata log, which cannot do without any record; replace this voter's "+
			"disk instead, or use stele quorum recover", dir)
	}
	if owner := info.Sys().(*syscall.Stat_t).Uid; execute && int(owner) != os.Geteuid() {
		return nil, fmt.Errorf("%s belongs to user %d; run the command as that user, or the node could not write the "+
			"new files", dir, owner)
	}
	live, unlock := lockDataDir(filepath.Dir(dir))
	defer unlock()
	if live {
		return nil, fmt.Errorf("%s is in use by a running node; stop it first", filepath.Dir(dir))
	}
	if err := checkFormat(filepath.Dir(dir)); err != nil {
		return nil, fmt.Errorf("data directory %s cannot be used (nothing was changed): %w", filepath.Dir(dir), err)
	}
	if err := replayBeforeSalvage(filepath.Dir(dir), execute); err != nil {
		return nil, err
	}
	found, err := fsck.Salvage(vfs.OS(), dir, execute, time.Now())
	losses := make([]Loss, len(found))
	for i, l := range found {
		losses[i] = Loss{
			File: filepath.Join(dir, l.Segment), From: l.From, To: l.To, Bytes: l.Bytes, Notes: l.Notes,
			Original: l.Original,
		}
	}
	return losses, err
}

// checkFormat rejects the data directory of a later release, whose intact files could look damaged to this release.
func checkFormat(dataDir string) error {
	text, err := os.ReadFile(filepath.Join(dataDir, "meta.properties"))
	if errors.Is(err, os.ErrNotExist) {
		return nil // the partition was copied out of its data directory
	}
	if err != nil {
		return err
	}
	if _, err := metadata.ParseMetaProperties(text); err != nil {
		return err
	}
	return quorum.CheckFormat(vfs.OS(), dataDir)
}

// replayBeforeSalvage handles the journal that a crash has left in a log directory. It may have the batches that seem torn,
// and could not restore them to a rewritten file.
func replayBeforeSalvage(logDir string, execute bool) error {
	if !log.HasJournal(vfs.OS(), logDir) {
		return nil
	}
	if !execute {
		return fmt.Errorf("%s has a journal, which may restore what seems damaged; start the node once to replay it, "+
			"stop it, and run this again", logDir)
	}
	replay, err := log.ReplayJournal(vfs.OS(), logDir, time.Now())
	if err != nil {
		return fmt.Errorf("replay the journal of %s: %w", logDir, err)
	}
	if len(replay.Problems) > 0 {
		return fmt.Errorf("the journal of %s was set aside, and records may be missing: %s; run this again to go on",
			logDir, strings.Join(replay.Problems, "; "))
	}
	return nil
}
