package records

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/cli/command"
)

// statusLine shows the progress of find, redrive and produce. In a terminal it redraws one line, which makes way for
// records that are printed meanwhile. Elsewhere it writes a line now and then. It is safe for concurrent use.
type statusLine struct {
	w          io.Writer
	inTerminal bool

	mu          sync.Mutex
	read, total int64
	sent        int
	shownAt     time.Time
	visible     bool
}

func newStatusLine(w io.Writer) *statusLine {
	return &statusLine{w: w, inTerminal: command.IsTerminal(w), shownAt: time.Now()}
}

func (s *statusLine) showRead(read, total int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.read, s.total = read, total
	s.drawLocked()
}

func (s *statusLine) showSent(sent int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sent = sent
	s.drawLocked()
}

// eraseLine moves the cursor of a terminal to the start of its line, and erases the line.
const eraseLine = "\r\x1b[K"

func (s *statusLine) drawLocked() {
	interval := 30 * time.Second
	if s.inTerminal {
		interval = 200 * time.Millisecond
	}
	if time.Since(s.shownAt) < interval {
		return
	}
	s.shownAt = time.Now()
	var parts []string
	if s.sent > 0 {
		parts = append(parts, "sent "+humanize.Plural(s.sent, "record"))
	}
	if s.read > 0 {
		parts = append(parts, fmt.Sprintf("searched %d of at most %d records", s.read, s.total))
	}
	if s.inTerminal {
		command.ControlTerminal(s.w, eraseLine)
		fmt.Fprint(s.w, strings.Join(parts, ", "))
		s.visible = true
	} else {
		fmt.Fprintln(s.w, "note:", strings.Join(parts, ", "))
	}
}

// hide removes the line, and keeps it away until release is called.
func (s *statusLine) hide() (release func()) {
	s.mu.Lock()
	if s.visible {
		command.ControlTerminal(s.w, eraseLine)
		s.visible = false
	}
	return s.mu.Unlock
}

// clear removes the line at the end of the work.
func (s *statusLine) clear() {
	release := s.hide()
	release()
}

// Write prints whole lines, such as a warning, in place of the status line.
func (s *statusLine) Write(lines []byte) (int, error) {
	release := s.hide()
	defer release()
	return s.w.Write(lines)
}
