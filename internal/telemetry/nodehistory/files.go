package nodehistory

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/base/vfs"
	"github.com/stelelog/stele/internal/telemetry/events"
)

const (
	maxFiles = 8 // today, and seven whole days
	// maxFileBytes has room for 24 times the bytes of an hour, and for a day's samples with the longest names.
	maxFileBytes = 20 << 20
)

// Files says where a history is. The name of each file is Prefix and a date.
type Files struct {
	FS          vfs.FS
	Dir, Prefix string
}

// record is one line. A later version may add other kinds of records, which have none of these fields.
type record struct {
	Change *events.Event `json:"change,omitempty"`
	Sample *Sample       `json:"sample,omitempty"`
	Login  *Login        `json:"login,omitempty"`
}

func (r record) time() time.Time {
	if r.Change != nil {
		return r.Change.Time
	}
	if r.Login != nil {
		return r.Login.Time
	}
	return r.Sample.End
}

// encode puts the line break first, so that a line that a crash has cut short does not spoil the next line.
func (r record) encode() []byte {
	text, _ := json.Marshal(r) // fails only after the year 9999, and the line then counts as damaged
	return fmt.Appendf(nil, "\n%s %s", checksum(text), text)
}

func checksum(text []byte) string { return fmt.Sprintf("%08x", crc32.ChecksumIEEE(text)) }

func (f Files) path(day time.Time) string {
	return filepath.Join(f.Dir, f.Prefix+day.UTC().Format(time.DateOnly))
}

// days returns the start of each day that has a file, oldest first.
func (f Files) days() (days []time.Time, err error) {
	entries, err := f.FS.ReadDir(f.Dir)
	for _, entry := range entries {
		date, isHistory := strings.CutPrefix(entry.Name(), f.Prefix)
		if day, err := time.Parse(time.DateOnly, date); isHistory && err == nil {
			days = append(days, day)
		}
	}
	return days, err
}

// scan passes the records of a day to visit until visit returns false. It returns the number of damaged parts.
func (f Files) scan(day time.Time, visit func(record) bool) (damaged int) {
	file, err := f.FS.OpenFile(f.path(day), os.O_RDONLY, 0)
	if err != nil {
		return 1
	}
	defer func() { _ = file.Close() }() // nothing was written
	lines := bufio.NewScanner(io.NewSectionReader(file, 0, maxFileBytes))
	lines.Buffer(nil, maxFileBytes) // a power loss can leave a long run of zeros
	for lines.Scan() {
		if len(lines.Bytes()) == 0 {
			continue
		}
		sum, text, _ := bytes.Cut(lines.Bytes(), []byte(" "))
		var r record
		if string(sum) != checksum(text) || json.Unmarshal(text, &r) != nil {
			damaged++
			continue
		}
		if r != (record{}) && !visit(r) {
			break
		}
	}
	if lines.Err() != nil {
		damaged++
	}
	return damaged
}

// StartEvent returns the event for a process that is starting, which says whether the previous process has crashed.
func (f Files) StartEvent() events.Entry {
	var lastSeen time.Time
	hasShutDown := false
	// If the directory cannot be listed, nothing is known of a previous process.
	if days, _ := f.days(); len(days) > 0 {
		f.scan(days[len(days)-1], func(r record) bool {
			lastSeen = r.time()
			if r.Change != nil && r.Change.Kind == events.NodeChange {
				hasShutDown = r.Change.Reason == events.NodeStopped
			}
			return true
		})
	}
	switch {
	case lastSeen.IsZero():
		return events.Entry{Reason: events.NodeStarted, Cause: "its history begins here", Info: events.NodeInfo{}}
	case hasShutDown:
		return events.Entry{Reason: events.NodeStarted, Cause: "a restart after a shutdown", Info: events.NodeInfo{}}
	}
	return events.Entry{
		Reason: events.NodeStartedAfterCrash, Warning: true, Info: events.NodeInfo{LastSeen: lastSeen.Format(time.RFC3339)},
		Cause: "it was killed, crashed, lost power or could not write to its disk",
	}
}
