package log

import "testing"

func TestOnlyLogsWhoseAcknowledgementsWereAllSyncedSaySoAfterAPowerLoss(t *testing.T) {
	const brokerEpoch = 7
	record := func(j *journaled) []*Log {
		unflushed, err := j.dirs.RecordSyncedTopics(brokerEpoch)
		j.must(err)
		return unflushed
	}
	setFlush := func(j *journaled, messages int64) {
		c := j.config
		c.FlushMessages = messages
		j.dirs.PrepareConfig(j.log(0).o.TopicID, c)
		j.log(0).SetConfig(c)
	}
	interruptSyncs := func(j *journaled) {
		setFlush(j, 1000)
		j.write("unsynced")
		setFlush(j, 1)
	}
	for name, c := range map[string]struct {
		steps func(*journaled)
		want  int64
	}{
		"always synced":    {func(j *journaled) { j.write("b c") }, brokerEpoch},
		"no longer synced": {func(j *journaled) { setFlush(j, 2) }, 0},
		"synced again, no flush": {func(j *journaled) {
			interruptSyncs(j)
			record(j)
		}, 0},
		"synced again, and flushed": {func(j *journaled) {
			interruptSyncs(j)
			j.must(record(j)[0].Flush())
			record(j)
		}, brokerEpoch},
	} {
		t.Run(name, func(t *testing.T) {
			withJournal(t, func(j *journaled) {
				j.write("a")
				record(j)
				c.steps(j)
				j.losePower(nil)
				if got := j.dirs.SyncedBy(j.log(0)); got != c.want {
					j.Errorf("the log was synced by broker epoch %d, want %d", got, c.want)
				}
				j.write("later")
				if got := j.dirs.SyncedBy(j.log(0)); got != 0 {
					j.Errorf("after a change, the log was synced by broker epoch %d, want none", got)
				}
			})
		})
	}
}
