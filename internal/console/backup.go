package console

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/admin/backup"
	"github.com/stelelog/stele/internal/admin/history"
	"github.com/stelelog/stele/internal/base/humanize"
	"github.com/stelelog/stele/internal/protocol/extension"
	"github.com/stelelog/stele/internal/telemetry/events"
)

// backupView has what the brokers report. Only the store lists all restore points, and the console has no credentials for it.
type backupView struct {
	backup.TierStatus
	Backup        *backup.Backup // nil if backup is off
	Verdict, Tone string
	// Named has the events of the restore points with a name, newest first.
	Named  []*events.Event
	Topics []storedTopic
	Pager  pager
}

type storedTopic struct {
	Name              string
	BackedUp, Overdue bool
	Bytes             int64
	Error             string // of one of its partitions
}

func backupPage(r *request) error {
	const maxNamed = 10
	r.live = true
	status, err := backup.DescribeTier(r.ctx, r.client)
	if err != nil {
		return err
	}
	status.CheckComplete(r.ctx, r.client, nil)
	r.incomplete(status.Missing...)
	view := backupView{TierStatus: status, Backup: status.Backup()}
	if view.Backup == nil {
		return r.render("backup", "Backup", view)
	}
	var stored []storedTopic
	for _, partitions := range humanize.GroupBy(status.Partitions, func(p extension.TierPartition) string { return p.Topic }) {
		stored = append(stored, newStoredTopic(partitions))
	}
	view.Verdict, view.Tone = view.Backup.Describe(time.Now()), "good"
	isFailing := slices.ContainsFunc(stored, func(t storedTopic) bool { return t.Error != "" }) ||
		slices.ContainsFunc(status.Brokers, func(b backup.TierBroker) bool { return b.Error != "" || b.Fenced })
	if isFailing || view.Backup.Breached() || len(status.Problems) > 0 {
		view.Tone = "critical"
	} else if view.Backup.RecoveryPoint < 0 {
		view.Tone = "warning"
	}
	view.Topics, view.Pager = paginate(r, stored)

	recorded, _, err := history.NewEventReader(r.client).Next(r.ctx)
	r.incomplete(err)
	for _, e := range slices.Backward(recorded) {
		if e.Reason == events.RestorePointCreated && len(view.Named) < maxNamed {
			view.Named = append(view.Named, e)
		}
	}
	return r.render("backup", "Backup", view)
}

func newStoredTopic(partitions []extension.TierPartition) storedTopic {
	topic := storedTopic{Name: partitions[0].Topic, BackedUp: partitions[0].BackedUp}
	for _, p := range partitions {
		topic.Bytes += max(p.RemoteBytes, 0)
		topic.Overdue = topic.Overdue || p.Overdue
		if p.Error != "" {
			topic.Error = p.Error
		}
	}
	return topic
}
