package doctor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/stelelog/stele/internal/diagnosis/rules"
	"github.com/stelelog/stele/test/harness"
)

// Starting a cluster costs more than a repair does, so most tests here stage several faults, one after the other.

func TestFixesRestoreRedundancy(t *testing.T) {
	t.Parallel()
	c := newStoppedCluster(t, 3, withACLs("cluster.id=doctor", "balancer.mode=off", "offsets.topic.num.partitions=1",
		"transaction.state.log.num.partitions=1"))
	for i, rack := range []string{"east", "east", "west"} {
		c.start(i+1, "broker.rack="+rack)
	}
	c.sh("stele doctor --in-sync --wait 1m --brokers 3")
	c.addBystanders()

	c.sh("stele topic create orders --replication-factor 2 --config min.insync.replicas=1")
	c.assign("orders", 1, "1,2")
	c.repairs(fix{rule: "checkRacks", check: rules.SingleRack, command: "partition reassign execute"})

	c.sh("stele config set --topic orders min.insync.replicas=2 --yes")
	c.repairs(fix{rule: "minISRFinding", check: rules.MinISRTooHigh, command: "partition reassign execute"})

	_, _, err := c.connect(kgo.TransactionalID("creates the topic")).ProducerID(t.Context())
	c.must(err)
	c.sh("stele config set --topic __transaction_state min.insync.replicas=1 --force --yes")
	c.repairs(fix{rule: "checkStateMinISR", check: rules.WeakInternalTopic, command: "config set"})

	c.sh("stele config set --topic __consumer_offsets cleanup.policy=delete --force --yes")
	c.repairs(fix{rule: "checkInternalRetention", check: rules.WeakInternalTopic, command: "config set"})
}

func TestFixesReturnARestartedNodeToItsWork(t *testing.T) {
	c := newCluster(t, 3, withACLs("balancer.mode=off", "auto.leader.rebalance.enable=false")...)
	c.addBystanders()
	c.sh("stele topic create wide --partitions 30 --replication-factor 2 --config min.insync.replicas=1")
	c.restart(3)
	c.repairs(fix{rule: "checkLeaderSkew", check: rules.Skew, command: "partition elect"})
	c.sh("stele topic delete --yes wide")

	c.nodes[2].Shutdown(t)
	c.must(os.RemoveAll(c.nodes[2].Dir))
	c.start(3)
	c.repairs(fix{rule: "checkVoters", check: rules.NoVote, command: "quorum remove"})
}

func TestFixEndsOnlyTheThrottleOfTheTopicThatIsBehind(t *testing.T) {
	c := newCluster(t, 3, withACLs("balancer.mode=off", "replica.fetch.max.bytes=1000")...)
	c.addBystanders()
	c.sh(`stele topic create orders --replication-factor 3 --config 'leader.replication.throttled.replicas=*'
stele config set --all-brokers leader.replication.throttled.rate=1
stele config set --broker 1 follower.replication.throttled.rate=123456789`)
	c.nodes[2].Shutdown(t)
	c.write("orders", "missed", 30)
	c.start(3)
	c.repairs(fix{rule: "checkThrottles", check: rules.ReplicationThrottled, command: "config set"})
	c.must(contains(c.sh("stele partition throttle --output json"), "123456789"))
}

func TestFixesFinishAMaintenanceAndARemoval(t *testing.T) {
	c := newCluster(t, 4, withACLs()...)
	c.addBystanders()
	hoursLater := func(s *rules.Snapshot) {
		for i := range s.Brokers {
			s.Brokers[i].ModeSince = s.Brokers[i].ModeSince.Add(-3 * time.Hour)
		}
	}
	c.sh("stele balancer pause; stele topic create orders --partitions 4 --replication-factor 3")
	c.sh("stele broker maintenance 4 --wait 1m")
	c.repairs(fix{rule: "checkService", check: rules.MaintenanceForgotten, command: "broker resume", later: hoursLater})

	c.sh("stele broker remove 4 --no-wait --yes")
	c.repairs(fix{rule: "checkService", check: rules.RemovalUnfinished, command: "balancer resume", movesAnyReplica: true})

	c.nodes = c.nodes[:3] // a removed broker is no bootstrap server
	c.repairs(fix{
		rule: "checkService", check: rules.RemovalUnfinished, command: "broker remove", later: hoursLater,
		movesAnyReplica: true,
	})
}

func TestFixCompletesTheBackupWithoutABrokerThatHasLostTheStore(t *testing.T) {
	c, store := newTieredCluster(t, 3, withACLs("remote.log.backup.interval.ms=1000", "balancer.mode=off")...)
	c.addBystanders()
	// Only a path of its own lets one process lose a directory that the others keep. Doctor takes that for another store.
	link := filepath.Join(t.TempDir(), "store")
	c.must(os.Symlink(store, link))
	c.nodes[2].Shutdown(t)
	c.start(3, "remote.log.storage.url=file://"+link)
	c.sh("stele doctor --in-sync --wait 1m; stele topic create orders --replication-factor 3")
	c.assign("orders", 1, "3,1,2")
	c.retry("stele partition elect orders-0 --yes")
	c.sh("stele backup create before")

	c.must(errors.Join(os.Remove(link), os.WriteFile(link, nil, 0o600)))
	c.write("orders", "new", 10)
	c.repairs(fix{
		rule: "checkUploads", check: rules.UploadLag, command: "broker maintenance",
		mayRemain: []string{rules.StoreMismatch, rules.UploadLag},
	})
	c.sh("stele backup create after")
	c.must(contains(c.sh("stele backup verify orders --output json"), `"endOffset": 10,`))
}

func TestFixRestoresALostCluster(t *testing.T) {
	c, _ := newTieredCluster(t, 1, withACLs("remote.log.backup.interval.ms=3600000")...)
	c.addBystanders()
	c.sh("stele backup create last")
	c.nodes[0].Kill()
	c.nodes[0].Dir = t.TempDir()
	c.start(1)
	c.repairs(fix{
		rule: "checkApplicationsWaiting", check: rules.ApplicationsWaiting, command: "backup restore",
		mayRemain: []string{rules.RetentionPaused},
	})
}

func TestFixesRestoreTheRecordsThatAGroupHasMissed(t *testing.T) {
	c, _ := newTieredCluster(t, 1, withACLs("remote.log.backup.interval.ms=3600000")...)
	c.addBystanders()
	c.sh(`stele topic create orders; stele config set --all-brokers 'application.billing={"reads":["orders"],"groups":["billing"]}'`)
	c.write("orders", "order", 10)
	consume := func(count int) {
		consumer := c.connect(kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit(),
			kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
		defer consumer.Close()
		c.must(consumer.CommitRecords(t.Context(), consumer.PollRecords(t.Context(), count).Records()...))
	}
	consume(3)
	c.sh("stele backup create before")
	c.sh("stele topic trim orders --before 8 --yes; stele backup create after")
	lost := []string{rules.RecordsExpired, rules.RecordsSkipped}
	out := c.repairs(fix{rule: "checkRetention", check: rules.RecordsExpired, command: "backup restore", mayRemain: lost})
	c.must(contains(out, "stele group reset-offsets billing --topic orders.missed-by-billing"))
	c.reads("orders.missed-by-billing", values("order", 10)[3:8])

	// The consumer returns and resets its position. From then on only the events show what it has missed.
	c.sh("stele topic delete orders.missed-by-billing --yes")
	consume(2)
	c.repairs(fix{rule: "checkGroups", check: rules.RecordsSkipped, command: "backup restore", mayRemain: lost})
	c.reads("orders.missed-by-billing", values("order", 10)[3:8])
}

func TestFixesGiveADeniedProducerAccess(t *testing.T) {
	c := newCluster(t, 1, withACLs()...)
	c.addBystanders()
	n, addr := c.nodes[0], harness.FreeAddr(t)
	n.Shutdown(t)
	c.start(1, "sasl.enabled.mechanisms=PLAIN",
		"listeners=PLAINTEXT://"+n.Addr+",CONTROLLER://"+n.ControllerAddr+",USERS://"+addr,
		"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT",
		`listener.name.users.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="secret";`)
	c.healthy()
	produce := func() error {
		ann, err := kgo.NewClient(kgo.SeedBrokers(addr), kgo.SASL(plain.Auth{User: "ann", Pass: "secret"}.AsMechanism()),
			kgo.DisableIdempotentWrite(), kgo.RecordDeliveryTimeout(waitTimeout))
		c.must(err)
		defer ann.Close()
		return ann.ProduceSync(t.Context(), &kgo.Record{Topic: restricted}).FirstErr()
	}
	isDenied := func() {
		c.eventually(func() error {
			err := produce()
			return harness.Expect(errors.Is(err, kerr.TopicAuthorizationFailed), "got %v, want a denial", err)
		})
	}
	c.sh(`stele topic create restricted
stele acl add --allow-principal User:ann --operation read --topic restricted`)
	isDenied()
	c.repairs(fix{rule: "denied", check: rules.AccessDenied, command: "acl add"})
	c.must(produce())

	// Removing this DENY is not enough, because no ACL allows the write.
	const write = " --operation write --topic restricted"
	c.sh("stele acl add --deny-principal User:ann" + write)
	c.sh("stele acl remove --yes --allow-principal User:ann" + write)
	isDenied()
	c.repairs(fix{rule: "checkClients", check: rules.AccessDenied, command: "acl remove"})
	c.must(produce())

	for _, broad := range []string{
		"--deny-principal 'User:*'" + write,
		"--deny-principal User:ann --resource-pattern-type prefixed" + write,
	} {
		c.sh("stele acl add " + broad)
		isDenied()
		c.eventually(func() error {
			report, err := c.report(nil)
			found := fmt.Sprint(report.Findings)
			if strings.Contains(found, "acl remove") {
				t.Fatalf("got %s, want no removal of a DENY that also applies to other users or topics", found)
			}
			return errors.Join(err, contains(found, "a DENY takes precedence"))
		})
		c.sh("stele acl remove --yes " + broad)
	}
}
