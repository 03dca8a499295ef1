package node

import (
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/admin/dump"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/control/quorum"
	"github.com/stelelog/stele/internal/metadata"
	"github.com/stelelog/stele/internal/node/datadir"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/protocol/record"
	"github.com/stelelog/stele/test/harness"
)

// contents returns the path of everything below the node's directory, with the bytes of each file.
func (o offlineNode) contents() map[string]string {
	all := map[string]string{}
	o.check(filepath.WalkDir(o.c.MetadataDir(), func(path string, entry fs.DirEntry, err error) error {
		var data []byte
		if err == nil && !entry.IsDir() {
			data, err = os.ReadFile(path)
		}
		all[path] = string(data)
		return err
	}))
	return all
}

// appendTo appends data to a file below the node's directory, which need not exist.
func (o offlineNode) appendTo(name string, data []byte) {
	f, err := os.OpenFile(filepath.Join(o.c.MetadataDir(), name), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	o.check(err)
	_, err = f.Write(data)
	o.check(err)
	o.check(f.Close())
}

// finalize appends a feature level to the node's metadata log.
func (o offlineNode) finalize(feature string, level int16) {
	stored, err := quorum.ReadCopy(vfs.OS(), o.c.MetadataDir())
	o.check(err)
	value, err := metadata.AppendRecord(nil, &metadata.FeatureLevelRecord{Name: feature, FeatureLevel: level}, 0)
	o.check(err)
	builder := record.NewBuilder(record.BuilderOptions{})
	o.check(builder.Append(stored.Timestamp, nil, value, nil))
	batch := builder.Bytes()
	batch.SetBaseOffset(stored.EndOffset)
	batch.SetPartitionLeaderEpoch(stored.Epoch)
	o.appendTo("__cluster_metadata-0/00000000000000000000.log", batch)
}

func TestDirectoryOfALaterReleaseIsRejectedAndUnchanged(t *testing.T) {
	t.Parallel()
	for want, upgrade := range map[string]func(offlineNode){
		"future.version is finalized at level 3": func(o offlineNode) { o.finalize("future.version", 3) },
		"format level 7":                         func(o offlineNode) { o.finalize(extension.FormatLevelName, 7) },
		"format level 8":                         func(o offlineNode) { o.appendTo("meta.properties", []byte("\nstele.format.level=8\n")) },
	} {
		t.Run(want, func(t *testing.T) {
			dir := t.TempDir()
			c, _, err := config.Parse(config.Sources{DataDir: dir, Set: []string{
				"listeners=PLAINTEXT://127.0.0.1:0,CONTROLLER://127.0.0.1:0", "http.listen=", "log.dir.reserve.bytes=0",
			}})
			o := offlineNode{t, c}
			o.check(err)
			logger := slog.New(slog.DiscardHandler)
			n, err := Start(t.Context(), c, logger, Options{})
			o.check(err)
			defer n.Kill()
			o.check(n.Ready(t.Context()))
			client := harness.Client(t, n)
			createTopic(t, client, "orders")
			produceTo(t, client, "orders", 10)
			n.Stop()

			upgrade(o)
			o.appendTo(extension.FileJournalPrefix+"0", []byte(strings.Repeat("a later format ", 1000)))
			before := o.contents()
			wantRejected := func(what string, err error) {
				t.Helper()
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Fatalf("%s returned %v, want an error with %q", what, err, want)
				}
				if !maps.Equal(o.contents(), before) {
					t.Fatalf("%s has changed the directory, want every byte as before", what)
				}
			}
			restarted, err := Start(t.Context(), c, logger, Options{})
			if err == nil {
				restarted.Kill()
			}
			wantRejected("the start", err)
			_, _, err = datadir.Format(c, datadir.FormatOptions{IgnoreFormatted: true})
			wantRejected("the format", err)
			_, err = datadir.OpenStopped(vfs.OS(), c)
			wantRejected("quorum recovery", err)
			_, err = dump.Salvage(filepath.Join(dir, "orders-0"), true)
			wantRejected("the salvage", err)
		})
	}
}
