package backup

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/base/humanize"
)

// Backup sums up how current the backup of a cluster is.
type Backup struct {
	// IntervalMs is the longest remote.log.backup.interval.ms of the brokers. It is 0 without DESCRIBE on the cluster.
	IntervalMs int64 `json:"intervalMs"`
	// RecoveryPoint is the latest time to which the whole cluster can be restored, in Unix ms by a broker's clock. It is -1
	// if there is no complete restore point yet.
	RecoveryPoint int64 `json:"recoveryPoint"`
	// Obstacle says why the last attempt at a restore point was not complete. It needs DESCRIBE on the cluster.
	Obstacle string `json:"obstacle,omitempty"`
	// Partitions is the number of partitions that are backed up.
	Partitions int `json:"partitions"`
	// Overdue is set if RecoveryPoint is older than the interval.
	Overdue bool `json:"overdue"`
	// CheckedAt is when a broker last read objects back from the store to check them, in Unix ms. It is 0 if none has, and without
	// DESCRIBE on the cluster.
	CheckedAt int64 `json:"checkedAt,omitempty"`
	// OffOn has the brokers that back nothing up, although others do.
	OffOn []int32 `json:"offOn,omitempty"`
}

// Backup returns the state of the backup of the reported brokers and partitions, or nil if backup is off.
func (s TierStatus) Backup() *Backup {
	b := &Backup{RecoveryPoint: -1}
	include := func(point int64, overdue bool) {
		// A broker that has just started, or has missed a point, knows an earlier time than the others.
		if point > b.RecoveryPoint {
			b.RecoveryPoint, b.Overdue = point, overdue
		} else if point == b.RecoveryPoint {
			b.Overdue = b.Overdue || overdue
		}
	}
	for _, p := range s.Partitions {
		// A partition accepts no writes during its download, so it has nothing to lose.
		if p.BackedUp && !p.Downloading {
			b.Partitions++
			include(p.RecoveryPoint, p.Overdue)
		}
	}
	for _, broker := range s.Brokers {
		b.IntervalMs = max(b.IntervalMs, broker.BackupIntervalMs)
		if broker.BackupIntervalMs == 0 {
			b.OffOn = append(b.OffOn, broker.Broker)
			continue
		}
		include(broker.RecoveryPoint, broker.Overdue)
		b.CheckedAt = max(b.CheckedAt, broker.CheckedAt)
		b.Obstacle = cmp.Or(b.Obstacle, broker.Obstacle)
	}
	if b.IntervalMs == 0 && b.Partitions == 0 {
		return nil
	}
	if len(b.OffOn) > 0 {
		// No further point is complete while such a broker leads a partition.
		slices.Sort(b.OffOn)
		b.RecoveryPoint = -1
	}
	return b
}

// Breached reports whether a restore could lose more than the interval.
func (b *Backup) Breached() bool { return b.Overdue || len(b.OffOn) > 0 }

// Describe says until when the cluster is backed up, as seen at the time now. The result is a clause, without a capital
// letter or a full stop.
func (b *Backup) Describe(now time.Time) string {
	switch {
	case len(b.OffOn) > 0:
		return "the cluster is not fully backed up, because backup is off on broker " + humanize.IDs(b.OffOn)
	case b.Partitions == 0 && b.RecoveryPoint < 0 && !b.Overdue:
		return "backup is on, but no topic is backed up"
	case b.RecoveryPoint < 0:
		// A broker that has restarted does not know the earlier points, although the store still has them.
		return "the brokers know of no complete restore point yet; the store may have points from before their start"
	}
	point := time.UnixMilli(b.RecoveryPoint)
	text := fmt.Sprintf("the cluster is backed up until %s ago", humanize.Duration(RecoveryPointAge(b.RecoveryPoint, now)))
	if b.Overdue {
		text += " (" + point.UTC().Format(time.RFC3339) + ")"
	}
	if b.IntervalMs > 0 {
		text += ", and the backup interval is " + humanize.Duration(time.Duration(b.IntervalMs)*time.Millisecond)
	}
	if b.CheckedAt > 0 {
		text += "; the brokers last checked the backup's contents " + humanize.Duration(RecoveryPointAge(b.CheckedAt, now)) + " ago"
	} else if b.IntervalMs > 0 {
		text += "; the brokers have not checked the backup's contents yet"
	}
	return text
}

// RecoveryPointAge returns the time from Backup.RecoveryPoint (Unix ms) to now, in whole seconds. It is at least one
// second, because the broker's clock may be ahead.
func RecoveryPointAge(point int64, now time.Time) time.Duration {
	return max(now.Sub(time.UnixMilli(point)).Round(time.Second), time.Second)
}
