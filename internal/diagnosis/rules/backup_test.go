package rules

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/protocol/extension"
)

// backedUpSnapshot is healthySnapshot with a backup that is a minute old, and has an interval of five.
func backedUpSnapshot() *Snapshot {
	s := healthySnapshot()
	point := s.Now.Add(-time.Minute).UnixMilli()
	s.Tier = map[int32]extension.TierStatus{}
	for _, p := range s.Partitions {
		status := s.Tier[p.Leader]
		status.Broker = &extension.TierBroker{Enabled: true, URL: "s3://a", RecoveryPoint: point, BackupIntervalMs: 300_000}
		status.Partitions = append(status.Partitions,
			extension.TierPartition{Topic: "t", Partition: p.ID.Partition, BackedUp: true, RecoveryPoint: point})
		s.Tier[p.Leader] = status
	}
	return s
}

func TestBackupFindingsNameTheirCause(t *testing.T) {
	t.Parallel()
	type (
		stored = extension.TierPartition
		broker = extension.TierBroker
	)
	lastPoint := func(s *Snapshot, point int64) {
		for _, status := range s.Tier {
			status.Broker.Overdue, status.Broker.RecoveryPoint = true, point
			for i := range status.Partitions {
				status.Partitions[i].RecoveryPoint = point
			}
		}
	}
	anHourOld := func(s *Snapshot) { lastPoint(s, s.Now.Add(-time.Hour).UnixMilli()) }
	overdue := func(change func(*stored)) func(*Snapshot, *broker, *stored) {
		return func(s *Snapshot, _ *broker, p *stored) {
			anHourOld(s)
			p.Overdue = true
			change(p)
		}
	}
	for name, c := range map[string]struct {
		// change gets broker 1 and its partition t-0.
		change func(*Snapshot, *broker, *stored)
		// problems has each cause, followed by ">" and each of its consequences.
		problems, words string
	}{
		"all is well":                           {func(*Snapshot, *broker, *stored) {}, "", "backed up until 1m ago, and the backup interval is 5m"},
		"closed segments wait for the interval": {func(_ *Snapshot, _ *broker, p *stored) { p.LagSegments = 9 }, "", ""},
		"a leader does not report":              {func(s *Snapshot, _ *broker, _ *stored) { delete(s.Tier, 2) }, "", "backed up until 1m ago"},
		"the bucket is full": {
			overdue(func(p *stored) { p.Error = "QuotaExceeded" }), "upload-lag>backup-overdue", "consumers are not affected",
		},
		"one broker has missed the latest point": {
			func(_ *Snapshot, b *broker, _ *stored) { b.Overdue, b.RecoveryPoint = true, 1 }, "", "backed up until 1m ago",
		},
		"a broker is too slow for the hold": {func(s *Snapshot, b *broker, _ *stored) {
			anHourOld(s)
			b.Obstacle = "broker 2 does not respond within 30ms"
		}, BackupOverdue, "broker 2 does not respond within 30ms"},
		"the rate is limited": {overdue(func(p *stored) { p.RateLimited = true }), BackupOverdue, "copy.max.bytes"},
		"the first backup": {func(s *Snapshot, _ *broker, p *stored) {
			lastPoint(s, -1)
			p.Overdue = true
		}, BackupOverdue, "still in progress"},
		"the store is slow": {overdue(func(*stored) {}), BackupOverdue, "backed up until 1h ago"},
		"a point cannot be written": {func(s *Snapshot, b *broker, _ *stored) {
			anHourOld(s)
			b.Error = "AccessDenied"
		}, "upload-lag>backup-overdue", "the backup is overdue, because uploads fail"},
		"the store has other records": {func(s *Snapshot, _ *broker, p *stored) {
			anHourOld(s)
			p.Overdue, p.Error = true, "conflict"
			status := s.Tier[1]
			status.Problems = []extension.TierProblem{{Topic: "t", Conflict: true, To: 1}}
			s.Tier[1] = status
		}, "remote-conflict>backup-overdue", "nothing is uploaded, until you decide which stays; for a topic that is only"},
		"another store":    {func(_ *Snapshot, b *broker, _ *stored) { b.URL = "s3://b" }, StoreMismatch, "broker 1: s3://b"},
		"another interval": {func(_ *Snapshot, b *broker, _ *stored) { b.BackupIntervalMs = 1000 }, StoreMismatch, "intervals"},
		"a broker without backup": {
			func(_ *Snapshot, b *broker, _ *stored) { b.BackupIntervalMs = 0 }, StoreMismatch, "not fully backed up",
		},
		"a download fails": {func(_ *Snapshot, _ *broker, p *stored) {
			p.RestoredFrom, p.Downloading, p.Error = kafka.UUID{1}, true, "an object is missing"
		}, RestoreUnfinished, "t-0 on broker 1: an object is missing"},
		"followers copy a download": {func(s *Snapshot, _ *broker, p *stored) {
			p.RestoredFrom, s.Partitions[0].ISR = kafka.UUID{1}, []int32{1, 2}
		}, "restore-unfinished>under-replicated", "downloaded, but not finished"},
	} {
		s := backedUpSnapshot()
		c.change(s, s.Tier[1].Broker, &s.Tier[1].Partitions[0])
		report := s.Diagnose()
		var problems []string
		for _, p := range report.Problems() {
			checks := p.Check
			for _, f := range p.Consequences {
				checks += ">" + f.Check
			}
			problems = append(problems, checks)
		}
		text := fmt.Sprint(report.Findings, report.Backup.Describe(s.Now))
		if strings.Join(problems, " ") != c.problems || !strings.Contains(text, c.words) {
			t.Errorf("%s: want %q with %q, got %q: %s", name, c.problems, c.words, problems, text)
		}
	}
}
