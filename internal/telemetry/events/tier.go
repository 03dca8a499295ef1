package events

// Reasons of Tier.
const (
	RemoteStoreFailed    Reason = "remote-store-failed"
	RemoteStoreRecovered Reason = "remote-store-recovered"
	RemoteLogContinued   Reason = "remote-log-continued"
	RemoteLogTruncated   Reason = "remote-log-truncated"
	RemoteRecordsLost    Reason = "remote-records-lost"
	RemoteObjectDamaged  Reason = "remote-object-damaged"
	RemoteLogRepaired    Reason = "remote-log-repaired"
	RemoteLogConflict    Reason = "remote-log-conflict"
	ApplicationsWaiting  Reason = "applications-waiting"
	SecondWriter         Reason = "second-writer"
	TopicRestored        Reason = "topic-restored"
	BackupOverdue        Reason = "backup-overdue"
	BackupCaughtUp       Reason = "backup-caught-up"
	RestorePointCreated  Reason = "restore-point-created"
)

// TierInfo describes a change to the remote offsets [From, To) of a partition. Both are 0 in an event about the store.
type TierInfo struct {
	From int64 `detail:"from,omit"`
	To   int64 `detail:"to,omit"`
}

func (p TierInfo) describe(reason Reason) (Kind, Cost, string) {
	if reason == RemoteLogTruncated || reason == RemoteRecordsLost {
		return Tier, Cost{Records: p.To - p.From}, ""
	}
	return Tier, Cost{}, ""
}
