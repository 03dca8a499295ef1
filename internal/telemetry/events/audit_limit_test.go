package events

import (
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stelelog/stele/internal/base/fair"
)

func TestAFloodOfChangesIsCountedAndHidesNoOtherOwnerOrTypeOfChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		logger := LimitLog(slog.New(slog.NewTextHandler(&out, nil)))
		create := func(owner fair.Owner, topic string) {
			Log(logger, Entry{Reason: TopicCreated, Owner: owner, Topic: topic, Info: AdminInfo{}})
		}
		for i := range auditLinesInBurst + 500 {
			create("User:eve", "flood"+strconv.Itoa(i))
		}
		for i := range maxAuditSources + 10 {
			create(fair.Owner("User:"+strconv.Itoa(i)), "other")
		}
		create("User:eve", "flood") // the many other owners must not have renewed its burst
		Log(logger, Entry{Reason: TopicDeleted, Owner: "User:eve", Topic: "deleted", Info: AdminInfo{}})
		synctest.Sleep(auditSummaryDelay) // lint:allow sleep: the time is virtual
		for text, want := range map[string]int{
			"topic=flood": auditLinesInBurst, "topic=other": maxAuditSources + 10, "topic=deleted": 1,
			`owner=User:eve change="topic created" omitted=501`: 1,
		} {
			if got := strings.Count(out.String(), text); got != want {
				t.Errorf("the log has %q %d times, want %d", text, got, want)
			}
		}
		if got := len(logger.Handler().(limitedHandler).audit.bySource); got > maxAuditSources {
			t.Errorf("%d limits are in memory, want at most %d", got, maxAuditSources)
		}
	})
}
