package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// lines keeps the last log lines of all nodes, to be shown with a failure.
type lines struct {
	coverage *coverage
	swapped  atomic.Bool // a future replica was promoted since the last check

	mu    sync.Mutex
	began time.Time
	ring  []line
	next  int
}

type line struct {
	at     time.Time
	who    string
	text   string
	record slog.Record
	attrs  []slog.Attr
}

const keptLines = 30000

func newLines(c *coverage) *lines { return &lines{began: time.Now(), coverage: c} }

func (l *lines) add(one line) {
	l.mu.Lock()
	defer l.mu.Unlock()
	one.at = time.Now()
	if len(l.ring) < keptLines {
		l.ring = append(l.ring, one)
		return
	}
	l.ring[l.next] = one
	l.next = (l.next + 1) % keptLines
}

// logf adds a line from the simulator.
func (l *lines) logf(format string, args ...any) {
	l.add(line{who: "sim", text: fmt.Sprintf(format, args...)})
}

func (l *lines) handler(host, process int) slog.Handler {
	return &lineHandler{l: l, who: fmt.Sprintf("n%d.%d", host, process)}
}

type lineHandler struct {
	l     *lines
	who   string
	attrs []slog.Attr
}

func (h *lineHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo
}

func (h *lineHandler) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "log directory move completed" {
		h.l.swapped.Store(true)
		h.l.coverage.hit("move: a copy takes the place of its replica")
	}
	h.l.add(line{who: h.who, record: r, attrs: h.attrs})
	return nil
}

func (h *lineHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &lineHandler{l: h.l, who: h.who, attrs: append(append([]slog.Attr(nil), h.attrs...), attrs...)}
}

func (h *lineHandler) WithGroup(string) slog.Handler { return h }

// count returns the number of retained lines of nodes that have a cause.
func (l *lines) count(cause string) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range l.ring {
		l.ring[i].record.Attrs(func(a slog.Attr) bool {
			if a.Key == "cause" && a.Value.String() == cause {
				n++
			}
			return true
		})
	}
	return n
}

// dump returns the retained lines.
func (l *lines) dump() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var b strings.Builder
	for i := range l.ring {
		one := &l.ring[(l.next+i)%len(l.ring)]
		fmt.Fprintf(&b, "%10.4f %-6s ", one.at.Sub(l.began).Seconds(), one.who)
		if one.text != "" {
			b.WriteString(one.text)
		} else {
			b.WriteString(one.record.Level.String() + " " + one.record.Message)
			for _, a := range one.attrs {
				b.WriteString(" " + a.String())
			}
			one.record.Attrs(func(a slog.Attr) bool { b.WriteString(" " + a.String()); return true })
		}
		b.WriteByte('\n')
	}
	return b.String()
}
