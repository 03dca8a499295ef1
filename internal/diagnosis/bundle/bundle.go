// Package bundle collects, writes and reads the file of `stele debug bundle`: one JSON object, compressed with gzip.
//
// A bundle has only what brokers report about themselves, and two kinds of local files that hold no secrets. It never
// has a copy of a configuration file, the metadata log or a segment. A bundle that is read may come from an attacker.
package bundle

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/admin/brokers"
	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/base/config"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/internal/diagnosis/snapshot"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/document"
	"github.com/stelelog/stele/internal/telemetry/events"
	"github.com/stelelog/stele/internal/telemetry/nodehistory"
)

const (
	// format changes only if an earlier version would misread the file.
	format = "stele-debug-bundle-1"
	// checkTimeout is longer than doctor's default, because a bundle is often made of a cluster that is slow.
	checkTimeout = 8 * time.Second
)

// Bundle is the content of the file.
type Bundle struct {
	Format string `json:"format"`
	// Version is that of the program that has made the bundle.
	Version string `json:"version"`
	// Contents and Missing describe what the bundle has and lacks.
	Contents []string `json:"contents"`
	Missing  []string `json:"missing"`
	// Report is nil if no broker has responded. Snapshot is the rules.Snapshot behind the report. It is only for people:
	// the rules trust their input, so they are not run on a file.
	Report   *rules.Report   `json:"report"`
	Snapshot json.RawMessage `json:"snapshot,omitempty"`
	// Since is the start of the period that Past covers.
	Since time.Time    `json:"since"`
	Past  history.Past `json:"past"`
	// LocalSettings has the explicit settings of the local node, with null for a secret.
	LocalSettings    map[string]*string `json:"localSettings,omitempty"`
	LocalDirectories json.RawMessage    `json:"localDirectories,omitempty"`
}

// New returns an empty bundle for the time from since to now.
func New(version string, since, now time.Time) *Bundle {
	return &Bundle{Format: format, Version: version, Since: since, Past: history.Past{ReadAt: now.UTC()}, Missing: []string{}}
}

// NoteMissing records that a part could not be collected.
func (b *Bundle) NoteMissing(part string, err error) {
	b.Missing = append(b.Missing, history.DescribeMissing(part, err))
}

// AddCluster adds what the running brokers report. It fails if none responds. Call it before AddLocalNode.
func (b *Bundle) AddCluster(ctx context.Context, client *kgo.Client) error {
	s, err := snapshot.Collect(ctx, client, rules.Options{Timeout: checkTimeout})
	if err != nil {
		return err
	}
	for id, settings := range s.BrokerSettings {
		s.BrokerSettings[id] = slices.DeleteFunc(settings, func(one brokers.Setting) bool { return mayBeSecret(one.Name) })
	}
	b.Snapshot, err = json.Marshal(s)
	if err != nil {
		return err
	}
	b.Report = new(s.Diagnose())
	b.Contents = append(b.Contents, "doctor's findings, and the state and settings of brokers, topics and groups")
	for _, u := range s.Unchecked {
		b.Missing = append(b.Missing, u.Subject+": "+u.Reason)
	}
	b.addPast(ctx, client)
	return nil
}

func (b *Bundle) addPast(ctx context.Context, client *kgo.Client) {
	past, err := history.ReadPast(ctx, client, nodehistory.Period{Since: b.Since})
	if err != nil {
		b.NoteMissing("incidents, events and history", err)
		return
	}
	// These name the IDs of delegation tokens, which are half of a credential.
	past.Events = slices.DeleteFunc(past.Events, func(e *events.Event) bool { return e.Kind == events.Token })
	b.Past = past
	b.Missing = append(b.Missing, past.Missing...)
	b.Contents = append(b.Contents, humanize.Plural(len(past.Events), "event"))
	if past.Watch != nil {
		b.Contents = append(b.Contents, humanize.Plural(len(past.Watch.Incidents), "incident"))
	}
	for _, node := range past.Nodes {
		b.Contents = append(b.Contents, fmt.Sprint("the changes, traffic, errors and lag of node ", node.Node))
	}
}

// AddLocalNode adds the settings and the files of a node on this machine, which may be running or not. directories is a
// description of its directories in JSON.
func (b *Bundle) AddLocalNode(ctx context.Context, fsys vfs.FS, id int32, c *config.Broker, directories json.RawMessage) {
	b.LocalDirectories = directories
	b.addLocalSettings(config.Layers{Static: c}.DescribeBroker())
	b.Contents = append(b.Contents, fmt.Sprint("the given settings and the state of the directories of node ", id))
	if b.Report == nil {
		b.Past.Missing = append(b.Past.Missing, fmt.Sprintf("no broker responded, so only the disk of node %d was read", id))
	}
	if !slices.ContainsFunc(b.Past.Nodes, func(h nodehistory.History) bool { return h.Node == id }) {
		b.addLocalHistory(ctx, id, nodehistory.Files{FS: fsys, Dir: c.MetadataDir(), Prefix: extension.FileHistoryPrefix})
	}
	if b.Past.Watch == nil {
		if err := b.addLocalIncidents(fsys, c.MetadataDir()); err != nil {
			b.NoteMissing("the incidents on the local disk", err)
		}
	}
}

// mayBeSecret reports whether the name of a broker setting is unknown. A secret that is alone on a line of the
// configuration file is parsed as such a name.
func mayBeSecret(name string) bool {
	_, isKnown := config.LookupBroker(name)
	return !isKnown
}

func (b *Bundle) addLocalSettings(entries []config.Entry) {
	b.LocalSettings = map[string]*string{}
	unknown := 0
	for _, entry := range entries {
		if entry.Source != config.StaticBroker {
			continue
		}
		if mayBeSecret(entry.Name) {
			unknown++
			continue
		}
		b.LocalSettings[entry.Name] = entry.Value
	}
	if unknown > 0 {
		b.Missing = append(b.Missing, humanize.Plural(unknown, "unknown setting")+": an unknown name may be a misplaced secret")
	}
}

func (b *Bundle) addLocalHistory(ctx context.Context, id int32, files nodehistory.Files) {
	history, err := nodehistory.NewReader(id, files).Read(ctx, nodehistory.Period{Since: b.Since})
	if err != nil {
		b.NoteMissing("the history on the local disk", err)
		return
	}
	b.Past.Nodes = append(b.Past.Nodes, history)
	b.Contents = append(b.Contents, fmt.Sprintf("the changes, traffic, errors and lag of node %d, from its disk", id))
}

func (b *Bundle) addLocalIncidents(fsys vfs.FS, dir string) error {
	text, err := vfs.ReadFile(fsys, filepath.Join(dir, extension.FileWatchState))
	if err != nil {
		return err
	}
	var state extension.WatchState
	if err := document.Decode(text, &state); err != nil {
		return err
	}
	b.Past.Watch = &extension.WatchStatus{LatestCheck: state.LatestCheck, KnownSince: state.CompleteSince()}
	for _, incident := range state.Incidents {
		b.Past.Watch.Incidents = append(b.Past.Watch.Incidents, incident.Incident)
	}
	b.Contents = append(b.Contents, humanize.Plural(len(state.Incidents), "incident")+", from the local disk")
	return nil
}
