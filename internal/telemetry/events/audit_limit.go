package events

import (
	"log/slog"
	"math"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/stelelog/stele/internal/base/fair"
)

const (
	// auditLinesInBurst is how many changes of one source are logged at once. The largest request has 10,000 ACLs.
	auditLinesInBurst = 20_000
	// maxAuditSources bounds the memory of the limits.
	maxAuditSources = 2000
	// auditSummaryDelay is the time from an omitted line to the summary that counts it.
	auditSummaryDelay = 5 * time.Second
)

// auditedOwner is the key of a context value: the fair.Owner who made the audited change that a line reports.
type auditedOwner struct{}

// auditSource is one type of change, such as "setting changed", by one owner. It has no resource name or value, because
// a client could vary those to evade its limit.
type auditSource struct {
	owner   fair.Owner
	message string
}

// auditLimits limits the log lines of audited changes. Sources never share a limit, so a flood hides neither another
// owner's changes nor another type of change.
type auditLimits struct {
	logger *slog.Logger // for the summaries; it has no limit

	mu       sync.Mutex
	bySource map[auditSource]*messageLimit
}

// allow reports whether a line may be written. If not, a summary will count the line.
func (l *auditLimits) allow(source auditSource, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	limit := l.bySource[source]
	if limit == nil {
		if len(l.bySource) >= maxAuditSources {
			l.forgetQuietest(now)
		}
		limit = &messageLimit{rate: rate.NewLimiter(linesPerSecond, auditLinesInBurst)}
		l.bySource[source] = limit
	}
	if limit.rate.AllowN(now, 1) {
		return true
	}
	if limit.omitted == 0 {
		// The count cannot wait for the source's next line: a client that wants to hide a change would send no more.
		time.AfterFunc(auditSummaryDelay, func() { l.summarize(source, limit) })
	}
	limit.omitted++
	return false
}

// forgetQuietest removes the source that has the most of its burst left, and so gains the least from a new burst.
func (l *auditLimits) forgetQuietest(now time.Time) {
	var quietest auditSource
	mostLeft := math.Inf(-1)
	for source, limit := range l.bySource {
		if left := limit.rate.TokensAt(now); left > mostLeft {
			quietest, mostLeft = source, left
		}
	}
	delete(l.bySource, quietest)
}

func (l *auditLimits) summarize(source auditSource, limit *messageLimit) {
	l.mu.Lock()
	omitted := limit.omitted
	limit.omitted = 0
	l.mu.Unlock()
	l.logger.Warn("too many changes to log each",
		"owner", string(source.owner), "change", source.message, "omitted", omitted)
}
