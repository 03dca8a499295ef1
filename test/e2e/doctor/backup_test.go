package doctor

import (
	"os"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

func TestOverdueBackupIsReportedWithItsCause(t *testing.T) {
	c, store := newTieredCluster(t, 1, "remote.log.backup.interval.ms=2000", "transaction.state.log.num.partitions=1")
	c.sh("stele topic create orders")
	c.write("orders", "first", 1)
	c.prints("stele doctor", "No problems found.\nThe cluster is backed up until")
	c.serves("/", "Backed up until", "s ago")
	c.serves("/topics/orders/p/0", "Backed up until", "s ago")

	producer, err := kgo.NewClient(kgo.SeedBrokers(c.bootstrap()...), kgo.TransactionalID("slow"),
		kgo.TransactionTimeout(waitTimeout), kgo.DefaultProduceTopic("orders"))
	c.must(err)
	defer producer.Close()
	c.must(producer.BeginTransaction())
	c.must(producer.ProduceSync(t.Context(), kgo.StringRecord("open")).FirstErr())
	c.sh("stele backup create despite-the-transaction")
	c.must(producer.EndTransaction(t.Context(), kgo.TryCommit))

	c.sh("stele config set --all-brokers remote.log.manager.copy.max.bytes.per.second=1")
	c.write("orders", "uses up the quota", 1)
	// On a busy machine the backup is also overdue for a moment without the limit, so the writes go on until the limit applies.
	c.prints("echo waits | stele produce orders; stele doctor", "have reached their speed limit")
	c.finds("backup-overdue", "raise remote.log.manager.copy.max.bytes.per.second")
	c.prints("stele backup status || echo status $?", "Overdue: the cluster is backed up until", "status 1")
	c.prints("stele events --kind tier", "a restore would lose at least")
	c.sh("stele config set --all-brokers --delete remote.log.manager.copy.max.bytes.per.second")
	c.prints("stele events --kind tier", "no longer overdue")

	c.eventually(func() error { // the broker may be writing there
		if err := os.RemoveAll(store); err != nil {
			return err
		}
		return os.WriteFile(store, nil, 0o600)
	})
	c.write("orders", "second", 1)
	c.prints("stele doctor", "[upload-lag]", "as a result, the backup is overdue", "consumers are not affected")
}

func TestOfflinePartitionMakesRestorePointsIncomplete(t *testing.T) {
	c, _ := newTieredCluster(t, 3, "remote.log.backup.interval.ms=2000")
	c.sh("stele topic create single --partitions 3 --replication-factor 1")
	c.sh("stele backup create healthy")
	c.prints("stele backup create healthy 2>&1 || echo status $?", "has that name", "status 1")
	c.prints("stele events --kind tier", "healthy has the ID 0-")

	c.nodes[0].Shutdown(c.t) // it has taken the points so far
	c.prints("stele doctor", "[broker-down]", "the backup is overdue, because no complete restore point can be taken")
	c.prints("stele backup create broken --wait 3s 2>&1 || echo status $?", "has no leader", "status 1")
	c.prints("stele backup list", "healthy", "incomplete", "The history takes")

	c.start(1)
	c.sh("stele backup create repaired")
}

func TestUnfinishedRestoreIsNotBlamedOnSomethingElse(t *testing.T) {
	c, _ := newTieredCluster(t, 1, "remote.log.backup.interval.ms=3600000")
	c.sh("stele topic create orders --config remote.log.backup.enable=false" + smallSegments)
	c.write("orders", "first", 50)
	c.sh("stele config set --topic orders remote.log.backup.enable=true")
	c.prints("stele backup verify orders", "0-49")
	c.sh("stele config set --all-brokers remote.log.manager.fetch.max.bytes.per.second=1")
	c.sh(`stele backup restore orders --as copy & restore=$!
until stele backup status | grep -q downloading; do sleep 0.1; done
kill $restore`)
	c.finds("restore-unfinished", "a restore is in progress", "copy: partition 0")
	c.prints("stele topic describe copy", "unavailable until its backup is downloaded")
	c.serves("/topics/copy/p/0", "This partition is being restored")

	c.sh("stele config set --all-brokers --delete remote.log.manager.fetch.max.bytes.per.second")
	c.finds("restore-unfinished", "downloaded, but not finished")
	c.sh("stele backup restore orders --as copy")
	c.healthy()
	c.reads("copy", values("first", 50))
}
