package backup

import (
	"fmt"
	"testing"
	"time"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/restore"
	"github.com/stelelog/stele/internal/base/kafka"
	"github.com/stelelog/stele/internal/cli/command"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/storage/tier"
	"github.com/stelelog/stele/test/harness/transcript"
)

func TestOutputMatchesGoldenFiles(t *testing.T) {
	transcript.Check(t, tierCases, NewCommand)
}

// backedUpStatus has 200 partitions with an interval of five minutes. The backup is behind by lag.
func backedUpStatus(lag time.Duration) backup.TierStatus {
	status := backup.TierStatus{
		Brokers: []backup.TierBroker{{Broker: 1, TierBroker: extension.TierBroker{
			Enabled: true, URL: "s3://archive/kafka", RecoveryPoint: transcript.Ago(lag), BackupIntervalMs: 300_000,
			Restore: &extension.RestoreEstimate{Ms: 187_000, Objects: 400_000, RestoreSpeed: extension.RestoreSpeed{
				LatencyMicros: 31_000, DownloadRate: 450e6, DiskRate: 125e6,
			}},
		}}},
		Partitions: transcript.Each(200, func(i int32) extension.TierPartition {
			return extension.TierPartition{
				Topic: "big", Partition: i, BackedUp: true, RemoteEnd: 1000, HighWatermark: 1500, RemoteBytes: 2_000_000,
				RecoveryPoint: transcript.Ago(lag),
			}
		}),
	}
	if lag > 5*time.Minute {
		status.Brokers[0].Overdue, status.Brokers[0].Obstacle = true, "broker 1 has not uploaded big-17"
		status.Partitions[17].Overdue = true
	}
	return status
}

// weekOfPoints has a point every four minutes. One has a name, and the last two are incomplete.
func weekOfPoints() backupHistory {
	const count, week = 2520, 604_800_000
	points := transcript.Each(count, func(i int32) tier.PointInfo {
		at := transcript.Ago(time.Duration(count-i) * 4 * time.Minute)
		return tier.PointInfo{ID: fmt.Sprint("0-", i+1), Time: at, UnchangedUntil: at, Complete: i < count-2, Topics: 2}
	})
	points[2000].Name = "before-release-42"
	points[count-1].UnchangedUntil = transcript.Ago(time.Second)
	return backupHistory{points, []topicUsage{
		{Topic: "orders", RetentionMs: week, CurrentBytes: 4e9, HistoryBytes: 3e9, Objects: 15_000},
		{Topic: "clicks", Deleted: true, RetentionMs: week / 7, HistoryBytes: 5e8, Objects: 400},
	}}
}

func tierCases() []transcript.Case {
	status := backup.TierStatus{
		Brokers: transcript.Each(3, func(i int32) backup.TierBroker {
			return backup.TierBroker{Broker: i + 1, TierBroker: extension.TierBroker{
				Enabled: true, URL: "s3://archive/kafka", RecoveryPoint: transcript.Ago(20 * time.Second),
			}}
		}),
		Partitions: transcript.Each(200, func(i int32) extension.TierPartition {
			return extension.TierPartition{
				Topic: "big", Partition: i, Tiered: true, RemoteEnd: 1000, LocalStart: 900, HighWatermark: 1500,
				RemoteBytes: 2_000_000_000, LagBytes: 1_000_000,
				OldestPending: transcript.Ago(time.Duration(i) * time.Second),
			}
		}),
	}
	small := status
	small.Partitions = status.Partitions[:2]
	status.Problems = []extension.TierProblem{{Topic: "big", Partition: 17, From: 100, To: 200}}
	verified := verifiedStore{
		Latest: &restore.Latest{Point: tier.PointInfo{ID: "0-1234", Time: transcript.Ago(time.Hour)}, Topics: 32,
			Offsets: 200},
		Partitions: transcript.Each(200, func(i int32) verifiedPartition {
			return verifiedPartition{"big", kafka.UUID{1}, i, tier.Verification{End: 1000, Objects: 10, Bytes: 2e9}}
		}),
	}
	verified.Partitions[17].Problems = []string{"the object with offsets 100 to 199 is missing"}
	restored := &restore.Restore{Point: verified.Latest.Point, Groups: []string{"billing"}, Offsets: 200, Topics: []*restore.RestoredTopic{
		{Topic: "big", Tiered: true, Partitions: transcript.Each(200, func(i int32) restore.RestoredPartition {
			return restore.RestoredPartition{Partition: i, End: 1000, Bytes: 2e9}
		})},
		{Topic: "orders", Partitions: make([]restore.RestoredPartition, 3)},
	}}
	restored.Topics[0].Partitions[17].Damage = "an object is missing"
	restored.Doubts = map[string][]string{"billing": {"it reads big, which is not restored as it was at the restore point"}}
	restored.Lowered = transcript.Each(200, func(i int32) extension.LoweredOffset {
		return extension.LoweredOffset{Group: "billing", Topic: "big", Partition: i, From: 1500, To: 1000}
	})
	repaired := []repairedPartition{{17, tier.Repaired{GivenUp: []tier.Range{{From: 100, To: 200}}}}}
	conflict := &restore.Resolution{Partitions: transcript.Each(200, func(i int32) restore.ResolvedPartition {
		return restore.ResolvedPartition{Topic: "big", Partition: i, LocalEnd: 900, RemoteEnd: 1000, DiffersFrom: -1}
	})}
	const damage = "200 partitions; an object is missing"
	return []transcript.Case{
		transcript.Of("backup status", "two partitions",
			func(e *command.Env) error { return showTierStatus(e, small) }),
		transcript.Of("backup status", damage, func(e *command.Env) error { return showTierStatus(e, status) }),
		transcript.Of("backup status", "backed up",
			func(e *command.Env) error { return showTierStatus(e, backedUpStatus(time.Minute)) }),
		transcript.Of("backup status", "the backup is overdue",
			func(e *command.Env) error { return showTierStatus(e, backedUpStatus(time.Hour)) }),
		transcript.Of("backup list", "a week",
			func(e *command.Env) error { return showBackupHistory(e, weekOfPoints()) }),
		transcript.Of("backup list", "an empty store",
			func(e *command.Env) error { return showBackupHistory(e, backupHistory{}) }),
		transcript.Of("backup verify", damage, func(e *command.Env) error { return showVerified(e, verified) }),
		transcript.Of("backup restore --all --dry-run", damage,
			func(e *command.Env) error { return showRestore(e, restored, restore.Options{}, true) }),
		transcript.Of("backup repair big --dry-run", damage,
			func(e *command.Env) error { return showRepaired(e, "big", repaired, true) }),
		transcript.Of("backup resolve", "200 partitions were rolled back",
			func(e *command.Env) error { return showResolution(e, conflict, "") }),
	}
}
