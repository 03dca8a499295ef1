package nodehistory

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/fair"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	// changeBytesPerHour is about 600 changes. The limit is by the hour, so that a flood cannot displace earlier hours.
	changeBytesPerHour = 256 << 10
	// loginBytesPerHour is about 1,000 logins. They have space of their own, so that many clients cannot displace the changes.
	loginBytesPerHour = 128 << 10
	// maxPendingBytes bounds the records that wait for a disk that is full or failing.
	maxPendingBytes = 1 << 20
	// minFreeBytes is left to the logs, which need the last space of a disk to recover.
	minFreeBytes = 16 << 20
)

// Writer appends to a history. Only Flush uses the disk. A Writer is not safe for concurrent use.
type Writer struct {
	files   Files
	pending []byte
	omitted int // changes since the last sample

	hour            time.Time
	changes, logins hourlySpace
}

// hourlySpace is the space for one type of record in the current hour, in bytes.
type hourlySpace struct {
	free int
	used map[source]int
}

// fits lets a source take only as much as remains free: one flood stops at half of the space, and the next at a quarter.
func (s *hourlySpace) fits(from source, bytes int) bool { return s.used[from]+bytes <= s.free }

func (s *hourlySpace) take(from source, bytes int) {
	s.used[from] += bytes
	s.free -= bytes
}

// source is the unit among which an hour's space is shared.
type source struct {
	owner  fair.Owner
	reason events.Reason
}

// NewWriter returns a writer that continues the given files.
func NewWriter(files Files) *Writer { return &Writer{files: files} }

// AddEvent adds an event if it is a change or a login, and its source has not used up its share of the hour.
func (w *Writer) AddEvent(now time.Time, e *events.Event) {
	if hour := now.Truncate(time.Hour); !hour.Equal(w.hour) {
		w.hour = hour
		w.changes = hourlySpace{changeBytesPerHour, map[source]int{}}
		w.logins = hourlySpace{loginBytesPerHour, map[source]int{}}
	}
	from := source{e.Owner(), e.Reason}
	hasRoom := len(w.pending) < maxPendingBytes
	if e.Reason == events.LoggedIn {
		login := Login{e.Details["principal"], e.Details["host"], e.Time, e.Details["oldPassword"] != ""}
		if line := (record{Login: &login}).encode(); hasRoom && w.logins.fits(from, len(line)) {
			w.logins.take(from, len(line))
			w.pending = append(w.pending, line...)
		}
	}
	if !e.IsChange() {
		return
	}
	line := record{Change: e}.encode()
	fits := hasRoom && w.changes.fits(from, len(line))
	// A process has only one start and one stop. Without its stop, the next start would report a crash.
	if !fits && e.Kind != events.NodeChange {
		w.omitted++
		return
	}
	w.changes.take(from, len(line))
	w.pending = append(w.pending, line...)
}

// AddSample adds a sample, and sets its OmittedChanges.
func (w *Writer) AddSample(s Sample) {
	if len(w.pending) >= maxPendingBytes {
		return // a reader sees the gap between the samples
	}
	s.OmittedChanges, w.omitted = w.omitted, 0
	w.pending = append(w.pending, record{Sample: &s}.encode()...)
}

// Flush appends the added records to today's file. After an error, the next call tries them again.
func (w *Writer) Flush(now time.Time) (err error) {
	if len(w.pending) == 0 {
		return nil
	}
	if _, usable, err := w.files.FS.Usage(w.files.Dir); err == nil && usable < minFreeBytes {
		return fmt.Errorf("the disk of %s is almost full", w.files.Dir)
	}
	file, err := w.files.FS.OpenFile(w.files.path(now), os.O_RDWR|os.O_CREATE, 0o640)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	size, err := file.Size()
	if err != nil {
		return err
	}
	if size == 0 {
		if err := w.removeOldFiles(now); err != nil {
			return err
		}
	}
	if size+int64(len(w.pending)) > maxFileBytes {
		return fmt.Errorf("%s has reached its limit of %d bytes", file.Name(), maxFileBytes)
	}
	if _, err := file.WriteAt(w.pending, size); err != nil {
		// A part may have been written, whose samples would count twice after the next attempt.
		return errors.Join(err, file.Truncate(size))
	}
	w.pending = nil
	return nil
}

// removeOldFiles keeps the days that are nearest to now. A limit on their age would let a wrong clock delete them all.
func (w *Writer) removeOldFiles(now time.Time) error {
	days, err := w.files.days()
	slices.SortFunc(days, func(a, b time.Time) int { return cmp.Compare(now.Sub(a).Abs(), now.Sub(b).Abs()) })
	for _, day := range days[min(len(days), maxFiles):] {
		err = errors.Join(err, w.files.FS.Remove(w.files.path(day)))
	}
	return err
}
