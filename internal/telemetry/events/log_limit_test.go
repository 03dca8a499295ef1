package events

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestAFloodOfOneMessageIsCountedAndHidesNoOtherLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		logger := LimitLog(slog.New(slog.NewTextHandler(&out, nil)))
		for client := range 3000 {
			logger.With("client", client).Warn("flood")
			Log(logger, Entry{Reason: TopicCreated, Topic: "audited", Info: AdminInfo{}})
		}
		logger.Info("another message")
		time.Sleep(time.Second) // lint:allow sleep: the time is virtual
		logger.Warn("flood")
		for text, want := range map[string]int{
			"msg=flood": 1001, "msg=flood omitted=2000": 1, "another message": 1, "topic=audited": 3000,
		} {
			if got := strings.Count(out.String(), text); got != want {
				t.Errorf("the log has %q %d times, want %d", text, got, want)
			}
		}
	})
}
