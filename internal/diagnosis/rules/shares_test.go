package rules

import (
	"strings"
	"testing"

	"github.com/stelelog/stele/internal/protocol/extension"
)

func TestMemoryOfTransactionalIDsIsReportedBeforeAndWhenItsOwnerIsRejected(t *testing.T) {
	t.Parallel()
	const week = 7 * 24
	for name, c := range map[string]struct {
		used, perHour int64
		words         []string // nil: no finding
	}{
		"a job that fits into two brokers": {4e6, 0.5e6, nil},
		"a job that needs all three":       {4e6, 0.8e6, []string{"warning", "if another broker fails", "User:flink"}},
		"a job that is too large": {8e6, 2e6, []string{
			"warning", "in about 83 hours: principal User:flink",
			"stele config set --all-brokers transaction.coordinator.max.bytes=756MB",
		}},
		"a share that is nearly used up": {165e6, 2e6, []string{"warning broker 1 is at 82%"}},
		"a share that is used up": {175e6, 2e6, []string{
			"critical broker 1 has reached the limit transaction.coordinator.max.bytes: principal User:flink",
			"stele clients purge --dry-run",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			s, checks := healthySnapshot(), ""
			for _, b := range s.Brokers {
				b.Status.Limits = []extension.LimitUsage{{
					Name: "transaction.coordinator.max.bytes", Unit: extension.UnitBytes, WhenFull: extension.Rejects,
					Used: c.used, Limit: 200e6, GrowthPerHour: c.perHour, Projected: week * c.perHour,
					LargestUser: "User:flink", UserKind: extension.PrincipalUser, LargestUse: c.used,
				}}
			}
			if c.words != nil {
				checks = LimitReached
			}
			wantFindings(t, s, checks, c.words...)
		})
	}
}

func TestAdviceRoundsAComputedValueUpToAUnit(t *testing.T) {
	for want, value := range map[string]int64{
		"retention.ms=101h": 100*hourMs + 13*minuteMs, "retention.ms=21d": 21 * 24 * hourMs,
		"retention.bytes=30GB": 30e9, "retention.bytes=118MiB": 123456789, "retention.bytes=1234": 1234,
	} {
		if name, _, _ := strings.Cut(want, "="); roundedSetting(name, value) != want {
			t.Errorf("%d: got %s, want %s", value, roundedSetting(name, value), want)
		}
	}
}
