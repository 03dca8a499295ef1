package nodehistory

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/telemetry/activity"
	"github.com/stelelog/stele/internal/telemetry/events"
)

var night = time.Date(2027, 1, 2, 3, 0, 0, 0, time.UTC)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newFiles(t *testing.T) Files {
	files := Files{FS: vfs.NewMem(), Dir: "/data", Prefix: "history-"}
	must(t, files.FS.MkdirAll(files.Dir, 0o755))
	return files
}

// write stores one event, as a new process would.
func write(t *testing.T, files Files, at time.Time, reason events.Reason) {
	w := NewWriter(files)
	w.AddEvent(at, &events.Event{Time: at, Kind: events.NodeChange, Reason: reason})
	must(t, w.Flush(at))
}

func read(t *testing.T, files Files, period Period) History {
	h, err := NewReader(1, files).Read(t.Context(), period)
	must(t, err)
	return h
}

func TestAWeekIsKeptAcrossRestartsAndAWrongClock(t *testing.T) {
	files := newFiles(t)
	for day := -20; day <= 0; day++ {
		write(t, files, night.AddDate(0, 0, day), events.NodeStarted)
	}
	h := read(t, files, Period{Since: night.AddDate(0, 0, -2), Until: night.Add(-time.Hour)})
	if len(h.Changes) != 2 || !h.KnownSince.Equal(night.AddDate(0, 0, -7)) {
		t.Errorf("got %+v, want 2 changes of a history of 7 days", h)
	}
	write(t, files, night.AddDate(5, 0, 0), events.NodeStarted)
	if h := read(t, files, Period{Until: night}); len(h.Changes) != 7 {
		t.Errorf("a jump of the clock has left %d days, want 7", len(h.Changes))
	}
}

func TestDamageCostsOnlyItsOwnLine(t *testing.T) {
	files := newFiles(t)
	for range 3 {
		write(t, files, night, events.NodeStarted)
	}
	text, err := vfs.ReadFile(files.FS, files.path(night))
	must(t, err)
	text = bytes.Replace(text, []byte("2027"), []byte("2026"), 1)
	must(t, vfs.ReplaceFile(files.FS, files.path(night), text[:len(text)-9]))
	write(t, files, night, events.NodeStarted)
	if h := read(t, files, Period{}); len(h.Changes) != 2 || h.Damaged != 2 {
		t.Errorf("got %+v, want 2 changes and 2 damaged lines", h)
	}
}

func TestAFloodLeavesRoomForOtherChanges(t *testing.T) {
	files := newFiles(t)
	w := NewWriter(files)
	for range 5000 {
		w.AddEvent(night, &events.Event{Time: night, Kind: events.CommitMovedBack, Reason: events.LowerCommit})
	}
	w.AddEvent(night, &events.Event{Time: night, Kind: events.Access, Reason: events.ACLDeleted})
	w.AddSample(Sample{Start: night, End: night})
	must(t, w.Flush(night))
	h := read(t, files, Period{})
	stored, omitted := len(h.Changes), h.Samples[0].OmittedChanges
	if h.Changes[stored-1].Reason != events.ACLDeleted || omitted == 0 || stored+omitted != 5001 {
		t.Errorf("%d changes are stored and %d omitted, want a part of 5001 that ends with the ACL", stored, omitted)
	}
}

func TestRecordsWaitForAFullDisk(t *testing.T) {
	files := newFiles(t)
	disk := vfs.NewFault(files.FS)
	files.FS = disk
	w := NewWriter(files)
	w.AddSample(Sample{Start: night, End: night})
	disk.SetUsage(files.Dir, 1<<30, 1000)
	if w.Flush(night) == nil {
		t.Error("the history has taken the last space of the disk, want an error")
	}
	disk.SetUsage(files.Dir, 1<<30, 1<<29)
	must(t, w.Flush(night.AddDate(0, 0, 1)))
	if h := read(t, files, Period{Until: night}); len(h.Samples) != 1 {
		t.Errorf("got %+v, want the sample", h)
	}
}

func TestOnlyAStartWithoutAShutdownIsACrash(t *testing.T) {
	files := newFiles(t)
	got := []events.Reason{files.StartEvent().Reason}
	for _, last := range []events.Reason{events.NodeStopped, events.NodeStarted} {
		write(t, files, night, last)
		got = append(got, files.StartEvent().Reason)
	}
	if want := []events.Reason{events.NodeStarted, events.NodeStarted, events.NodeStartedAfterCrash}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestASampleCountsEachRequestOnce(t *testing.T) {
	counts := activity.Counts{Requests: 1, Traffic: activity.Traffic{BytesIn: 10}}
	s := NewSample(night, night, []*activity.Row{{Counts: counts}, {Key: activity.Key{Topic: "t"}, Counts: counts}}, nil)
	if s.Requests != 1 || s.BytesIn != 10 || !slices.Equal(s.Topics, []Count{{"t", 10}}) {
		t.Errorf("got %+v, want 1 request with 10 bytes for t", s)
	}
}
