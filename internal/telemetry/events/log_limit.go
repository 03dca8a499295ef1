package events

import (
	"context"
	"log/slog"
	"sync"

	"golang.org/x/time/rate"

	"github.com/stelelog/stele/internal/base/fair"
)

const (
	// linesInBurst is how often one message can be logged at once. It is large enough for a line about each partition of
	// an ordinary broker.
	linesInBurst = 1000
	// linesPerSecond is the rate at which one message is logged after its burst.
	linesPerSecond = 1
	// maxLimitedMessages bounds the memory of the limits. Further messages share one limit.
	maxLimitedMessages = 2000
)

// LimitLog returns a logger that no client can flood, whichever code logs on its behalf. Each message is written
// 1,000 times at once and then once a second. The next line that is written says in its attribute "omitted" how many
// were not. Audited changes have a larger limit for each owner (see [auditLimits]). Debug lines and the events that
// must be complete (see [Entry.isAlwaysLogged]) have no limit.
func LimitLog(logger *slog.Logger) *slog.Logger {
	return slog.New(limitedHandler{
		Handler: logger.Handler(),
		limits:  &logLimits{byMessage: map[string]*messageLimit{}},
		audit:   &auditLimits{logger: logger, bySource: map[auditSource]*messageLimit{}},
	})
}

// alwaysLogged is the key of a context value that exempts a line from the limit.
type alwaysLogged struct{}

// isAlwaysLogged reports whether an event's line must not be omitted. The line of a warning can be the only
// record of a loss.
func (entry Entry) isAlwaysLogged(kind Kind) bool {
	isWarning := levels[entry.Reason] >= slog.LevelWarn
	// Each record that a share consumer rejects can cause a warning of the kind Undelivered.
	clientCanRepeat := kind.Unprivileged() || kind.audited() || kind == Undelivered
	return !clientCanRepeat && isWarning
}

// limitedHandler drops the lines that exceed the limits, which all loggers derived from it share.
type limitedHandler struct {
	slog.Handler
	limits *logLimits
	audit  *auditLimits
}

func (h limitedHandler) Handle(ctx context.Context, line slog.Record) error {
	if line.Level <= slog.LevelDebug || ctx.Value(alwaysLogged{}) != nil {
		return h.Handler.Handle(ctx, line)
	}
	if owner, isAudited := ctx.Value(auditedOwner{}).(fair.Owner); isAudited {
		if !h.audit.allow(auditSource{owner, line.Message}, line.Time) {
			return nil
		}
		return h.Handler.Handle(ctx, line)
	}
	allowed, omitted := h.limits.allow(&line)
	if !allowed {
		return nil
	}
	if omitted > 0 {
		line = line.Clone()
		line.AddAttrs(slog.Int("omitted", omitted))
	}
	return h.Handler.Handle(ctx, line)
}

func (h limitedHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return limitedHandler{h.Handler.WithAttrs(attrs), h.limits, h.audit}
}

func (h limitedHandler) WithGroup(name string) slog.Handler {
	return limitedHandler{h.Handler.WithGroup(name), h.limits, h.audit}
}

type logLimits struct {
	mu        sync.Mutex
	byMessage map[string]*messageLimit
}

type messageLimit struct {
	rate    *rate.Limiter
	omitted int // lines that were left out and not reported yet
}

// allow reports whether a line may be written, and if so, how many lines with its message were omitted before it.
func (l *logLimits) allow(line *slog.Record) (allowed bool, omitted int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	message := line.Message
	if l.byMessage[message] == nil && len(l.byMessage) >= maxLimitedMessages {
		message = ""
	}
	limit := l.byMessage[message]
	if limit == nil {
		limit = &messageLimit{rate: rate.NewLimiter(linesPerSecond, linesInBurst)}
		l.byMessage[message] = limit
	}
	if !limit.rate.AllowN(line.Time, 1) {
		limit.omitted++
		return false, 0
	}
	omitted = limit.omitted
	limit.omitted = 0
	return true, omitted
}
