package lifecycle

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele/internal/control/election"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// A round of reports is split over consecutive heartbeats, loses none to a failed one, and then starts again.
func TestLogReportsAreSentInBoundedHeartbeats(t *testing.T) {
	all := make([]election.Report, 10*election.MaxReports+1)
	for i := range all {
		all[i].Partition.Partition = int32(i)
	}
	l := newLifecycle(&Options{
		HeartbeatInterval: time.Hour, Logger: slog.New(slog.DiscardHandler),
		LeaderlessLogs: func() []election.Report { return all },
	})
	l.applied, l.silent = func() int64 { return 0 }, func() []extension.SilentBroker { return nil }
	var received []election.Report
	requests := 0
	l.do = func(_ context.Context, req kmsg.Request) (kmsg.Response, error) {
		if requests++; requests%4 == 0 {
			return nil, errors.New("connection reset")
		}
		report, _, err := extension.HeartbeatReportOf(req.(*kmsg.BrokerHeartbeatRequest))
		if err != nil {
			t.Fatal(err)
		}
		received = append(received, election.FromHeartbeat(report.Logs)...)
		return &kmsg.BrokerHeartbeatResponse{IsCaughtUp: true}, nil
	}
	for round := range 2 {
		received = nil
		for next := time.Duration(0); next < time.Hour && requests < 100; {
			next, _ = l.heartbeat(t.Context())
		}
		if !slices.Equal(received, all) {
			t.Errorf("round %d: %d of %d reports", round, len(received), len(all))
		}
	}
}
