package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/protocol/extension"
)

// lines is the trace: the log lines of all nodes, clients and faults.
type lines struct {
	coverage *coverage
	swapped  atomic.Bool // a future replica was promoted since the last check
	// rotten is set before bits are flipped, and falseAlarm if a segment was reported as damaged before that.
	rotten, falseAlarm atomic.Bool
	// putBack is set once a node runs on an old snapshot. That can lack a replica which the node got later, and reporting
	// it as damaged is then right. withoutDirectory has the key of replicaOf for each that a node has found missing.
	putBack          atomic.Bool
	withoutDirectory sync.Map
	// notKept has the key of replicaOf for each replica whose records a full disk did not let its node keep at the deletion of
	// the topic. If the topic is undeleted, that replica is really missing too.
	notKept sync.Map

	mu    sync.Mutex
	began time.Time
	all   []line
}

type line struct {
	at     time.Time
	who    string
	text   string
	record slog.Record
	attrs  []slog.Attr
}

func newLines(c *coverage) *lines { return &lines{began: time.Now(), coverage: c} }

func (l *lines) add(one line) {
	l.mu.Lock()
	defer l.mu.Unlock()
	one.at = time.Now()
	l.all = append(l.all, one)
}

// logf adds a line from the simulator.
func (l *lines) logf(format string, args ...any) {
	l.add(line{who: "sim", text: fmt.Sprintf(format, args...)})
}

type lineHandler struct {
	l     *lines
	who   string
	attrs []slog.Attr
}

func (h *lineHandler) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo
}

// counted has the rows of coverage for the causes and reasons in log lines.
var counted = map[string]string{
	extension.CauseUnresponsive.Description(): "elect: an unresponsive broker is fenced before its session expires",
	"broker-demoted":   "health: a broker is demoted",
	"disk-very-slow":   "health: a disk is very slow",
	"segment-repaired": "scrub: segments repaired",
	"the earlier records are in the remote tier": "tier: replicas rebuilt",
	"continuing at the end of the remote log":    "tier: leaders that continued the remote log",
}

func (h *lineHandler) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "log directory move completed" {
		h.l.swapped.Store(true)
		h.l.coverage.hit("admin: directory move completed")
	}
	if r.Message == "partition directory was removed or emptied" {
		_, wasNotKept := h.l.notKept.Load(h.replicaOf(r))
		if wasNotKept || h.l.putBack.Load() {
			h.l.withoutDirectory.Store(h.replicaOf(r), true)
		}
	}
	r.Attrs(func(a slog.Attr) bool {
		if a.Key != "cause" && a.Key != "reason" {
			return true
		}
		if row := counted[a.Value.String()]; row != "" {
			h.l.coverage.hit(row)
		}
		if a.Value.String() == "segment-damaged" && !h.l.rotten.Load() {
			_, isMissing := h.l.withoutDirectory.Load(h.replicaOf(r))
			if !h.l.coverage.excuseIf(isMissing, directoryMissing) {
				h.l.falseAlarm.Store(true)
			}
		}
		return true
	})
	h.l.add(line{who: h.who, record: r, attrs: h.attrs})
	return nil
}

// hasMissingDirectory reports whether a node has rightly found a partition directory missing.
func (l *lines) hasMissingDirectory() bool {
	for range l.withoutDirectory.Range {
		return true
	}
	return false
}

// replicaOf names the node, topic and partition of a log line. It leaves out the number of the process: the first one recreates
// a missing directory without its records, and later ones report that as damage too, until another replica leads.
func (h *lineHandler) replicaOf(r slog.Record) string {
	name, _, _ := strings.Cut(h.who, ".")
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "topic" || a.Key == "partition" {
			name += " " + a.Value.String()
		}
		return true
	})
	return name
}

func (h *lineHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &lineHandler{l: h.l, who: h.who, attrs: append(append([]slog.Attr(nil), h.attrs...), attrs...)}
}

func (h *lineHandler) WithGroup(string) slog.Handler { return h }

// dump returns all lines.
func (l *lines) dump() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var b strings.Builder
	for _, one := range l.all {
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

// offsetRange is the offsets in [from, to).
type offsetRange struct{ from, to int64 }

// warnings returns the attributes of each warning or error that a node, but not a clone, has logged since a time.
func (l *lines) warnings(since time.Time) []map[string]string {
	return l.attributesOf(func(one line) bool { return one.record.Level >= slog.LevelWarn && !one.at.Before(since) })
}

// attributesOf returns the attributes of each selected line that a node, but not a clone, has logged. It adds the attribute
// "process", which names the node and its start.
func (l *lines) attributesOf(selected func(line) bool) (all []map[string]string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, one := range l.all {
		if !strings.HasPrefix(one.who, "n") || !selected(one) {
			continue
		}
		attrs := map[string]string{"process": one.who}
		for _, a := range one.attrs {
			attrs[a.Key] = a.Value.String()
		}
		one.record.Attrs(func(a slog.Attr) bool { attrs[a.Key] = a.Value.String(); return true })
		all = append(all, attrs)
	}
	return all
}

// reportedRanges returns the offsets that warnings name, by partition.
func (l *lines) reportedRanges() map[string][]offsetRange {
	ranges := map[string][]offsetRange{}
	for _, attrs := range l.warnings(l.began) {
		// Events omit an offset of 0. A truncation goes from the higher offset to the lower one.
		from, _ := strconv.ParseInt(attrs["from"], 10, 64)
		to, _ := strconv.ParseInt(attrs["to"], 10, 64)
		partition := attrs["topic"] + "-" + attrs["partition"]
		ranges[partition] = append(ranges[partition], offsetRange{min(from, to), max(from, to)})
	}
	return ranges
}
